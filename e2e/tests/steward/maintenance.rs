//! Defragmentation, the compaction of history, and the comparison of the members' data.

mod comparison;
mod defragmentation;
mod elections;
mod full_databases;
mod history_compaction;
mod records;
mod schedule;
