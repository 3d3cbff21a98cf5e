//! A member without usable data: what the records, the other volumes, the store and a running cluster have for it.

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
    facts::{Asking, ClusterView, Data, Facts, Members, PeerVolume, Question, VolumeContents},
};

pub(super) fn classify<'a>(
    facts: &'a Facts,
    data: DataState,
    notes: &mut Vec<String>,
) -> Asking<Classified<'a>> {
    // The store is asked first: it may be slow, and what the members answer must be recent.
    let backups = match stored_backups(facts, notes)? {
        StoredBackups::Present => compare_with_databases(facts, notes)?,
        other => other,
    };
    let members = facts.members()?;
    let would_restore = backups == StoredBackups::Present || facts.member.intent.source.is_some();
    let input = DecisionInput {
        formation: formation(members, would_restore),
        peer_data: summarize(&members.volumes),
        backups,
        ..own_input(facts, data)
    };
    if input.recovery != RecoveryRole::None || input.position == MemberPosition::Leaving {
        return Ok(Classified::new(input, None));
    }
    let without_cluster = decide(&input);
    if without_cluster == Decision::Restore && backups == StoredBackups::Present {
        // For the lineage of the new cluster.
        facts.history()?;
    }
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

fn running_cluster<'a>(
    facts: &'a Facts,
    is_needed: bool,
    notes: &mut Vec<String>,
) -> Asking<Result<Option<&'a ClusterView>, String>> {
    let Members { records, volumes } = facts.members()?;
    let mut known = records.clusters();
    known.extend(facts.volume.recorded_cluster.clone());
    let mut answers: Vec<_> = facts.running(is_needed)?.iter().collect();
    if answers.is_empty() {
        if known.is_empty() {
            known.extend(
                volumes
                    .iter()
                    .filter_map(|volume| volume.contents.cluster_id())
                    .map(str::to_owned),
            );
        }
        answers = accept_foreign(facts.foreign(true)?, &known, notes);
        known.extend(answers.iter().map(|view| view.id.clone()));
    }
    Ok(select_cluster(&answers, &known))
}

/// A new Etcd has no record of the volumes that it has inherited, so each of them has to be heard.
fn formation(Members { records, volumes }: &Members, would_restore: bool) -> ClusterFormation {
    // The steward of a founder that restarts beside its etcd can't report before the others have started too.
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

fn summarize(volumes: &[PeerVolume]) -> PeerData {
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

pub(super) fn stored_backups(facts: &Facts, notes: &mut Vec<String>) -> Asking<StoredBackups> {
    Ok(match (&facts.has_backups, &facts.history) {
        _ if !facts.member.has_store => StoredBackups::NoStore,
        (Some(Ok(true)), _) => StoredBackups::Present,
        (Some(Ok(false)), _) => StoredBackups::Absent,
        (None, Some(Ok(history))) if history.last_revision > 0 => StoredBackups::Present,
        (Some(Err(error)), _) | (None, Some(Err(error))) => {
            notes.push(error.clone());
            StoredBackups::Unknown
        }
        (None, _) => return Err(Question::HasBackups),
    })
}

/// Compares backups that are present with the databases in damaged data directories. The first member restores its
/// own database if that is the newest, so only a newer one of another member is in the way.
fn compare_with_databases(facts: &Facts, notes: &mut Vec<String>) -> Asking<StoredBackups> {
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
        match facts.history()?.as_ref().map(|history| history.last_revision) {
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
