//! Intact data that this Etcd has never run on, as when its namespace comes back from a backup. Such volumes may be
//! older than the cluster's snapshots, of different moments, or from before a restore. See docs/design/0011-whose-data.md.

use std::collections::BTreeSet;

use api::quorum::majority;
use etcd_storage::validate::DataDir;
use snapstore::lineage::{Lineage, Origin};

use super::clusters::accept_foreign;
use crate::facts::{Asking, Facts, PeerVolume, StoredHistory, VolumeContents};

/// How inherited data compares with the backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InheritedData {
    Usable,
    /// The backups take its place: they have revisions that the member can get neither from its log nor from another
    /// member, or are of a cluster that has replaced its own.
    Outdated,
    /// The backups are of a later cluster, but a person may want this data all the same.
    Abandoned,
    /// The data may be outdated, and the store can't be read.
    Uncompared,
}

/// `None` if the data isn't inherited.
pub(super) fn compare(facts: &Facts, notes: &mut Vec<String>) -> Asking<Option<InheritedData>> {
    let volume = &facts.volume;
    let (Some(data_dir), Some(id)) = (volume.data.intact(), volume.data.cluster()) else {
        return Ok(None);
    };
    if !facts.has_inherited_data() {
        return Ok(None);
    }
    let usable = Ok(Some(InheritedData::Usable));
    if !facts.member.has_store {
        return usable;
    }
    let history = facts.history()?;
    let later = history
        .as_ref()
        .ok()
        .and_then(|history| later_cluster(facts, history, &id));
    let behind = || {
        let note = format!(
            "the data ends at revision {}, and the backups of its cluster are newer",
            data_dir.revision
        );
        (InheritedData::Outdated, note)
    };
    let (found, note) = match (later, history) {
        (Some(found), _) => (
            found,
            format!(
                "the data is of cluster {id}, and the backups are of a later one. To go on with this data, give the store \
             another prefix"
            ),
        ),
        (None, Ok(history)) if cluster_ahead(facts, history) == Some(id.as_str()) => behind(),
        (None, Err(_)) if volume.was_outdated => behind(),
        (None, Err(error)) if volume.earlier_etcd.is_some() => (
            InheritedData::Uncompared,
            format!(
                "the volume is of an earlier Etcd, and the backups may have newer data: {error}. Repair the store; or, to go on \
             without that data, delete identity.json on the volume"
            ),
        ),
        // A volume that another operator has used, or whose records were deleted, is most likely current.
        (None, _) => return usable,
    };
    let stored = history.as_ref().ok().and_then(|history| history.newest.as_ref());
    let has_all = |peer| has_all_of(peer, &id, stored.map(|(_, end)| *end));
    let can_catch_up = later.is_none() && facts.members()?.volumes.iter().any(has_all);
    // During a takeover, the other members run the cluster without stewards.
    if can_catch_up || facts.running(true)?.iter().any(|view| view.id == id) {
        return usable;
    }
    notes.push(note);
    Ok(Some(found))
}

/// Whether a member has the revisions of the cluster `id` up to the end of the backups. That it counts its own data as intact
/// doesn't show this: it may have relied on a third member, whose volume is gone since.
fn has_all_of(peer: &PeerVolume, id: &str, stored: Option<i64>) -> bool {
    match &peer.contents {
        // An etcd answers only once it has been part of a quorum.
        VolumeContents::Running(cluster) => cluster == id,
        VolumeContents::Intact(cluster) => {
            cluster == id && stored.is_some_and(|end| peer.reachable_revision >= end)
        }
        _ => false,
    }
}

/// The cluster of the newest backups, if they have revisions beyond the data.
fn cluster_ahead<'a>(facts: &Facts, history: &'a StoredHistory) -> Option<&'a str> {
    let (cluster, end) = history.newest.as_ref()?;
    (*end > facts.volume.data.reachable_revision()?).then_some(cluster.as_str())
}

/// What becomes of data of the cluster `id` if the store has a later cluster.
fn later_cluster(facts: &Facts, history: &StoredHistory, id: &str) -> Option<InheritedData> {
    let (volume, clusters) = (&facts.volume, &history.clusters);
    let stored = clusters.iter().find(|origin| origin.cluster == id);
    // Where no lineage connects two clusters, as with releases up to 0.2.0, the revision is left: restores raise it.
    let is_ahead = |other: &Origin| {
        volume.lineage.cluster() == Some(id)
            && !volume.lineage.replaces(&other.cluster)
            && cluster_ahead(facts, history) == Some(other.cluster.as_str())
    };
    let is_of_same_etcd = |other: &Origin| {
        volume
            .earlier_etcd
            .as_ref()
            .is_some_and(|uid| other.was_run_by(uid))
    };
    let is_replaced = clusters.iter().any(|other| match stored {
        Some(stored) => other.replaces(stored),
        None => other.lineage.replaces(id) || (is_ahead(other) && is_of_same_etcd(other)),
    });
    // Without either, somebody has deleted the records, as people do to choose the data on a volume.
    if is_replaced && (volume.earlier_etcd.is_some() || volume.lineage.replaces(id)) {
        return Some(InheritedData::Outdated);
    }
    let is_doubtful = match stored {
        Some(stored) => !stored.is_current_among(clusters),
        None => clusters
            .iter()
            .any(|other| is_ahead(other) && other.etcd.as_ref() == Some(&facts.member.etcd)),
    };
    (is_replaced || is_doubtful).then_some(InheritedData::Abandoned)
}

/// Whether another cluster may be the right one: one on a volume that is unheard or has higher revisions, or
/// the one that the spec wants to join.
pub(super) fn may_be_replaced(facts: &Facts, id: &str, notes: &mut Vec<String>) -> Asking<bool> {
    let members = facts.members()?;
    let is_first_to_start = facts.volume.earlier_etcd.is_some() && !members.records.clusters().contains(id);
    if is_first_to_start && members.volumes.iter().any(PeerVolume::is_unheard) {
        notes.push(format!(
            "the volume is of an earlier Etcd, so all members have to report: {}. Start them, if need be without their claims; \
             or, to go on without them, delete identity.json on the volume",
            members.describe_volumes()
        ));
        return Ok(true);
    }
    let own = Lineage::of(id, &facts.lineages_of_members());
    let may_be_later = |peer: &&PeerVolume| {
        let cluster = peer.contents.cluster_id().or_else(|| peer.lineage.cluster());
        cluster.is_some_and(|other| other != id && !own.replaces(other))
            && Some(peer.revision) > facts.volume.data.reachable_revision()
    };
    if is_first_to_start && let Some(PeerVolume { member, .. }) = members.volumes.iter().find(may_be_later) {
        notes.push(format!("{member} has higher revisions of another cluster, which may have replaced this one: delete the claims with the unwanted data"));
        return Ok(true);
    }
    if !facts.member.intent.joins_existing {
        return Ok(false);
    }
    let to_join = accept_foreign(facts.foreign(true)?, &BTreeSet::new(), notes);
    let is_other = to_join.iter().any(|view| view.id != id);
    if is_other {
        let note = "the data isn't of the cluster to join: delete the claims and the pods, or remove bootstrapWithExistingCluster";
        notes.push(note.to_owned());
    }
    Ok(is_other)
}

/// Whether the members that have, or may have, entries beyond this member's log are a majority. Then the first election
/// is left to them: with this member's vote, a leader could be elected that lacks what another member has applied.
pub(super) fn yields_election(data_dir: &DataDir, peers: &[PeerVolume]) -> bool {
    let may_be_ahead = |peer: &&PeerVolume| peer.is_unheard() || peer.applied_index > data_dir.last_log_index;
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
