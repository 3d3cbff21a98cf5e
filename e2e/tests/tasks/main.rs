//! Each type of task, and the compaction of snapshots, with Druid in the dev cluster.

mod compaction;
mod copies;
mod gate;
mod gcs;
mod lifecycle;
mod maintenance;
mod recovery;
mod store_faults;
