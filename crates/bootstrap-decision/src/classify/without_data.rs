//! Finds out where a member without usable data can get some: from a running cluster, from other members that have yet
//! to start, or from the backups.
//!
//! # Invariants
//!
//! - The member looks for a running cluster before it restores or forms one. If it took a slow cluster for absent, the
//!   result would be split brain.
//! - A volume that hasn't been reported may have data. That holds for a new Etcd too, which has no record of the
//!   volumes that it has inherited.
//! - Backups aren't restored while an intact database has later revisions, even if its WAL is damaged.
//!
//! # Example
//!
//! The WALs of all three members are damaged, and the backups end at revision 100. Only the databases of `main-0` and
//! `main-2` are intact, at revisions 110 and 120. A restore by `main-0` would lose ten revisions that `main-2` has, so
//! the backups are `Behind`, and all members refuse with `NewerDatabase`. If `main-0` had revision 120, it would
//! restore its own database.

use super::{
    Classified,
    clusters::{accept_foreign, select_cluster},
    own_input,
};
use crate::{
    decision::{
        Decision, decide,
        input::{
            ClusterFormation, DataState, DecisionInput, ListedAs, MemberPosition, PeerData, RecoveryRole,
            StoredBackups,
        },
    },
    facts::{ClusterView, Data, Facts, Members, NeedsInput, PeerVolume, Question, VolumeContents},
};

/// Classifies a member whose `data` is missing, damaged or outdated.
pub(super) fn classify<'a>(
    facts: &'a Facts,
    data: DataState,
    notes: &mut Vec<String>,
) -> NeedsInput<Classified<'a>> {
    // The store is asked first because it may be slow, and the answers of the members must not be stale by the end.
    let backups = match stored_backups(facts, notes)? {
        StoredBackups::Present => compare_with_databases(facts, notes)?,
        other => other,
    };
    let members = facts.members()?;
    let would_restore = backups == StoredBackups::Present || facts.member.intent.source.is_some();
    let input = DecisionInput {
        formation: formation(members, would_restore),
        peer_data: summarize_peers(&members.volumes),
        backups,
        ..own_input(facts, data)
    };
    // A member that leaves, or takes part in a recovery, joins no cluster, so there is no need to look for one.
    if input.recovery != RecoveryRole::None || input.position == MemberPosition::Leaving {
        return Ok(Classified::new(input, None));
    }
    let without_cluster = decide(&input);
    if without_cluster == Decision::Restore && backups == StoredBackups::Present {
        // The lineage of the restored cluster has to name the clusters in the store: see `Facts::lineages`.
        facts.timelines()?;
    }
    // A founder needs no answer: the etcds of the other founders may be waiting for this member to have a quorum, and
    // can't answer before it starts.
    let found = running_cluster(facts, without_cluster != Decision::FormCluster, notes)?;
    if found == Ok(None) && !members.volumes.is_empty() {
        notes.push(members.describe_volumes());
    }
    Ok(match found {
        Ok(cluster) => Classified::new(input, cluster),
        Err(others) => {
            notes.push(others);
            Classified::new(
                DecisionInput {
                    listed_as: ListedAs::OtherCluster,
                    ..input
                },
                None,
            )
        }
    })
}

/// Looks for this Etcd's cluster: first among its other members and, if none of them answers, among foreign members.
/// The inner result is that of [`select_cluster`].
fn running_cluster<'a>(
    facts: &'a Facts,
    is_needed: bool,
    notes: &mut Vec<String>,
) -> NeedsInput<Result<Option<&'a ClusterView>, String>> {
    let Members { records, volumes } = facts.members()?;
    let mut known = records.clusters();
    known.extend(facts.volume.recorded_cluster.clone());
    let mut answers: Vec<_> = facts.running(is_needed)?.iter().collect();
    if answers.is_empty() {
        // Without any record, the data on the other volumes says which cluster the foreign members have to be in.
        if known.is_empty() {
            known.extend(
                volumes
                    .iter()
                    .filter_map(|volume| volume.contents.cluster_id())
                    .map(str::to_owned),
            );
        }
        answers = accept_foreign(facts.foreign(true)?, &known, notes);
        // `select_cluster` accepts the answer of a foreign member only if its cluster is known.
        known.extend(answers.iter().map(|view| view.id.clone()));
    }
    Ok(select_cluster(&answers, &known))
}

/// Whether this Etcd has ever formed a cluster. A lack of records doesn't prove that there is no data, because a new
/// Etcd may have inherited volumes. So `Never` also needs every other member to have found its volume empty.
fn formation(Members { records, volumes }: &Members, would_restore: bool) -> ClusterFormation {
    // If a founder's steward restarts while its etcd waits for a quorum, it can't report until the others have started.
    // Its recorded decision to form the cluster then stands in for the report. That suffices to form the same cluster,
    // but not for a restore, which would make a second one.
    let has_founded = |volume: &PeerVolume| {
        !would_restore && volume.contents.cluster_id().is_none() && records.is_founder(&volume.member)
    };
    if !records.clusters().is_empty() {
        ClusterFormation::Formed
    } else if !records.is_readable {
        ClusterFormation::Unknown
    } else if volumes
        .iter()
        .all(|volume| volume.contents.was_empty() || has_founded(volume))
    {
        ClusterFormation::Never
    } else {
        ClusterFormation::Unconfirmed
    }
}

/// Reduces the reports of the other members to the most cautious value. A member that is `Starting` counts as unknown,
/// because its etcd may have received data since.
fn summarize_peers(volumes: &[PeerVolume]) -> PeerData {
    let any = |matches: fn(&VolumeContents) -> bool| volumes.iter().any(|volume| matches(&volume.contents));
    if any(|contents| contents.cluster_id().is_some()) {
        PeerData::Usable
    } else if any(|contents| matches!(contents, VolumeContents::Unknown | VolumeContents::Starting)) {
        PeerData::Unknown
    } else if any(|contents| matches!(contents, VolumeContents::Damaged | VolumeContents::Outdated)) {
        PeerData::NoneUsable
    } else {
        PeerData::AllEmpty
    }
}

/// Whether the store has backups. If the timelines were read already and settle that, the store isn't asked again.
pub(super) fn stored_backups(facts: &Facts, notes: &mut Vec<String>) -> NeedsInput<StoredBackups> {
    Ok(match (&facts.has_backups, &facts.timelines) {
        _ if !facts.member.has_store => StoredBackups::NoStore,
        (Some(Ok(true)), _) => StoredBackups::Present,
        (Some(Ok(false)), _) => StoredBackups::Absent,
        (None, Some(Ok(timelines))) if timelines.last_revision > 0 => StoredBackups::Present,
        (Some(Err(error)), _) | (None, Some(Err(error))) => {
            notes.push(error.clone());
            StoredBackups::Unknown
        }
        (None, _) => return Err(Question::HasBackups),
    })
}

/// Compares existing backups with the intact databases in damaged data directories. Returns `Behind` if a restore would
/// lose revisions. The first member restores its own database if that is the newest, and wins a tie, so only a newer
/// database of another member blocks the restore.
fn compare_with_databases(facts: &Facts, notes: &mut Vec<String>) -> NeedsInput<StoredBackups> {
    let own = match facts.volume.data {
        Data::Damaged { revision } => Some((revision, &facts.member.name)),
        _ => None,
    };
    let is_first = |member: &String| facts.member.wanted.first() == Some(member);
    let damaged = facts
        .members()?
        .volumes
        .iter()
        .filter(|volume| volume.contents == VolumeContents::Damaged);
    let newest = damaged
        .map(|volume| (volume.revision, &volume.member))
        .chain(own)
        .max_by_key(|&(revision, member)| (revision, is_first(member)));
    let Some((revision, member)) = newest.filter(|&(revision, member)| revision > 0 && !is_first(member))
    else {
        return Ok(StoredBackups::Present);
    };
    Ok(
        match facts.timelines()?.as_ref().map(|stored| stored.last_revision) {
            Ok(stored) if stored >= revision => StoredBackups::Present,
            Ok(stored) => {
                notes.push(format!(
                    "the database of {member} has revision {revision}, and the backups end at {stored}"
                ));
                StoredBackups::Behind
            }
            Err(error) => {
                notes.push(error.clone());
                StoredBackups::Unknown
            }
        },
    )
}
