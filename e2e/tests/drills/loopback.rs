//! Drills on loopback.

mod hanging_store;
mod load;
mod silent_members;
mod slow_store;
