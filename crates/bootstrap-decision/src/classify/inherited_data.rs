//! Decides whether inherited data is the newest that there is. Data is inherited if this Etcd has no record of running
//! on it, as when its namespace comes back from a backup. Such volumes may be older than the cluster's snapshots,
//! copied at different moments, or from before a restore. See `docs/design/0005-member-startup.md#inherited-data`.
//!
//! # Invariants
//!
//! - Data that is found to be older than its cluster's backups starts only if it can catch up from another member.
//!   Otherwise stored writes would be lost, and the store would get different writes for the same revisions of one
//!   cluster ID.
//! - The first member to start on the volumes of an earlier Etcd waits for the reports of all others, and for the
//!   store. Any of them may have a cluster that has replaced its own.
//! - If a person has deleted the records to choose a volume of a replaced cluster, its data isn't given up for the
//!   backups.
//!
//! # Example
//!
//! A namespace comes back with volumes of cluster `a` at revision 10, and the backups of `a` reach revision 20. All
//! three members find their data `Outdated`, and `main-0` restores the backups. If the volume of `main-2` reached
//! revision 20, the data of all three would be `Usable`, and the other two would catch up through Raft.

use std::collections::BTreeSet;

use api::quorum::majority;
use etcd_storage::validate::DataDir;
use snapstore::{lineage::Lineage, timeline::Timeline};

use super::clusters::accept_foreign;
use crate::facts::{Facts, NeedsInput, PeerVolume, StoredTimelines, VolumeContents};

/// How inherited data compares with the backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InheritedData {
    /// Nothing in the store speaks against the data, or the member can catch up from another member.
    Usable,
    /// The backups take the place of the data. Either they have revisions that the member can get neither from its log
    /// nor from another member, or they are of a cluster that has replaced the data's cluster.
    Outdated,
    /// The backups seem to be of a later cluster, but that isn't certain, or a person may want this data all the same.
    /// The member neither starts on the data nor restores the backups over it.
    PossiblyReplaced,
    /// The data may be outdated, and the store can't be read.
    StoreUnreadable,
}

/// Compares inherited data with the backups. Returns `None` if the data isn't inherited.
pub(super) fn compare(facts: &Facts, notes: &mut Vec<String>) -> NeedsInput<Option<InheritedData>> {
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
    let timelines = facts.timelines()?;
    let later = timelines
        .as_ref()
        .ok()
        .and_then(|timelines| later_cluster(facts, timelines, &id));
    let behind = || {
        let note = format!(
            "the data ends at revision {}, and the backups of its cluster are newer",
            data_dir.revision
        );
        (InheritedData::Outdated, note)
    };
    let (found, note) = match (later, timelines) {
        (Some(found), _) => (
            found,
            format!(
                "the data on this volume belongs to cluster {id}, but the backups belong to a cluster that \
                 was formed later. To continue with the volume's data, change spec.backup.store.prefix"
            ),
        ),
        (None, Ok(timelines)) if cluster_ahead(facts, timelines) == Some(id.as_str()) => behind(),
        // An outage of the store doesn't undo what an earlier attempt has found.
        (None, Err(_)) if volume.was_outdated => behind(),
        (None, Err(error)) if volume.earlier_etcd.is_some() => (
            InheritedData::StoreUnreadable,
            format!(
                "the volume comes from an earlier Etcd, and the backups, which may have newer data, can't be \
                 read: {error}. Repair the store; or, to continue without the newer data, delete \
                 identity.json on the volume"
            ),
        ),
        // Either the backups aren't newer, or the store can't be read and the volume isn't of an earlier Etcd. Such a
        // volume was used by another operator, or its records were deleted, so it is most likely current.
        (None, _) => return usable,
    };
    let newest = timelines.as_ref().ok().and_then(|stored| stored.newest.as_ref());
    let has_all = |peer| has_all_of(peer, &id, newest.map(|(_, end)| *end));
    let can_catch_up = later.is_none() && facts.members()?.volumes.iter().any(has_all);
    // The etcds are asked too: during a takeover, the other members run the cluster without stewards that could report.
    if can_catch_up || facts.running(true)?.iter().any(|view| view.id == id) {
        return usable;
    }
    notes.push(note);
    Ok(Some(found))
}

/// Whether `peer` has the revisions of cluster `id` up to `stored_end`, where the backups end. A report of intact data
/// doesn't prove that: the peer may itself count on catching up from a third member, whose volume has been lost since.
fn has_all_of(peer: &PeerVolume, id: &str, stored_end: Option<i64>) -> bool {
    match &peer.contents {
        // An etcd answers only once it has been part of a quorum.
        VolumeContents::Running(cluster) => cluster == id,
        VolumeContents::Intact(cluster) => {
            cluster == id && stored_end.is_some_and(|end| peer.reachable_revision >= end)
        }
        _ => false,
    }
}

/// The cluster of the newest backups, if these have revisions that the data can't reach by applying its log.
fn cluster_ahead<'a>(facts: &Facts, timelines: &'a StoredTimelines) -> Option<&'a str> {
    let (cluster, end) = timelines.newest.as_ref()?;
    (*end > facts.volume.data.reachable_revision()?).then_some(cluster.as_str())
}

/// Checks whether the store has a cluster that came after the data's cluster `id`. Returns `None` if it hasn't,
/// `Outdated` if the backups may be restored over the data, and `PossiblyReplaced` if a person has to choose.
fn later_cluster(facts: &Facts, timelines: &StoredTimelines, id: &str) -> Option<InheritedData> {
    let (volume, clusters) = (&facts.volume, &timelines.clusters);
    let stored = clusters.iter().find(|timeline| timeline.id == id);
    // Releases up to 0.2.0 wrote no lineage, and retention may have deleted the snapshots of `id`. Then the revision is
    // the only evidence left: a restore raises it, so a cluster with higher revisions may be the successor.
    let is_ahead = |other: &Timeline| {
        volume.lineage.cluster() == Some(id)
            && !volume.lineage.replaces(&other.id)
            && cluster_ahead(facts, timelines) == Some(other.id.as_str())
    };
    let is_of_same_etcd = |other: &Timeline| {
        volume
            .earlier_etcd
            .as_ref()
            .is_some_and(|uid| other.was_run_by(uid))
    };
    let is_replaced = clusters.iter().any(|other| match stored {
        Some(stored) => other.replaces(stored),
        None => other.lineage.replaces(id) || (is_ahead(other) && is_of_same_etcd(other)),
    });
    // The data is given up only if an earlier Etcd has left it, or if the volume's own record names a successor.
    // Otherwise somebody has deleted the records, which is how people choose the data on a volume.
    if is_replaced && (volume.earlier_etcd.is_some() || volume.lineage.replaces(id)) {
        return Some(InheritedData::Outdated);
    }
    let is_doubtful = match stored {
        Some(stored) => {
            !stored.is_current_among(clusters) || clusters.iter().any(|other| stored.is_outlived_by(other))
        }
        None => clusters
            .iter()
            .any(|other| is_ahead(other) && other.etcd.as_ref() == Some(&facts.member.etcd)),
    };
    (is_replaced || is_doubtful).then_some(InheritedData::PossiblyReplaced)
}

/// Whether another cluster than `id` may be the right one, so that the member has to wait. The other cluster may be on
/// a volume that hasn't been reported, or on one with higher revisions, or be the cluster that the spec wants to join.
pub(super) fn may_be_replaced(facts: &Facts, id: &str, notes: &mut Vec<String>) -> NeedsInput<bool> {
    let members = facts.members()?;
    // Once a member of this Etcd has recorded the cluster, the choice is made, and the other members follow it.
    let is_first_to_start = facts.volume.earlier_etcd.is_some() && !members.records.clusters().contains(id);
    if is_first_to_start && members.volumes.iter().any(PeerVolume::is_unknown) {
        notes.push(format!(
            "the volume comes from an earlier Etcd, so all members have to report what is on their volumes: \
             {}. Start the missing members (if a member's volume is lost, delete its PersistentVolumeClaim); \
             or, to continue without those members, delete identity.json on the volume",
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
        notes.push(format!(
            "member {member} has data of another cluster with higher revisions, and that cluster may have \
             replaced this one: delete the PersistentVolumeClaims with the unwanted data"
        ));
        return Ok(true);
    }
    if !facts.member.intent.joins_existing {
        return Ok(false);
    }
    let to_join = accept_foreign(facts.foreign(true)?, &BTreeSet::new(), notes);
    let is_other = to_join.iter().any(|view| view.id != id);
    if is_other {
        let note = "the data doesn't belong to the cluster that this Etcd is to join, so the wait doesn't \
             end by itself. To discard the data, delete this Etcd's PersistentVolumeClaims and pods. To keep it, \
             remove spec.etcd.bootstrapWithExistingCluster";
        notes.push(note.to_owned());
    }
    Ok(is_other)
}

/// Whether this member should leave the first election to the others: the members that have, or may have, entries
/// beyond its log are a majority. With this member's vote, a leader could be elected that lacks what another member has
/// applied. Without it, the leader of three members needs the vote of the member with the newest data.
pub(super) fn yields_election(data_dir: &DataDir, peers: &[PeerVolume]) -> bool {
    let may_be_ahead = |peer: &&PeerVolume| peer.is_unknown() || peer.applied_index > data_dir.last_log_index;
    let members = peers.len() + 1;
    data_dir.voters == Some(members) && peers.iter().filter(may_be_ahead).count() >= majority(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This member's log ends at 20. `others` has the applied index of each other member, or `?` if it doesn't answer.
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
