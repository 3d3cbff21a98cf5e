//! Scenarios that take minutes and assert times. Each needs a quiet machine for itself.

#![allow(clippy::print_stdout, reason = "scenarios print measurements")]

mod cluster;
mod loopback;
mod shake_controllers;
