//! The work that handlers delegate: Jobs, and operations of stewards.

pub(crate) mod backup_access;
pub(crate) mod job;
pub(crate) mod operation;
pub(crate) mod watch;
