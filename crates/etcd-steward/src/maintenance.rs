//! Maintenance of the whole cluster through etcd's API: compaction of the history, defragmentation, alarms,
//! members whose data differs, removal of members, moves of the leadership, and downgrades.

mod alarms;
mod compaction;
mod comparison;
mod defragmentation;
mod downgrade;
mod drain;
mod error;
mod full_databases;
mod handover;
mod keyspace;
mod leadership;
mod members;
mod removal;
mod replacement;
pub mod scheduler;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::Mutex;

use self::full_databases::Attempt;
pub use self::{
    defragmentation::{Selection, Threshold},
    error::MaintenanceError,
    full_databases::has_space,
    leadership::LeaderMove,
};
use crate::{etcd::Connector, etcd_config::running::RunningConfig, member::MemberContext};

/// Clones share a lock: the cluster's members are worked on by one task at a time.
#[derive(Debug, Clone)]
pub struct Maintenance {
    connector: Connector,
    /// How long the defragmentation of one member may take; `None`: as long as its size requires.
    defragmentation_timeout: Option<Duration>,
    /// Whether etcd is restarted to move its clients before a defragmentation; `None`: if that fails no request.
    defragmentation_restart: Option<bool>,
    running_config: RunningConfig,
    context: MemberContext,
    lock: Arc<Mutex<()>>,
    /// By member ID. They outlast a term, which a defragmentation ends.
    attempts: Arc<Mutex<BTreeMap<u64, Attempt>>>,
}

impl Maintenance {
    /// `running_config` is the one that the etcd beside this steward runs with.
    pub fn new(
        context: MemberContext,
        defragmentation_timeout: Option<Duration>,
        defragmentation_restart: Option<bool>,
        running_config: RunningConfig,
    ) -> Self {
        Self {
            connector: context.connector.clone(),
            defragmentation_timeout,
            defragmentation_restart,
            running_config,
            context,
            lock: Arc::default(),
            attempts: Arc::default(),
        }
    }
}
