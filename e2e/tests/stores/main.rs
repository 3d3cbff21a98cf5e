//! Scenarios of stewards on loopback with the S3 server of `e2e/cluster/stores.sh`.

#![allow(clippy::print_stdout, reason = "scenarios print measurements")]

mod restores;
mod slow_store;
