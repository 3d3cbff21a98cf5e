//! Stores in local folders, and the providers against stubs.

#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

#[macro_use]
#[path = "../common/mod.rs"]
mod common;

mod copy;
mod deletions;
mod fallbacks;
mod listings;
mod local;
mod redirects;
mod responses;
mod rights;
mod secrets;
mod sign_in;
mod slow;
mod stub;
