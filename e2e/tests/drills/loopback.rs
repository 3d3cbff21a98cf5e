//! Drills of stewards on loopback.

mod hanging_store;
mod load;
mod slow_store;
