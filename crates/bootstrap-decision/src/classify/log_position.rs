//! Detects intact data whose Raft log doesn't fit the cluster, because a volume was put back to an earlier
//! state.
//!
//! Raft can't recover from that: the leader relies on what the member has acknowledged, and etcd panics soon
//! after each start. The data itself doesn't show it, so its log is compared with the index in the member's
//! Lease and, after panics, with the other members. Data that lists its member as the only voter is compared with
//! them at once: it would serve beside them, without a panic.

use api::quorum::majority;
use etcd_storage::{cluster::Id, schema::MinorVersion, validate::DataDir};

use crate::{
    decision::input::DataState,
    facts::{Asking, ClusterView, Facts, PeerVolume, Question, StoredIndex},
};

/// After so many panics in a row, each soon after a start, the log is compared with the other members.
const MIN_PANICS: u32 = 2;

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

/// Compares the log in an intact data directory with the index in the member's Lease and, after panics, with the other
/// members. `cluster` is the one that the data belongs to, if it has a quorum and lists the member.
pub(super) fn compare_log(
    facts: &Facts,
    data_dir: &DataDir,
    cluster: Option<&ClusterView>,
    notes: &mut Vec<String>,
) -> Asking<DataState> {
    let missing = missing_entry(facts, data_dir, cluster)?;
    let last = data_dir.last_log_index;
    notes.extend(
        missing
            .iter()
            .map(|evidence| format!("the log on the volume ends at raft index {last}, and {evidence}")),
    );
    let unaided = if missing.is_some() {
        DataState::Stale
    } else {
        DataState::Valid
    };
    // Without a doubt about its log, a member starts without waiting for the others.
    let Some(cluster) = cluster.filter(|_| missing.is_some() || facts.member.panics >= MIN_PANICS) else {
        return Ok(unaided);
    };
    let others = facts.voters(cluster)?;
    if let Some(note) = &others.missing_quorum {
        notes.push(note.clone());
        return Ok(unaided);
    }
    let comparison = match (missing, others.commit_index) {
        (Some(_), _) => LogComparison::Behind,
        (None, Some(cluster_committed)) => {
            let committed = data_dir.commit_index;
            notes.push(format!(
                "etcd has panicked {} times in a row on a log that ends at raft index {last} and is committed \
                 up to {committed}; cluster {} is at {cluster_committed}",
                facts.member.panics, cluster.id
            ));
            LogPosition {
                last,
                committed,
                cluster_committed,
            }
            .compare()
        }
        (None, None) => {
            notes.push("the leader doesn't say how much is committed".to_owned());
            return Ok(unaided);
        }
    };
    Ok(match (comparison, &others.missing_room) {
        (LogComparison::Ahead, _) => DataState::Ahead,
        (LogComparison::Current, _) => DataState::Valid,
        (LogComparison::Behind, None) => DataState::StaleReplaceable,
        // A full volume makes etcd panic, too.
        (LogComparison::Behind, Some(note)) => {
            notes.push(note.clone());
            unaided
        }
    })
}

/// Tells users why the log must have an entry that it lacks.
fn missing_entry(facts: &Facts, data_dir: &DataDir, cluster: Option<&ClusterView>) -> Asking<Option<String>> {
    let is_alone = is_only_voter(data_dir, &facts.member.etcd_version);
    let of_others = is_alone || facts.has_inherited_data();
    let leases = facts.leases.as_ref().ok_or(Question::Leases { of_others })?;
    // Nothing is committed without the only voter, so no other member can be ahead of it.
    if is_alone
        && let Some(index) = highest_index_of_others(facts, cluster)?
        && index > data_dir.last_log_index
    {
        return Ok(Some(format!(
            "has no other voter, although another member has reached {index}; to use it, the data and the Leases of \
             the others have to be gone too"
        )));
    }
    // If the member has joined again since, its Lease and its record have another ID than the volume.
    let record = facts.members()?.records.statuses.get(&facts.member.name);
    let is_of_successor = |stored: &StoredIndex| {
        record.is_some_and(|record| record.id.as_ref() == Some(&stored.member_id))
            && facts.volume.data.cluster().as_ref() == Some(&stored.cluster_id)
    };
    let own = leases.get(&facts.member.name);
    let own = own.filter(|stored| {
        (stored.is_of(data_dir) || is_of_successor(stored)) && stored.index > data_dir.last_log_index
    });
    Ok(own.map(|stored| format!("this member had stored {} by its Lease", stored.index)))
}

fn highest_index_of_others(facts: &Facts, cluster: Option<&ClusterView>) -> Asking<Option<u64>> {
    let voters = cluster.map(|cluster| facts.voters(cluster)).transpose()?;
    let indexes = facts
        .members()?
        .volumes
        .iter()
        .filter_map(|peer| index_of(facts, peer));
    Ok(indexes
        .chain(voters.and_then(|voters| voters.applied_index))
        .max())
}

/// The highest index in the data's cluster that another member's steward or Lease shows or, if it is unheard, its record.
fn index_of(facts: &Facts, peer: &PeerVolume) -> Option<u64> {
    let id = facts.volume.data.cluster();
    let on_volume = if peer.is_unheard() {
        let record = facts.members.as_ref()?.records.statuses.get(&peer.member);
        record
            .filter(|record| record.cluster_id == id)
            .and_then(|record| record.raft_applied_index)
            .map(i64::cast_unsigned)
    } else {
        // The report of outdated data names its cluster only in the lineage.
        let cluster = peer.contents.cluster_id().or_else(|| peer.lineage.cluster());
        (cluster == id.as_deref() && peer.applied_index > 0).then_some(peer.applied_index)
    };
    let lease = facts.leases.as_ref().and_then(|leases| leases.get(&peer.member));
    on_volume.max(
        lease
            .filter(|stored| Some(&stored.cluster_id) == id.as_ref())
            .map(|stored| stored.index),
    )
}

/// For inherited data, of which no Lease says how far it should reach: a member whose entries a quorum of older volumes
/// would discard if this member started too. Of those volumes, the newest ones start, but one fewer than a quorum.
pub(super) fn outvoted_member<'a>(facts: &'a Facts, data_dir: &DataDir) -> Option<&'a str> {
    let members = facts.members.as_ref()?;
    let peers = members
        .volumes
        .iter()
        .filter_map(|peer| Some((index_of(facts, peer)?, peer.member.as_str())));
    let (highest, newest) = peers
        .clone()
        .max()
        .filter(|(index, _)| *index > data_dir.last_log_index)?;
    let own = (data_dir.consistent_index, facts.member.name.as_str());
    let has_started = |member: &str| {
        members
            .records
            .statuses
            .get(member)
            .is_some_and(|record| record.id.is_some())
    };
    let older =
        peers.filter(|&(index, member)| index < highest && ((index, member) > own || has_started(member)));
    (older.count() + 1 >= majority(data_dir.voters?)).then_some(newest)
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
