//! Defragmentation and the compaction of history.

mod defragmentation;
mod elections;
mod history_compaction;
mod records;
mod schedule;
