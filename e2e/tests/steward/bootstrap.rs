//! How a member starts: new, with its data, or after it lost them.

mod damaged_data;
mod founders;
mod identity;
mod quorum;
mod read_only;
mod starts;
mod volume_rollback;
