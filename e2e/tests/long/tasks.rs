//! Tasks and the compaction of snapshots, with faults.

mod compaction;
mod copies;
mod lifecycle;
mod maintenance;
mod recovery;
mod store_faults;
