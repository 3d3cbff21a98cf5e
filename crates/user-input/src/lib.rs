//! Reads what people type and save: durations, schedules and providers of stores in manifests, durations and times in flags, and text and keys in files.

pub mod go_duration;
pub mod limits;
pub mod saved_text;
pub mod schedule;
pub mod store_provider;
pub mod time_flags;
