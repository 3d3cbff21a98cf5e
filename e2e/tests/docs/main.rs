//! Checks the manual, and compares the reference of flags and settings with the code. With `DRUID_GENERATE=1`,
//! the tests write those pages instead.

mod commands;
mod configuration;
mod links;
mod names;
mod pages;
