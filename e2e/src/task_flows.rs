//! Sequences of tasks and faults that tests run with S3, and drills with Google Cloud Storage.

pub mod copies;
pub mod lifecycle;
pub mod recovery;
pub mod store_faults;
