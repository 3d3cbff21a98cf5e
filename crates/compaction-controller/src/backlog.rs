//! The snapshots that a restore has to replay. Pure.

use std::sync::Arc;

use api::{
    labels::annotation,
    quantity,
    v1alpha1::{EtcdMember, MemberSnapshots},
};
use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::api::resource::Quantity};
use kube::ResourceExt as _;

/// What a restore replays on top of the newest full snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Last revision of the full snapshot.
    pub full_revision: i64,
    /// Last revision of the newest snapshot, full or delta.
    pub last_revision: i64,
    /// Revisions in delta snapshots.
    pub events: i64,
    /// Size of the delta snapshots before compression, where it is known.
    pub bytes: Option<u64>,
    /// The most bytes that a member's database has in use, or 0 if no member says.
    pub database_bytes: u64,
}

impl Backlog {
    /// The newer of two backlogs: the one that the members report, and the one in the Leases of the snapshots. Both
    /// exist with the etcd-controller's setting `snapshotLeases`, and while the feature gate `EtcdMember` is switched.
    pub fn newest(members: &[Arc<EtcdMember>], full: Option<&Lease>, delta: Option<&Lease>) -> Option<Self> {
        let reported = [Self::of_leases(full, delta), Self::of(members)];
        let reported = reported.into_iter().flatten();
        let newest = reported.max_by_key(|backlog| (backlog.last_revision, backlog.full_revision))?;
        let sizes = members
            .iter()
            .filter_map(|member| member.status.as_ref()?.db_size_in_use.as_ref());
        Some(Self {
            database_bytes: sizes
                .filter_map(|size| quantity::bytes(size).ok())
                .max()
                .unwrap_or(0),
            ..newest
        })
    }

    /// The backlog according to the Leases of the snapshots. Each has its last revision as its `holderIdentity`.
    fn of_leases(full: Option<&Lease>, delta: Option<&Lease>) -> Option<Self> {
        let revision = |lease: &Lease| lease.spec.as_ref()?.holder_identity.as_ref()?.parse().ok();
        let full_revision: i64 = revision(full?)?;
        let last_revision = delta.and_then(revision).unwrap_or(0).max(full_revision);
        let size = delta.and_then(|delta| delta.annotations().get(annotation::ACCUMULATED_DELTA_SIZE));
        Some(Self {
            full_revision,
            last_revision,
            events: last_revision.saturating_sub(full_revision),
            bytes: size.and_then(|size| quantity::bytes(&Quantity(size.clone())).ok()),
            ..Self::default()
        })
    }

    /// The backlog that the backup owner reports, or without an owner the member with the newest snapshot.
    /// `None` while there is no full snapshot.
    pub fn of(members: &[Arc<EtcdMember>]) -> Option<Self> {
        let statuses = || members.iter().filter_map(|member| member.status.as_ref());
        // A former owner that is gone can't report that it has lost its role, so the highest Raft term decides.
        let owner = statuses()
            .filter(|status| status.backup_owner == Some(true))
            .max_by_key(|status| status.raft_term);
        let status = owner.or_else(|| statuses().max_by_key(|status| last_revision(&status.snapshots)))?;
        let snapshots = &status.snapshots;
        let full_revision = snapshots.last_full.as_ref()?.end_revision;
        let last_revision = last_revision(snapshots)?;
        let size = snapshots.accumulated_delta_size.as_ref();
        Some(Self {
            full_revision,
            last_revision,
            events: last_revision.saturating_sub(full_revision),
            bytes: size.and_then(|size| quantity::bytes(size).ok()),
            ..Self::default()
        })
    }
}

fn last_revision(snapshots: &MemberSnapshots) -> Option<i64> {
    let newest = [&snapshots.last_full, &snapshots.last_delta];
    newest.into_iter().flatten().map(|info| info.end_revision).max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(status: &serde_json::Value) -> Arc<EtcdMember> {
        let member = serde_json::from_value(json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember",
            "metadata": {"name": "m"}, "status": status,
        }));
        Arc::new(member.unwrap())
    }

    #[test]
    fn the_backup_owners_report_counts() {
        let snapshots = |full: i64, delta: i64| {
            json!({
                "lastFull": {"name": "f", "endRevision": full},
                "lastDelta": {"name": "d", "endRevision": delta},
                "accumulatedDeltaSize": "1Ki",
            })
        };
        let old = member(&json!({"snapshots": snapshots(10, 500)}));
        let owner = member(&json!({"backupOwner": true, "snapshots": snapshots(100, 130)}));
        let found = Backlog::of(&[Arc::clone(&old), owner]).unwrap();
        assert_eq!((found.events, found.bytes), (30, Some(1024)));

        // Its node was lost.
        let former = member(&json!({"backupOwner": true, "raftTerm": 2, "snapshots": snapshots(100, 200)}));
        let newest = member(&json!({"backupOwner": true, "raftTerm": 3, "snapshots": snapshots(100, 130)}));
        for members in [[Arc::clone(&former), Arc::clone(&newest)], [newest, former]] {
            assert_eq!(Backlog::of(&members).unwrap().events, 30);
        }

        // Scaled to zero: the last reports still hold.
        let older = member(&json!({"snapshots": snapshots(10, 20)}));
        assert_eq!(Backlog::of(&[older, old]).unwrap().events, 490);
    }

    #[test]
    fn leases_count_as_long_as_they_are_newer() {
        let lease = |revision: &str| -> Lease {
            let annotations = json!({annotation::ACCUMULATED_DELTA_SIZE: "2Ki"});
            let spec = json!({"holderIdentity": revision});
            serde_json::from_value(json!({"metadata": {"annotations": annotations}, "spec": spec})).unwrap()
        };
        let snapshots = json!({
            "lastFull": {"name": "f", "endRevision": 100}, "lastDelta": {"name": "d", "endRevision": 130},
        });
        let members = [member(&json!({"backupOwner": true, "snapshots": snapshots}))];
        for (members, full, delta, expected) in [
            (&[][..], None, None, None),
            (&[], Some("100"), None, Some((0, None))),
            (&[], Some("100"), Some("0"), Some((0, Some(2048)))),
            (&[], Some("100"), Some("150"), Some((50, Some(2048)))),
            (&members, Some("100"), Some("150"), Some((50, Some(2048)))),
            (&members, Some("100"), Some("120"), Some((30, None))),
            (&members, None, None, Some((30, None))),
        ] {
            let (full, delta) = (full.map(lease), delta.map(lease));
            let found = Backlog::newest(members, full.as_ref(), delta.as_ref());
            let found = found.map(|backlog| (backlog.events, backlog.bytes));
            assert_eq!(found, expected, "{full:?} {delta:?}");
        }
    }

    #[test]
    fn there_is_no_backlog_without_a_full_snapshot() {
        let delta = json!({"lastDelta": {"name": "d", "endRevision": 500}});
        for members in [
            vec![],
            vec![member(&json!({}))],
            vec![member(&json!({"backupOwner": true, "snapshots": delta}))],
        ] {
            assert_eq!(Backlog::of(&members), None);
        }
    }

    #[test]
    fn deltas_before_the_full_snapshot_do_not_count() {
        let snapshots = json!({
            "lastFull": {"name": "f", "endRevision": 500},
            "lastDelta": {"name": "d", "endRevision": 400},
        });
        let found = Backlog::of(&[member(&json!({"backupOwner": true, "snapshots": snapshots}))]);
        assert_eq!(found.unwrap().events, 0);
    }
}
