//! Intact data that this Etcd has never run on, as when its namespace comes back from a backup. Such volumes may be
//! older than the cluster's snapshots, and of different moments. See docs/design/0012-rejoin.md.

use std::time::Duration;

use api::{quorum::majority, v1alpha1::BootstrapDecision};
use etcd_storage::validate::DataDir;
use service::error_chain;
use tokio::time::timeout;
use tracing::warn;

use super::{
    RECORDS_TIMEOUT, Setbacks, VOLUMES_TIMEOUT,
    member_records::recorded_cluster,
    peer_clusters::query_peers,
    peer_volumes::{PeerVolume, have_data_of, query_volumes},
};
use crate::{
    bootstrap::backup_source::{BackupSource, catalog_of_etcd, newest_state},
    etcd::hex_id,
    member::MemberContext,
    volume::{contents::VolumeContents, identity::ClaimedBy},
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

/// Whether the volume is known to come from an earlier Etcd. One that another operator has used, or whose records were
/// deleted, is most likely current.
fn is_of_earlier_etcd(context: &MemberContext) -> bool {
    match context.identity().claimed_by(&context.volume) {
        Ok(ClaimedBy::Predecessor) => true,
        // A restore claims the volume before it replaces the data.
        Ok(ClaimedBy::ThisMember) => {
            let bootstrap = context.status.read(|status| status.bootstrap.clone());
            bootstrap.is_some_and(|bootstrap| bootstrap.decision == BootstrapDecision::Restore)
                && matches!(recorded_cluster(context), Ok(None))
        }
        _ => false,
    }
}

/// How inherited data compares with the backups of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InheritedData {
    Usable,
    /// The backups have revisions that the member can get neither from its log nor from another member.
    Outdated,
    /// The data may be outdated, and the store can't be read.
    Uncompared,
}

pub(super) async fn compare_with_backups(
    context: &MemberContext,
    source: Option<&BackupSource>,
    data_dir: &DataDir,
    setbacks: Setbacks,
    notes: &mut Vec<String>,
) -> InheritedData {
    let (Some(source), Some(cluster)) = (source, data_dir.cluster_id) else {
        return InheritedData::Usable;
    };
    let needs_store =
        is_of_earlier_etcd(context) || context.volume_contents.get() == VolumeContents::Outdated;
    // A slow store must not keep the member waiting for ever.
    let limit = if needs_store && setbacks.was_blocked {
        Duration::MAX
    } else {
        STORE_TIMEOUT
    };
    let outdated = || {
        let note = format!(
            "the data ends at revision {}, and the backups of its cluster are newer",
            data_dir.revision
        );
        (InheritedData::Outdated, note)
    };
    let (found, note) = match has_newer_backups(context, source, data_dir, limit).await {
        Ok(false) => return InheritedData::Usable,
        Ok(true) => outdated(),
        Err(_) if context.volume_contents.get() == VolumeContents::Outdated => outdated(),
        Err(error) => {
            let error = error_chain(&*error);
            warn!(error, "failed to compare the data with the backups");
            if !needs_store {
                return InheritedData::Usable;
            }
            let note = format!(
                "the volume is of an earlier Etcd, and backup store {} may have newer data: {error}. Repair the store; \
                 or, to go on without that data, delete identity.json on the volume",
                source.store.location()
            );
            (InheritedData::Uncompared, note)
        }
    };
    // During a takeover, the other members run the cluster without stewards.
    let (volumes, running) = tokio::join!(
        query_volumes(context, VOLUMES_TIMEOUT),
        query_peers(context, VOLUMES_TIMEOUT)
    );
    if have_data_of(&volumes, &hex_id(cluster.0)) || running.iter().any(|running| running.id == cluster.0) {
        return InheritedData::Usable;
    }
    notes.push(note);
    found
}

async fn has_newer_backups(
    context: &MemberContext,
    source: &BackupSource,
    data_dir: &DataDir,
    limit: Duration,
) -> anyhow::Result<bool> {
    // An entry of the log makes at most one revision.
    let unapplied = data_dir.last_log_index.saturating_sub(data_dir.consistent_index);
    let reachable = data_dir.revision.saturating_add_unsigned(unapplied);
    let mut catalog = timeout(limit, catalog_of_etcd(&source.store, &context.cluster.uid)).await??;
    if catalog.last_revision() <= reachable {
        return Ok(false);
    }
    if let Some((cluster, end)) = newest_state(&source.store, &mut catalog).await? {
        return Ok(Some(cluster) == data_dir.cluster_id && end > reachable);
    }
    // Damaged backups prove later writes too. Their restore fails, and a person chooses what to give up.
    let newest = catalog.newest_metadata(&source.store).await?;
    let own = data_dir.cluster_id.map(|id| hex_id(id.0));
    Ok(newest.first().is_some_and(|metadata| metadata.cluster_id == own))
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
