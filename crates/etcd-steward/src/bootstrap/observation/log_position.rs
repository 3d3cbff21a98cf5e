//! Detects intact data whose Raft log doesn't fit the cluster, because a volume was put back to an earlier
//! state.
//!
//! Raft can't recover from that: the leader relies on what the member has acknowledged, and etcd panics soon
//! after each start. The data itself doesn't show it, so its log is compared with the index in the member's
//! Lease and, after panics, with the other members. Data that lists its member as the only voter is compared with
//! them at once: it would serve beside them, without a panic.

use etcd_client::StatusResponse;
use etcd_storage::{cluster::Id, schema::MinorVersion, validate::DataDir};
use futures::future::join_all;
use nix::sys::statvfs::statvfs;
use tracing::warn;

use super::{peer_volumes::PeerVolume, running_cluster::RunningCluster};
use crate::{bootstrap::decision::input::DataState, etcd::hex_id, member::MemberContext};

/// After so many panics in a row, each soon after a start, the log is compared with the other members.
const MIN_PANICS: u32 = 2;
/// What a new data directory needs in addition to the database, in bytes: two segments of the write-ahead
/// log.
const WAL_SIZE: u64 = 2 * (64 << 20);

/// Raft indexes of the member's log and of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogPosition {
    /// The last entry in the log.
    last: u64,
    /// The last entry that the log marks as committed.
    committed: u64,
    /// The last entry that a quorum of the other members has committed.
    cluster_committed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogComparison {
    /// The log lacks committed entries, like that of any member that was down for a while.
    Behind,
    Current,
    /// The log has committed entries that the other members don't have.
    Ahead,
}

impl LogPosition {
    /// A cluster never loses committed entries. If the member knows more of them than a quorum of the others,
    /// their volumes were put back.
    fn compare(self) -> LogComparison {
        if self.committed > self.cluster_committed {
            LogComparison::Ahead
        } else if self.last < self.cluster_committed {
            LogComparison::Behind
        } else {
            LogComparison::Current
        }
    }
}

/// Compares the log in an intact data directory with the index in the member's Lease and, after `panics` in a
/// row, with the other members. `cluster` is the one that the data belongs to, if it has a quorum and lists
/// the member.
pub(super) async fn compare_log(
    context: &MemberContext,
    data_dir: &DataDir,
    panics: u32,
    cluster: Option<&mut RunningCluster>,
    volumes: &[PeerVolume],
    notes: &mut Vec<String>,
) -> DataState {
    let (of_others, in_lease) = tokio::join!(
        entry_for_only_voter(context, data_dir, cluster.as_deref(), volumes),
        entry_in_lease(context, data_dir),
    );
    let last = data_dir.last_log_index;
    let missing = of_others
        .into_iter()
        .chain(in_lease)
        .find(|entry| entry.index > last);
    if let Some(RequiredEntry { evidence, .. }) = &missing {
        notes.push(format!(
            "the log on the volume ends at raft index {last}, and {evidence}"
        ));
    }
    match (missing.is_some(), cluster) {
        (true, Some(cluster)) => check_replaceable(context, cluster, notes).await,
        (true, None) => DataState::Stale,
        (false, Some(cluster)) => compare_after_panics(context, data_dir, panics, cluster, notes)
            .await
            .unwrap_or_else(|note| {
                notes.push(note);
                DataState::Valid
            }),
        (false, None) => DataState::Valid,
    }
}

/// An entry that this member's log must have.
struct RequiredEntry {
    index: u64,
    /// Tells users why the log must have the entry.
    evidence: String,
}

async fn entry_in_lease(context: &MemberContext, data_dir: &DataDir) -> Option<RequiredEntry> {
    let stored = context
        .kubernetes
        .as_ref()?
        .stored_index(&context.member.name)
        .await?;
    stored.is_of(data_dir).then(|| RequiredEntry {
        index: stored.index,
        evidence: format!("this member had stored {} by its Lease", stored.index),
    })
}

/// Whether etcd would start from the data with this member as the only voter. The list of members may lack promotions.
/// etcd 3.5 and 3.6 have them from raft, while 3.7 goes by the list.
fn is_only_voter(data_dir: &DataDir, etcd_version: &str) -> bool {
    let goes_by_raft = etcd_version
        .parse::<MinorVersion>()
        .is_ok_and(|minor| minor < MinorVersion::V3_7);
    if goes_by_raft && data_dir.voters.is_some_and(|voters| voters > 1) {
        return false;
    }
    let listed = data_dir.members.iter().filter(|member| !member.is_learner);
    listed.map(|voter| Some(Id(voter.id))).eq([data_dir.member_id])
}

/// The entry that the log must have if it lists this member as the only voter. Nothing is committed without
/// that voter, so it has the highest index that another member's etcd, steward, record or Lease shows.
async fn entry_for_only_voter(
    context: &MemberContext,
    data_dir: &DataDir,
    cluster: Option<&RunningCluster>,
    volumes: &[PeerVolume],
) -> Option<RequiredEntry> {
    let etcd_version = context.etcd.version().borrow().clone();
    if !is_only_voter(data_dir, &etcd_version) {
        return None;
    }
    let id = hex_id(data_dir.cluster_id?.0);
    let statuses = match cluster {
        Some(cluster) => cluster.other_voter_statuses(context).await,
        None => Vec::new(),
    };
    let reads = context
        .other_members()
        .map(|member| async { context.kubernetes.as_ref()?.stored_index(&member.name).await });
    let leases = join_all(reads).await.into_iter().flatten();
    let index = volumes
        .iter()
        .filter(|volume| volume.contents.cluster_id() == Some(&id))
        .map(|volume| volume.applied_index)
        .chain(statuses.iter().map(StatusResponse::raft_applied_index))
        .chain(leases.filter_map(|stored| (stored.cluster_id == id).then_some(stored.index)))
        .max()?;
    Some(RequiredEntry {
        index,
        evidence: format!(
            "has no other voter, although another member has reached {index}; to use it, the data and the Leases of \
             the others have to be gone too"
        ),
    })
}

/// Whether stale data can be given up, because a quorum of the other members serves and the volume has room
/// for new data.
async fn check_replaceable(
    context: &MemberContext,
    cluster: &mut RunningCluster,
    notes: &mut Vec<String>,
) -> DataState {
    if let Err(note) = cluster.confirm_quorum_without(context).await {
        notes.push(note);
        return DataState::Stale;
    }
    let others = cluster.other_voter_statuses(context).await;
    if has_room(context, &others, notes) {
        DataState::StaleReplaceable
    } else {
        DataState::Stale
    }
}

/// Compares the log with the leader's after [`MIN_PANICS`] panics. The error says why they can't be compared.
async fn compare_after_panics(
    context: &MemberContext,
    data_dir: &DataDir,
    panics: u32,
    cluster: &mut RunningCluster,
    notes: &mut Vec<String>,
) -> Result<DataState, String> {
    let (last, committed) = (data_dir.last_log_index, data_dir.commit_index);
    // Without panics, a member with intact data starts without waiting for the others.
    if panics < MIN_PANICS {
        return Ok(DataState::Valid);
    }
    cluster.confirm_quorum_without(context).await?;
    let others = cluster.other_voter_statuses(context).await;
    // Followers may not know the newest committed entries yet.
    let is_leader = |status: &&StatusResponse| {
        let header = status.header();
        header.is_some_and(|header| header.member_id() == status.leader())
    };
    let leader = others.iter().find(is_leader);
    let cluster_committed = leader
        .map(StatusResponse::raft_index)
        .ok_or("the leader doesn't say how much is committed")?;
    let position = LogPosition {
        last,
        committed,
        cluster_committed,
    };
    notes.push(format!(
        "etcd has panicked {panics} times in a row on a log that ends at raft index {last} and is committed \
         up to {committed}; {cluster} is at {cluster_committed}"
    ));
    Ok(match position.compare() {
        LogComparison::Ahead => DataState::Ahead,
        LogComparison::Behind if has_room(context, &others, notes) => DataState::StaleReplaceable,
        LogComparison::Behind | LogComparison::Current => DataState::Valid,
    })
}

/// Whether the volume has room for another copy of the database. A full volume makes etcd panic, too.
fn has_room(context: &MemberContext, others: &[StatusResponse], notes: &mut Vec<String>) -> bool {
    let db_size = others.iter().map(StatusResponse::db_size).max().unwrap_or(0);
    let needed = u64::try_from(db_size).unwrap_or(0) + WAL_SIZE;
    let free = match statvfs(&context.volume) {
        Ok(stat) => stat.blocks_available().saturating_mul(stat.fragment_size()),
        Err(error) => {
            warn!(%error, "failed to read how much room the volume has");
            0
        }
    };
    if free < needed {
        notes.push(format!(
            "the volume has {} MiB left, and {} are needed to rejoin beside the old data",
            free >> 20,
            needed >> 20
        ));
    }
    free >= needed
}

#[cfg(test)]
mod tests {
    use etcd_storage::schema::StoredMember;

    use super::*;

    /// The data lists member 1 as a voter, and member 2 as a learner.
    #[test]
    fn a_member_is_not_the_only_voter_beside_a_promoted_one() {
        for (own, voters, etcd_version, expected) in [
            (1, 2, "3.5.16", false),
            (1, 2, "3.6.16", false),
            (1, 2, "3.7.3", true),
            (1, 2, "", true),
            // The volume is from before the promotion.
            (1, 1, "3.5.16", true),
            (2, 1, "3.5.16", false),
        ] {
            let member = |id, is_learner| StoredMember {
                id,
                is_learner,
                ..StoredMember::default()
            };
            let data_dir = DataDir {
                members: vec![member(1, false), member(2, true)],
                member_id: Some(Id(own)),
                voters: Some(voters),
                ..DataDir::default()
            };
            assert_eq!(
                is_only_voter(&data_dir, etcd_version),
                expected,
                "{own} {voters} {etcd_version}"
            );
        }
    }

    #[test]
    fn compares_committed_entries() {
        for ((last, committed, cluster_committed), expected) in [
            ((900, 890, 1900), LogComparison::Behind),
            ((900, 900, 900), LogComparison::Current),
            // The last entries were never committed: their leader was replaced.
            ((1905, 1900, 1900), LogComparison::Current),
            ((1905, 1900, 2000), LogComparison::Behind),
            ((1900, 1900, 900), LogComparison::Ahead),
            ((1900, 901, 900), LogComparison::Ahead),
        ] {
            let position = LogPosition {
                last,
                committed,
                cluster_committed,
            };
            assert_eq!(position.compare(), expected, "{position:?}");
        }
    }
}
