//! What is to be restored, for whom, and what may be given up for it.

use super::{destination::Destination, plan::PinnedPlan, recorded::Recorded};
use crate::catalog::RestorePoint;

/// All that a plan depends on besides the store. By default the newest state is restored, whoever has stored it.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    pub point: RestorePoint,
    /// UID of the Etcd whose backups count, if several have used the prefix.
    pub etcd_uid: Option<String>,
    /// The cluster that this Etcd runs. Its snapshots count as the Etcd's, whichever UID they have.
    pub running_cluster: Option<String>,
    pub purpose: Purpose,
    pub on_damage: OnDamage,
    /// The plan that a person has consented to. Any other is refused.
    pub pinned: Option<PinnedPlan>,
    pub recorded: Recorded,
    /// `None` if no cluster is to start on the data.
    pub destination: Option<Destination>,
}

impl Rules {
    /// The newest state of the Etcd with this UID.
    pub fn newest(purpose: Purpose, etcd_uid: Option<&str>) -> Self {
        Self {
            purpose,
            etcd_uid: etcd_uid.map(str::to_owned),
            ..Self::default()
        }
    }
}

/// What the caller does with the plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Makes a cluster of it. A snapshot that still lacks its manifest may have the last writes, and is waited for.
    #[default]
    Restore,
    /// Reads its snapshots beside a cluster that goes on storing new ones.
    Check,
    /// Only asks how far the backups reach, which needs no keys for decryption.
    Survey,
}

/// What to do if a snapshot of the chain is damaged or missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// Refuse even if a detour exists. Whoever vouches for backups can't rely on one: retention may delete it.
    Refuse,
    /// Use other snapshots, if they have the same revisions.
    #[default]
    Detour,
    /// Without a detour, give up the revisions after the damage, but none up to `min_revision`.
    FallBack { min_revision: i64 },
}
