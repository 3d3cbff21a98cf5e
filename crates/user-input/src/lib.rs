//! Reads what people type and save: durations in manifests, durations and times in flags, and text and keys in files.

pub mod go_duration;
pub mod limits;
pub mod saved_text;
pub mod time_flags;
