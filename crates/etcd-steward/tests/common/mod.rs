//! The program under test, and backups to run it on.

#![allow(dead_code, reason = "each test program uses a part")]

pub(crate) mod cases;
pub(crate) mod generated;
pub(crate) mod program;
