//! The caller's input to a restore plan: which state, of which Etcd, and how much may be lost.

use snapstore::{Extent, Timelines, timeline::Wanted};

use super::{destination::Destination, interface::Interface, plan::PinnedPlan, recorded::Recorded};
use crate::catalog::{RestorePoint, in_store};

/// All that a plan depends on besides the store. By default the newest state is restored, if only one can be meant.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    pub point: RestorePoint,
    /// The timeline that a person has picked.
    pub timeline: Option<String>,
    /// `<namespace>/<name>` of the Etcd. Without backups of its own, it prefers those with its name.
    pub etcd: Option<String>,
    /// UID of the Etcd whose backups count, if several have used the prefix.
    pub etcd_uid: Option<String>,
    /// The cluster that this Etcd runs. Its snapshots count as the Etcd's, whichever UID they have.
    pub running_cluster: Option<String>,
    pub purpose: Purpose,
    /// Refusals offer the commands and fields of this interface.
    pub interface: Interface,
    pub on_damage: OnDamage,
    /// Whether a person consents to the newest state in the store, even if its keys have collapsed, or its timeline was
    /// abandoned for one that has stored nothing.
    pub has_consent: bool,
    /// The plan that a person has consented to. Any other is refused.
    pub pinned: Option<PinnedPlan>,
    /// What the members have recorded about their backups. The plan is compared with it.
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

    pub(super) fn wanted(&self) -> Wanted<'_> {
        Wanted {
            id: self.timeline.as_deref(),
            etcd_uid: self.etcd_uid.as_deref(),
            running: self.running_cluster.as_deref(),
            etcd: self.etcd.as_deref(),
            accepts_abandoned: self.has_consent,
        }
    }

    /// Whether a restore takes the newest state although nobody has asked for exactly that one.
    pub(super) fn is_default_state(&self) -> bool {
        self.purpose == Purpose::Restore && self.point == RestorePoint::Latest && !self.has_consent
    }

    /// Whether the rules ask for a state that doesn't depend on what else the store should have, or accept a loss.
    pub(super) fn accepts_incomplete_store(&self) -> bool {
        let is_exact = match self.point {
            RestorePoint::Snapshot(_) => true,
            RestorePoint::Revision(_) => self.timeline.is_some(),
            RestorePoint::Latest | RestorePoint::Time(_) => false,
        };
        is_exact
            || self.has_consent
            || self.pinned.is_some()
            || matches!(self.on_damage, OnDamage::FallBack { .. })
    }

    /// The part of the store that has the chain, unless that is damaged.
    pub fn extent(&self) -> Extent {
        let point = in_store(&self.point);
        let pinned = self.pinned.as_ref().map(|pinned| pinned.full_snapshot.clone());
        let start = pinned.map_or_else(|| point.clone(), |full| in_store(&RestorePoint::Snapshot(full)));
        let timelines = if self.is_default_state() && self.timeline.is_none() && self.pinned.is_none() {
            Timelines::Current {
                etcd_uid: self.etcd_uid.clone(),
            }
        } else {
            Timelines::All
        };
        Extent {
            periods: vec![(start, point)],
            timelines,
            ..Extent::default()
        }
    }
}

/// What the caller does with the plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The caller makes a cluster from the plan. A snapshot that still lacks its manifest may have the last writes, so
    /// the plan is refused until the manifest is there or has timed out.
    #[default]
    Restore,
    /// The caller reads the snapshots while the cluster may go on storing new ones, and doesn't wait for those.
    Check,
    /// The caller only asks how far the backups reach, and so needs no keys for decryption.
    Survey,
}

/// What to do if a snapshot of the chain is damaged or missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// Refuse even if other snapshots have the same revisions. Proofs and verifications can't rely on those, because
    /// retention may delete them.
    Refuse,
    /// Use other snapshots that have the same revisions, such as an older full snapshot and its deltas. No revision is
    /// lost.
    #[default]
    Detour,
    /// Like `Detour`. If that is impossible, give up the revisions from the damage on, provided that the chain still
    /// reaches `min_revision`.
    FallBack { min_revision: i64 },
}
