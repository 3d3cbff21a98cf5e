//! The client with which all controllers call stewards: it locates them, finds the backup owner, follows operations,
//! and makes the calls about members, such as a leadership transfer.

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
