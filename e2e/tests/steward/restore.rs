//! Restores from backups, and recoveries.

mod from_backups;
mod raised_revision;
mod recovery;
mod rewind;
mod source;
