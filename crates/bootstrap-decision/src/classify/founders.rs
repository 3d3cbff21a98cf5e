//! Checks data that has only the *founders*: the initial member list, which etcd stores at its first start, before any
//! leader is elected. etcd derives the cluster ID from that list, so all founders have to start with the same one.
//! Until the cluster has formed, the spec may still change the list, for example because the members couldn't reach
//! each other.
//!
//! # Invariants
//!
//! - Starting on such data forms an empty cluster, so it isn't done while there are backups, or may be.
//! - The data is discarded only if the cluster can't have formed without this member. Otherwise the member could form
//!   or restore a second cluster beside it.
//!
//! # Example
//!
//! `main-0` of three founders was started with wrong peer URLs, which the spec has corrected since. If `main-1` reports
//! an empty volume, `main-2` alone can't have had a quorum. The data then counts as `Missing`. If neither answers, the
//! two may have formed the cluster, so the data is `Unconfirmed`, and `main-0` waits.

use api::quorum::majority;
use etcd_storage::{cluster::Id, validate::DataDir};

use crate::{
    decision::input::{DataState, StoredBackups},
    facts::PeerVolume,
};

/// Checks data that has only the founders of a cluster that no record and no other volume knows. Returns `None` if etcd
/// may start on the data, and otherwise its state with a note for users. `founding_id` is the cluster ID that the
/// wanted members would get, or `None` if etcd would refuse their list.
pub(super) fn check(
    founding_id: Option<Id>,
    data_dir: &DataDir,
    peers: &[PeerVolume],
    backups: StoredBackups,
) -> Option<(DataState, &'static str)> {
    let why = match backups {
        _ if founding_id.is_some() && founding_id != data_dir.cluster_id => {
            "the data isn't used, because it belongs to a cluster that never formed, and the members or peer \
             URLs have changed since"
        }
        StoredBackups::Present | StoredBackups::Behind => {
            "the data isn't used, because it belongs to a cluster that never formed, and there are backups \
             to start from"
        }
        StoredBackups::Unknown => {
            return Some((
                DataState::Unconfirmed,
                "it isn't known whether the store contains backups",
            ));
        }
        StoredBackups::Absent | StoredBackups::NoStore => return None,
    };
    // The data is unwanted, but a quorum of the other founders may have formed its cluster without this member.
    let unknown = peers.iter().filter(|peer| peer.is_unknown());
    let founders = data_dir.voters.unwrap_or(peers.len() + 1);
    Some(if unknown.count() >= majority(founders) {
        (
            DataState::Unconfirmed,
            "the members that don't answer may have formed the cluster that this data belongs to",
        )
    } else {
        (DataState::Missing, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::VolumeContents::{Empty, Starting, Unknown};

    #[test]
    fn founders_form_no_cluster_beside_backups_or_with_another_list() {
        use DataState::{Missing, Unconfirmed};
        use StoredBackups::{Absent, Present};
        let (same, other) = (Some(Id(1)), Some(Id(2)));
        let data_dir = DataDir {
            cluster_id: same,
            ..DataDir::default()
        };
        for (founding_id, peers, backups, expected) in [
            (same, [Unknown, Unknown], Absent, None),
            (same, [Empty, Starting], Present, Some(Missing)),
            (same, [Unknown, Unknown], Present, Some(Unconfirmed)),
            (same, [Empty, Empty], StoredBackups::Unknown, Some(Unconfirmed)),
            (other, [Starting, Unknown], Absent, Some(Missing)),
            (other, [Unknown, Unknown], Absent, Some(Unconfirmed)),
            // etcd would refuse the wanted list.
            (None, [Empty, Empty], Absent, None),
        ] {
            let peers = peers.map(|contents| PeerVolume {
                contents,
                ..PeerVolume::default()
            });
            let found = check(founding_id, &data_dir, &peers, backups).map(|(data, _)| data);
            assert_eq!(found, expected, "{founding_id:?} {peers:?} {backups:?}");
        }
    }
}
