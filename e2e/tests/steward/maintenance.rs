//! Defragmentation and the compaction of history.

mod defragmentation;
mod elections;
mod full_databases;
mod history_compaction;
mod records;
mod schedule;
