//! What controllers, stewards and the command line share as clients of the API server.

pub mod config;
pub mod events;
