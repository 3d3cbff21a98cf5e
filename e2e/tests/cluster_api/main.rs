//! Tests that need the API server of the dev cluster with the CRDs, but no controller of Druid.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "scenarios compare the member lists of single members, and print measurements"
)]

mod apply;
mod crds;
mod etcd_members;
