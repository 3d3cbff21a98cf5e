//! Intact data that this Etcd has never run on, as when its namespace comes back from a backup. Such volumes may be
//! older than the cluster's snapshots, and of different moments. See docs/design/0012-rejoin.md.

use std::time::Duration;

use api::quorum::majority;
use etcd_storage::validate::DataDir;
use service::error_chain;
use tokio::time::timeout;
use tracing::warn;

use super::{
    RECORDS_TIMEOUT, VOLUMES_TIMEOUT,
    member_records::recorded_cluster,
    peer_volumes::{PeerVolume, have_data_of, query_volumes},
};
use crate::{
    bootstrap::backup_source::{BackupSource, catalog_of_etcd, newest_state},
    etcd::hex_id,
    member::MemberContext,
    volume::contents::VolumeContents,
};

/// Limits how long a member with intact data waits for a listing of the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits how long a member waits for others that may have inherited newer data. They may never come.
pub(super) const PEERS_TIMEOUT: Duration = Duration::from_mins(2);

/// Whether the volume or the member's record lacks the cluster of the data. The volume alone doesn't show it in a pod
/// that came back with the configuration of the earlier Etcd.
pub(super) async fn is_inherited(context: &MemberContext, data_dir: &DataDir) -> bool {
    if data_dir.has_only_founders {
        return false;
    }
    let cluster = data_dir.cluster_id.map(|id| hex_id(id.0));
    if recorded_cluster(context).is_ok_and(|recorded| recorded != cluster) {
        return true;
    }
    let has_reported = context.status.read(|status| status.cluster_id.is_some());
    let Some(kubernetes) = context.kubernetes.as_ref().filter(|_| !has_reported) else {
        return false;
    };
    match timeout(RECORDS_TIMEOUT, kubernetes.own_member()).await {
        Ok(Ok(record)) => record.and_then(|record| record.status?.cluster_id).is_none(),
        _ => false,
    }
}

/// Whether the backups of the data's cluster have revisions that the member can get neither from its log nor from
/// another member. A store that can't be read keeps no member down that hasn't seen newer backups in it.
pub(super) async fn is_outdated(
    context: &MemberContext,
    source: Option<&BackupSource>,
    data_dir: &DataDir,
    notes: &mut Vec<String>,
) -> bool {
    let (Some(source), Some(cluster)) = (source, data_dir.cluster_id) else {
        return false;
    };
    let is_behind = has_newer_backups(context, source, data_dir)
        .await
        .unwrap_or_else(|error| {
            warn!(
                error = error_chain(&*error),
                "failed to compare the data with the backups"
            );
            context.volume_contents.get() == VolumeContents::Outdated
        });
    if !is_behind || have_data_of(&query_volumes(context, VOLUMES_TIMEOUT).await, &hex_id(cluster.0)) {
        return false;
    }
    notes.push(format!(
        "the data ends at revision {}, and the backups of its cluster are newer",
        data_dir.revision
    ));
    true
}

async fn has_newer_backups(
    context: &MemberContext,
    source: &BackupSource,
    data_dir: &DataDir,
) -> anyhow::Result<bool> {
    // An entry of the log makes at most one revision.
    let unapplied = data_dir.last_log_index.saturating_sub(data_dir.consistent_index);
    let reachable = data_dir.revision.saturating_add_unsigned(unapplied);
    let mut catalog = timeout(
        STORE_TIMEOUT,
        catalog_of_etcd(&source.store, &context.cluster.uid),
    )
    .await??;
    if catalog.last_revision() <= reachable {
        return Ok(false);
    }
    let newest = newest_state(&source.store, &mut catalog).await?;
    Ok(newest.is_some_and(|(cluster, end)| Some(cluster) == data_dir.cluster_id && end > reachable))
}

/// Whether the members that have, or may have, entries beyond this member's log are a majority. Then the first election
/// is left to them: with this member's vote, a leader could be elected that lacks what another member has applied.
pub(super) fn yields_election(data_dir: &DataDir, peers: &[PeerVolume]) -> bool {
    let may_be_ahead = |peer: &&PeerVolume| {
        peer.contents == VolumeContents::Unknown || peer.applied_index > data_dir.last_log_index
    };
    let members = peers.len() + 1;
    data_dir.voters == Some(members) && peers.iter().filter(may_be_ahead).count() >= majority(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log ends at 20. The others have applied these indexes, or don't answer.
    #[test]
    fn only_the_newest_majority_elects_the_first_leader() {
        let peer = |word: &str| match word.parse() {
            Ok(applied_index) => PeerVolume {
                contents: VolumeContents::Intact("a".to_owned()),
                applied_index,
                ..PeerVolume::default()
            },
            Err(_) => PeerVolume::default(),
        };
        for (voters, others, expected) in [
            (1, "", false),
            (3, "20 20", false),
            (3, "20 ?", false),
            (3, "10 30", false),
            (3, "25 30", true),
            (3, "25 ?", true),
            (5, "10 20 30 ?", false),
            (5, "10 25 30 ?", true),
            // The others have yet to join.
            (1, "? ?", false),
        ] {
            let data_dir = DataDir {
                last_log_index: 20,
                voters: Some(voters),
                ..DataDir::default()
            };
            let peers: Vec<_> = others.split_whitespace().map(peer).collect();
            assert_eq!(yields_election(&data_dir, &peers), expected, "{others}");
        }
    }
}
