//! What a steward knows about the cluster that it backs up.

use jiff::Timestamp;
use snapstore::lineage::Lineage;

#[derive(Debug, Clone, Default)]
pub struct ClusterFacts {
    /// The ID of the cluster's timeline. `None` until etcd has answered.
    pub id: Option<String>,
    pub lineage: Lineage,
    pub etcd_version: Option<String>,
    pub config_hash: Option<String>,
    pub restoration: Option<Restoration>,
}

/// The restore from backups or from a member's database that has made a cluster.
#[derive(Debug, Clone, Default)]
pub struct Restoration {
    pub has_succeeded: bool,
    /// Whether a person has chosen the restored state.
    pub is_chosen: bool,
    /// The name of the full snapshot. `None` if a member's database was restored.
    pub snapshot: Option<String>,
    pub revision: Option<i64>,
    /// The cluster's first revision, if the restore has raised it.
    pub raised_to: Option<i64>,
    pub ended_at: Option<Timestamp>,
}
