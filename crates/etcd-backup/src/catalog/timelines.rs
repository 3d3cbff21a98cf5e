//! Restricts a catalog to the snapshots of the timeline that [`timeline::choose`] has chosen.
//!
//! # Invariants
//!
//! - A manifest that is rejected as damaged or forged may stop a restore, but must not send it back to an earlier
//!   timeline. That would silently bring back data that a restore or a rewind has abandoned.
//! - A snapshot that names no timeline, like those of etcd-backup-restore, is used only if its time and revision fit.
//!
//! # Example
//!
//! An Etcd ran cluster `a` until a rewind at 12:00 made cluster `b`. The newest state comes from `b`, and the state at
//! 11:00 from `a`. If the manifest of the only full snapshot of `b` is lost, the manifests of its deltas still name
//! `b`. So `b` is still chosen, the full snapshot is marked as unusable, and the restore stops instead of using `a`.

use std::collections::BTreeSet;

use snapstore::{
    SnapshotKind, SnapshotName,
    timeline::{self, Choice, Timeline, Undecided, Wanted},
};

use super::{Catalog, Entry, RestorePoint, UnreadManifests};
use crate::snapshot::ReadManifest;

/// Whether a chain may use a snapshot, given the chosen timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Eligibility {
    Candidate,
    OfOtherTimeline,
    /// The snapshot can't be used, for this reason. But it may be of the chosen timeline, so it counts as damage instead
    /// of being ignored.
    Unusable(String),
}

impl Catalog {
    /// Chooses the timeline that has `point`, or the one that `pinned_full` belongs to, and marks the snapshots of all
    /// others. Once it has succeeded, further calls do nothing.
    pub(crate) fn select(
        &mut self,
        point: &RestorePoint,
        wanted: Wanted<'_>,
        pinned_full: Option<&str>,
    ) -> Result<(), UnreadManifests> {
        if self.selection.is_some() {
            return Ok(());
        }
        self.pinned_full = pinned_full.map(str::to_owned);
        let named = match point {
            RestorePoint::Snapshot(name) => pinned_full.or(Some(name)),
            _ => pinned_full,
        };
        let named = named.map(|name| self.entries.iter().position(|entry| entry.name == name));
        let judged = self.entries_to_judge(named.flatten())?;
        let timelines = self.timelines();
        let choice = match named.map(|index| self.entries[index?].timeline()) {
            None => timeline::choose(&timelines, wanted, &point.in_store()),
            // Naming a snapshot also picks its timeline.
            Some(None) => Ok(None),
            Some(id) => timeline::choose(&timelines, Wanted { id, ..wanted }, &point.in_store()),
        };
        if let Ok(Some(choice)) = choice {
            let newest_full = self
                .entries
                .iter()
                .filter(|entry| entry.is_full_of(choice.timeline));
            let newest_full = newest_full.map(|entry| entry.link.created_on).max();
            for index in judged {
                let entry = &mut self.entries[index];
                match entry.eligibility(choice, newest_full, &timelines) {
                    Eligibility::Candidate => {}
                    Eligibility::OfOtherTimeline => entry.is_other_cluster = true,
                    Eligibility::Unusable(reason) => {
                        entry.unusable.get_or_insert(reason);
                    }
                }
            }
        }
        self.selection = Some(choice.map(drop));
        Ok(())
    }

    /// Why [`Self::select`] couldn't choose. No plan may be made then.
    pub(crate) fn undecided(&self) -> Option<&Undecided> {
        self.selection.as_ref()?.as_ref().err()
    }

    /// The timelines that the records name, and the manifests as far as they were read.
    ///
    /// Rejected manifests count only for a timeline that has no accepted ones. Its signing key may just be missing, and
    /// then the restore has to fail instead of choosing an earlier timeline.
    pub(crate) fn timelines(&self) -> Vec<Timeline> {
        let snapshots = self.entries.iter().filter_map(|entry| {
            let metadata = entry.manifest.as_ref()?.claimed()?;
            Some((
                Timeline::of_snapshot(&entry.stored.name, metadata)?,
                !entry.is_rejected(),
            ))
        });
        Timeline::gather(&self.records, snapshots)
    }

    /// The snapshots whose manifests the choice depends on, once these are read.
    ///
    /// There may be thousands of deltas. They are left out if the full snapshots, the records and the last snapshot agree
    /// on one timeline. A foreign delta among them is still detected when a chain includes it.
    fn entries_to_judge(&self, named: Option<usize>) -> Result<Vec<usize>, UnreadManifests> {
        let all = 0..self.entries.len();
        let is_full = |index: &usize| self.entries[*index].link.kind == SnapshotKind::Full;
        let fulls: Vec<_> = all.clone().filter(is_full).collect();
        let with_manifest = all.clone().filter(|index| self.stored(*index).manifest.is_some());
        let last = with_manifest.max_by_key(|index| self.entries[*index].link.created_on);
        let first: BTreeSet<_> = fulls.iter().copied().chain(last).chain(named).collect();
        self.require_read(first)?;
        let timelines = self.timelines();
        let is_attributed = |index: &usize| self.entries[*index].timeline().is_some();
        if timelines.is_empty() || (timelines.len() == 1 && fulls.iter().all(is_attributed)) {
            return Ok(fulls);
        }
        self.require_read(all.clone())?;
        Ok(all.collect())
    }
}

impl Entry {
    /// The timeline that the manifest claims, whether or not the manifest is accepted.
    fn timeline(&self) -> Option<&str> {
        self.manifest.as_ref()?.claimed()?.cluster_id.as_deref()
    }

    /// Whether there is a manifest, and it fails its check.
    fn is_rejected(&self) -> bool {
        self.stored.manifest.is_some() && matches!(self.manifest, Some(ReadManifest::Rejected { .. }))
    }

    fn is_full_of(&self, timeline: &Timeline) -> bool {
        self.link.kind == SnapshotKind::Full && self.timeline() == Some(&timeline.id)
    }

    /// `newest_full` is the time of the chosen timeline's last full snapshot.
    fn eligibility(&self, choice: Choice<'_>, newest_full: Option<i64>, all: &[Timeline]) -> Eligibility {
        let id = &choice.timeline.id;
        match self.timeline() {
            Some(named) if named == id => Eligibility::Candidate,
            None if !choice.is_identified && fits(&self.stored.name, choice.timeline, all) => {
                Eligibility::Candidate
            }
            None if !choice.is_identified => Eligibility::OfOtherTimeline,
            // A delta that names no timeline may be this one's. If a chain needs it, its manifest is checked then.
            None if self.link.kind == SnapshotKind::Delta => Eligibility::Candidate,
            // This may be the newest full snapshot, with a damaged manifest. As a candidate, it is reported when a chain
            // would begin with it.
            None if self.is_rejected() && Some(self.link.created_on) >= newest_full => Eligibility::Candidate,
            // Only deltas name the timeline, so this may be their full snapshot, which has lost its manifest.
            None if newest_full.is_none() => Eligibility::Unusable(format!(
                "the newest delta snapshots were stored by cluster {id}, and no snapshot manifest (metadata \
                 file) confirms that this snapshot belongs to the same cluster"
            )),
            // Any other full snapshot that names no timeline, such as one taken by hand, counts as foreign.
            Some(_) | None => Eligibility::OfOtherTimeline,
        }
    }
}

/// Whether a snapshot that names no timeline may precede or continue the `chosen` one.
fn fits(name: &SnapshotName, chosen: &Timeline, all: &[Timeline]) -> bool {
    // A snapshot from before the timeline began, but with later revisions, has what a restore has abandoned.
    let is_abandoned = name.created_on < chosen.since
        && chosen
            .first_revision
            .is_some_and(|first| name.last_revision > first);
    let is_of_successor =
        |later: &Timeline| later.has_snapshots() && later.replaces(chosen) && name.created_on > later.since;
    !is_abandoned && !all.iter().any(is_of_successor)
}
