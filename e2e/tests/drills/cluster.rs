//! Drills with Druid in the dev cluster.

mod changes;
mod gcs;
mod planned_work;
mod reactions;
mod repairs;
mod soak;
mod steady;
mod takeover;
mod tasks;
