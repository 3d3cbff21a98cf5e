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
mod leadership;
mod members;
mod removal;
mod replacement;
pub mod scheduler;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use etcd_backup::keyspace;
use steward_proto::v1::HashKeyspaceResult;
use tokio::sync::Mutex;

use self::full_databases::Attempt;
pub use self::{
    defragmentation::{Selection, Threshold},
    error::MaintenanceError,
    full_databases::has_space,
    leadership::LeaderMove,
};
use crate::{
    etcd::{self, Connector},
    etcd_config::running::RunningConfig,
    member::MemberContext,
};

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

// FOLDED: The cluster's side of a proof of its backups.

impl Maintenance {
    /// Hashes the keys of this steward's member at `revision`; 0: at the current one.
    pub async fn hash_keyspace(&self, revision: i64) -> Result<HashKeyspaceResult, MaintenanceError> {
        let mut client = self.connector.local().await?;
        // After this linearizable read, the member has applied all that the cluster has.
        let current = etcd::revision(&mut client).await?;
        if revision > current {
            return Err(MaintenanceError::FutureRevision(revision));
        }
        let hash = keyspace::hash(&client, if revision == 0 { current } else { revision }).await?;
        Ok(HashKeyspaceResult {
            revision: hash.revision,
            keys: hash.keys,
            sha256: hash.sha256.to_string(),
        })
    }
}
