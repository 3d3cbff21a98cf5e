//! The first members of a cluster. etcd derives the cluster's ID from their peer URLs, so all of them have to
//! start with the same list. Until the cluster has formed, the spec may still get another one, for example because
//! the members couldn't reach each other.

use api::quorum::majority;
use etcd_storage::{cluster::Id, validate::DataDir};

use crate::{
    decision::input::{DataState, StoredBackups},
    facts::PeerVolume,
};

/// Checks data that has only the founders of a cluster that nobody knows of. Returns `None` if etcd may start
/// on it, or else its state and the reason. A start forms an empty cluster, so the rules for a member without
/// data apply.
pub(super) fn objection(
    founding_id: Option<Id>,
    data_dir: &DataDir,
    peers: &[PeerVolume],
    backups: StoredBackups,
) -> Option<(DataState, &'static str)> {
    let why = match backups {
        _ if founding_id.is_some() && founding_id != data_dir.cluster_id => {
            "the cluster never formed, and its members or peer URLs have changed since"
        }
        StoredBackups::Present | StoredBackups::Behind => {
            "the cluster never formed, and there is data to begin with"
        }
        StoredBackups::Unknown => return Some((DataState::Unconfirmed, "the store may have backups")),
        StoredBackups::Absent | StoredBackups::NoStore => return None,
    };
    let silent = peers.iter().filter(|peer| peer.is_unheard());
    let founders = data_dir.voters.unwrap_or(peers.len() + 1);
    Some(if silent.count() >= majority(founders) {
        (
            DataState::Unconfirmed,
            "the members that don't answer may have formed its cluster",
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
            let found = objection(founding_id, &data_dir, &peers, backups).map(|(data, _)| data);
            assert_eq!(found, expected, "{founding_id:?} {peers:?} {backups:?}");
        }
    }
}
