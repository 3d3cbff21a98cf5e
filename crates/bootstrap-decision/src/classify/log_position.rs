//! Detects intact data whose Raft log doesn't fit the cluster, because a volume was rolled back to an earlier state.
//!
//! Raft assumes that a member keeps what it has acknowledged. If the leader remembers more than the member has, etcd
//! panics soon after each start. If the leader has changed, nothing fails, but a committed entry can disappear
//! silently. The data itself doesn't show the rollback, so the evidence comes from outside of the volume:
//!
//! - The member's Lease has an index that the log must reach.
//! - If the data lists its member as the only voter, no other member can be ahead of it. This is checked at each start,
//!   because such an etcd wouldn't panic: it would elect itself, and serve beside the others.
//! - If etcd keeps ending with an error about its data, the log is compared with the commit index of the running cluster.
//!
//! # Invariants
//!
//! - A log that is known to lack acknowledged entries is never started.
//! - The data is given up only if the other voters have a quorum without this member. After such errors, it is also
//!   kept if it has committed entries that they lack.
//! - A log that is merely behind is no evidence by itself: every member that was down for a while has one.
//!
//! # Example
//!
//! The Lease of `main-1` says that it had stored index 1027, and the log on its volume ends at 24. If `main-0` and
//! `main-2` serve, the data is `StaleReplaceable`, and the member rejoins. If `main-2` is down, the data is `Stale`,
//! and the member refuses to start: entry 1027 may have been committed with `main-2` alone, and a quorum of `main-0`
//! and `main-1` would lose it.

use api::quorum::majority;
use etcd_storage::{cluster::Id, schema::MinorVersion, validate::DataDir};

use crate::{
    decision::input::DataState,
    facts::{ClusterView, Facts, NeedsInput, PeerVolume, Question, StoredIndex},
};

/// After so many errors about the data in a row, each soon after a start, the log is compared with the other members.
const MIN_DATA_ERRORS: u32 = 2;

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
    /// A cluster never loses committed entries. So if this member knows of more than the others have committed, it is
    /// their volumes that were rolled back.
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

/// Checks that the log in an intact data directory fits the cluster. Returns `Valid`, `Stale`, `StaleReplaceable` or
/// `Ahead`. `cluster` is the data's own cluster, if that has a quorum and lists the member.
pub(super) fn compare_log(
    facts: &Facts,
    data_dir: &DataDir,
    cluster: Option<&ClusterView>,
    notes: &mut Vec<String>,
) -> NeedsInput<DataState> {
    let missing = evidence_of_lost_entries(facts, data_dir, cluster)?;
    let last = data_dir.last_log_index;
    notes.extend(
        missing
            .iter()
            .map(|evidence| format!("the log on the volume ends at raft index {last}, and {evidence}")),
    );
    // The result if the other members can't confirm the doubt, or can't replace the data.
    let without_rejoin = if missing.is_some() {
        DataState::Stale
    } else {
        DataState::Valid
    };
    // If nothing casts doubt on its log, the member starts without waiting for the other voters.
    let Some(cluster) = cluster.filter(|_| missing.is_some() || facts.member.data_errors >= MIN_DATA_ERRORS)
    else {
        return Ok(without_rejoin);
    };
    let others = facts.voters(cluster)?;
    if let Some(note) = &others.missing_quorum {
        notes.push(note.clone());
        return Ok(without_rejoin);
    }
    let comparison = match (missing, others.commit_index) {
        (Some(_), _) => LogComparison::Behind,
        (None, Some(cluster_committed)) => {
            let committed = data_dir.commit_index;
            notes.push(format!(
                "etcd has rejected its data {} times in a row; the Raft log ends at index {last} and \
                 is committed up to {committed}; cluster {} has committed up to index {cluster_committed}",
                facts.member.data_errors, cluster.id
            ));
            LogPosition {
                last,
                committed,
                cluster_committed,
            }
            .compare()
        }
        (None, None) => {
            notes.push("the leader doesn't report its commit index".to_owned());
            return Ok(without_rejoin);
        }
    };
    Ok(match (comparison, &others.missing_room) {
        (LogComparison::Ahead, _) => DataState::Ahead,
        (LogComparison::Current, _) => DataState::Valid,
        (LogComparison::Behind, None) => DataState::StaleReplaceable,
        // A rejoin keeps the old data beside the new copy.
        (LogComparison::Behind, Some(note)) => {
            notes.push(note.clone());
            without_rejoin
        }
    })
}

/// Looks for proof that the log once had entries beyond its end. Returns the proof as a text for users.
fn evidence_of_lost_entries(
    facts: &Facts,
    data_dir: &DataDir,
    cluster: Option<&ClusterView>,
) -> NeedsInput<Option<String>> {
    let is_alone = is_only_voter(data_dir, &facts.member.etcd_version);
    // Inherited data needs the Leases of the others later, in `outvoted_member`, and they are only read once.
    let of_others = is_alone || facts.has_inherited_data();
    let leases = facts.leases.as_ref().ok_or(Question::Leases { of_others })?;
    // Nothing is committed without the only voter. If another member is ahead, the volume is from an earlier time, such
    // as before a scale-out.
    if is_alone
        && let Some(index) = highest_index_of_others(facts, cluster)?
        && index > data_dir.last_log_index
    {
        return Ok(Some(format!(
            "lists no other voter, although another member has reached index {index}, so the volume is \
             outdated; etcd starts on this volume only if the data and the Leases of the other members are \
             gone too"
        )));
    }
    // If the member has rejoined since the volume was current, its Lease and its record have a newer member ID than the
    // volume. The Lease still counts, because the index is one of the same cluster's log.
    let record = facts.members()?.records.statuses.get(&facts.member.name);
    let is_after_rejoin = |stored: &StoredIndex| {
        record.is_some_and(|record| record.id.as_ref() == Some(&stored.member_id))
            && facts.volume.data.cluster().as_ref() == Some(&stored.cluster_id)
    };
    let own = leases.get(&facts.member.name);
    let own = own.filter(|stored| {
        (stored.is_of(data_dir) || is_after_rejoin(stored)) && stored.index > data_dir.last_log_index
    });
    Ok(own.map(|stored| {
        format!(
            "this member's Lease shows that the log had reached index {}",
            stored.index
        )
    }))
}

/// The highest Raft index that another member is known to have reached in the data's cluster.
fn highest_index_of_others(facts: &Facts, cluster: Option<&ClusterView>) -> NeedsInput<Option<u64>> {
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

/// The highest Raft index that `peer` is known to have reached in the data's cluster, according to its Lease and its
/// report. If it hasn't reported, its record takes the place of the report.
fn index_of(facts: &Facts, peer: &PeerVolume) -> Option<u64> {
    let id = facts.volume.data.cluster();
    let on_volume = if peer.is_unknown() {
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

/// Returns the member with the newest data if starting this member could let older volumes elect a leader without it.
///
/// Inherited volumes may have been copied at different moments, and no Lease says how far each should reach. A quorum
/// of older volumes would elect a leader among themselves, and the newest entries would be lost. So fewer than a quorum
/// of them may start before the cluster serves. All members rank the older volumes alike, by index and then by name,
/// and the best ones start. With indexes 10, 20 and 30, the members at 20 and 30 start, and the one at 10 waits.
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
    // The peers that also lack the newest member's entries, and start before this member: they rank higher, or have
    // started already. If they and this member make a quorum, it could lose those entries.
    let older =
        peers.filter(|&(index, member)| index < highest && ((index, member) > own || has_started(member)));
    (older.count() + 1 >= majority(data_dir.voters?)).then_some(newest)
}

/// Whether etcd would start on the data with this member as the only voter.
///
/// The member list in the database may still show a promoted member as a learner. etcd 3.5 and 3.6 take the voters from
/// Raft's own state, which `data_dir.voters` includes. etcd 3.7 goes by the list, as is assumed for an unknown version.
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

    /// The database lists member 1 as a voter, and member 2 as a learner. `own` is this member's ID, and `voters` is 2
    /// if Raft knows that member 2 was promoted.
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
