//! Drills with Druid in the dev cluster.

mod changes;
mod gcs;
mod steady;
mod tasks;
