//! The one way to the stewards of a cluster: locate them, ask the backup owner, follow an operation, move the
//! leadership.

pub mod backup_owner;
mod calls;
mod client;
mod error;
pub mod locator;
mod maintenance;
pub mod members;
pub mod store_check;
mod traced;

pub use calls::StewardApi;
pub use client::StewardClient;
pub use error::StewardError;
pub use locator::{Location, Target};
pub use maintenance::MaintenanceApi;
pub use members::MembersApi;

/// The calls of the etcd-controller.
pub trait StewardCalls: StewardApi + MembersApi {}

impl<T: StewardApi + MembersApi> StewardCalls for T {}

/// The calls of the opstask-controller.
pub trait TaskCalls: StewardApi + MaintenanceApi {}

impl<T: StewardApi + MaintenanceApi> TaskCalls for T {}
