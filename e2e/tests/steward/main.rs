//! Scenarios that need only etcd's binaries: real etcd processes, stewards and a store on loopback.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "scenarios compare the member lists of single members, and print measurements"
)]
mod backup;
mod bootstrap;
mod maintenance;
mod membership;
mod process;
mod restore;
mod standalone;
mod tls;
mod users;
mod writer;
