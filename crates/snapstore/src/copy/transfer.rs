//! One pass of a copy: compares the selected snapshots with those at the target, and uploads what is missing.

use std::sync::Arc;

use etcd_storage::chain::SnapshotKind;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use tracing::{info, warn};

use super::{
    Comparison, CopyEvent, CopyOptions, CopySummary, Observer, SnapshotIndex,
    compare::{Difference, compare},
    order::{self, Run},
    prepare::{self, PreparedSnapshot, prepare},
    restorable,
    selection::{History, Selection, Side},
    wait,
};
use crate::{
    error::{Error, ErrorKind, Result},
    listing::{CopyMark, Listing, OrphanedManifest, StoredSnapshot},
    snapshot_store::SnapshotStore,
    timeline::StoredRecord,
};

/// The most snapshots and bytes that are read into memory together, and then uploaded.
const GROUP_SNAPSHOTS: usize = 64;
const GROUP_BYTES: u64 = 16 << 20;
/// A comparison may read both snapshots.
const CONCURRENT_COMPARISONS: usize = 8;

/// One pass: copies what `options` select of `listing`, which is a subset of the source's listing.
pub(super) async fn copy_listed(
    source: Side<'_>,
    target: &SnapshotStore,
    listing: &Listing,
    options: &CopyOptions,
    observer: Observer,
) -> Result<CopySummary> {
    let selection = Selection::new(Side { listing, ..source }, options);
    let before = target.list().await?;
    if options.for_new_etcd {
        restorable::check(source, target, &before, &selection).await?;
    }
    let last_final = selection.newest_names().filter(|name| name.is_final).max();
    let is_last = |name| !wait::is_superseded(name, &History::newest(source));
    let is_missing = |record: &&StoredRecord| {
        before
            .records
            .iter()
            .all(|present| present.file_name() != record.file_name())
    };
    let mut transfer = Transfer {
        source: source.store,
        target,
        options,
        observer,
        present: SnapshotIndex::new(&before),
        records: source.listing.records.iter().filter(is_missing).collect(),
        orphans: before.orphaned_manifests,
        summary: CopySummary {
            unusable: selection.unusable.clone(),
            last_revision: selection.newest_names().map(|name| name.last_revision).max(),
            etcd_uid: selection
                .newest_names()
                .filter_map(|name| source.manifests.timeline_of(name))
                .max_by_key(|timeline| timeline.until)
                .and_then(|timeline| timeline.etcd_uid.clone()),
            has_final: last_final.is_some_and(is_last),
            ..CopySummary::default()
        },
    };
    if options.for_new_etcd {
        Box::pin(transfer.copy_marked(source, &selection, before.unfinished_copies)).await?;
        // A cluster may have begun to use the target meanwhile.
        restorable::check(source, target, &target.list().await?, &selection).await?;
    } else {
        Box::pin(transfer.copy_restorably(source, &selection, &before.unfinished_copies)).await?;
    }
    Ok(transfer.summary)
}

/// How many of the next snapshots form a group. A snapshot that is verified only during its upload is alone, so that nothing
/// follows a damaged one. So is a full snapshot, without which its deltas are useless.
fn group_len(snapshots: &[&StoredSnapshot]) -> usize {
    let mut bytes = 0;
    let fits = |snapshot: &&&StoredSnapshot| {
        bytes += snapshot.object.size;
        snapshot.name.kind == SnapshotKind::Delta && prepare::is_buffered(snapshot) && bytes <= GROUP_BYTES
    };
    let together = snapshots.iter().take(GROUP_SNAPSHOTS).take_while(fits).count();
    together.max(1).min(snapshots.len())
}

/// Runs so many steps at a time, and returns their results in order, up to the first failure.
async fn until_failure<T>(steps: Vec<BoxFuture<'_, Result<T>>>, concurrency: usize) -> Vec<Result<T>> {
    let (mut running, mut results) = (stream::iter(steps).buffered(concurrency), Vec::new());
    while results.last().is_none_or(Result::is_ok)
        && let Some(result) = running.next().await
    {
        results.push(result);
    }
    results
}

/// Whether the target has a copy of a snapshot.
enum Presence {
    Present,
    /// The target had the snapshot with a wrong manifest.
    Repaired,
    /// The target has no object of that name, or one that is to be replaced.
    Missing,
}

struct Transfer<'a> {
    source: &'a SnapshotStore,
    target: &'a SnapshotStore,
    options: &'a CopyOptions,
    observer: Observer,
    /// The snapshots at the target.
    present: SnapshotIndex,
    /// The records of the source that the target lacks.
    records: Vec<&'a StoredRecord>,
    /// The manifests at the target that have no snapshot.
    orphans: Vec<OrphanedManifest>,
    summary: CopySummary,
}

impl Transfer<'_> {
    /// Copies between the marks that keep readers from the target. `marks` are those of earlier copies that didn't end.
    async fn copy_marked(
        &mut self,
        source: Side<'_>,
        selection: &Selection<'_>,
        mut marks: Vec<CopyMark>,
    ) -> Result<()> {
        let is_source_whole = source.listing.unfinished_copies.is_empty();
        if (self.report_plan(selection) > 0 || !is_source_whole) && marks.is_empty() {
            marks.push(self.target.begin_copy().await?);
        }
        // The record of a current timeline without a usable chain may be the only sign that the others are abandoned.
        let all = source.manifests.timelines(source.listing);
        let current = all.iter().filter(|timeline| timeline.is_current_among(&all));
        let selected = selection
            .chains
            .iter()
            .filter_map(|selected| selected.timeline.as_ref());
        for timeline in current.map(|timeline| &timeline.id).chain(selected) {
            self.copy_records(Some(timeline)).await?;
        }
        let mut has_newest = None;
        for selected in &selection.chains {
            self.copy_chain(&Run::of(selected)).await?;
            has_newest.get_or_insert(self.summary.failed.is_empty());
        }
        // The newest state is complete even if an older chain is damaged.
        if has_newest == Some(true) && is_source_whole {
            self.target.end_copies(&marks).await?;
        }
        Ok(())
    }

    /// Copies to a second store.
    async fn copy_restorably(
        &mut self,
        source: Side<'_>,
        selection: &Selection<'_>,
        marks: &[CopyMark],
    ) -> Result<()> {
        self.report_plan(selection);
        let is_present = |snapshot: &StoredSnapshot| self.present.get(snapshot).is_some();
        for run in order::restorable(selection, source.manifests, &self.options.unverified, is_present) {
            self.copy_chain(&run).await?;
        }
        // Somebody may have begun to fill the store with another kind of copy.
        if self.summary.failed.is_empty() {
            self.target.end_copies(marks).await?;
        }
        Ok(())
    }

    /// Returns the number of snapshots that the target lacks.
    fn report_plan(&self, selection: &Selection<'_>) -> usize {
        let missing: Vec<_> = selection
            .snapshots()
            .filter(|snapshot| self.present.get(snapshot).is_none())
            .collect();
        let bytes = missing.iter().map(|snapshot| snapshot.object.size).sum();
        (self.observer)(CopyEvent::Planned {
            snapshots: missing.len(),
            bytes,
        });
        missing.len()
    }

    /// Copies one chain. Stops at the first snapshot that can't be copied.
    async fn copy_chain(&mut self, Run { timeline, snapshots }: &Run<'_>) -> Result<()> {
        if self.options.comparison == Comparison::ManifestOrSize {
            let deltas = snapshots
                .iter()
                .filter(|snapshot| snapshot.name.kind == SnapshotKind::Delta);
            let pairs = deltas
                .filter_map(|delta| Some((*delta, self.present.get(delta)?)))
                .collect();
            self.options.compared.fill(self.source, self.target, pairs).await;
        }
        let only_encrypted = !self.options.for_new_etcd && self.target.encryption().is_on();
        let mut missing = Vec::new();
        let comparisons = snapshots.iter().map(|snapshot| self.presence(snapshot).boxed());
        let presences = until_failure(comparisons.collect(), CONCURRENT_COMPARISONS).await;
        for (snapshot, presence) in snapshots.iter().copied().zip(presences) {
            match presence {
                Ok(Presence::Present) => self.summary.present += 1,
                Ok(Presence::Repaired) => {
                    self.summary.snapshots += 1;
                    self.summary.replaced += 1;
                }
                Ok(Presence::Missing) if only_encrypted => match self.source.is_encrypted(snapshot).await {
                    Ok(true) => missing.push(snapshot),
                    // The rest of the chain is useless without this unencrypted snapshot.
                    Ok(false) => break,
                    Err(error) => return self.fail(snapshot, error),
                },
                Ok(Presence::Missing) => missing.push(snapshot),
                Err(error) => return self.fail(snapshot, error),
            }
        }
        if snapshots
            .first()
            .is_some_and(|first| self.present.get(first).is_some())
        {
            self.copy_records(*timeline).await?;
        }
        let mut rest = missing.as_slice();
        while let Some(group) = rest
            .split_off(..group_len(rest))
            .filter(|group| !group.is_empty())
        {
            if let Some((snapshot, error)) = self.copy_group(group).await {
                return self.fail(snapshot, error);
            }
            self.copy_records(*timeline).await?;
        }
        Ok(())
    }

    /// Reads and verifies the snapshots, and uploads those before the first damaged one. Returns the first that has failed.
    async fn copy_group<'s>(&mut self, group: &[&'s StoredSnapshot]) -> Option<(&'s StoredSnapshot, Error)> {
        let reads: Vec<_> = group
            .iter()
            .map(|snapshot| prepare(self.source, snapshot))
            .collect();
        let (mut ready, mut failure) = (Vec::new(), None);
        for (snapshot, prepared) in group.iter().zip(join_all(reads).await) {
            match prepared {
                Ok(prepared) => ready.push((*snapshot, prepared)),
                Err(error) => {
                    failure = Some((*snapshot, error));
                    break;
                }
            }
        }
        // A second store may be needed at any moment, so it must never have a gap.
        let concurrency = if self.options.for_new_etcd {
            GROUP_SNAPSHOTS
        } else {
            1
        };
        let uploads = ready
            .into_iter()
            .map(|(snapshot, prepared)| self.send(snapshot, prepared).boxed());
        for (snapshot, sent) in group
            .iter()
            .zip(until_failure(uploads.collect(), concurrency).await)
        {
            if let Err(error) = sent {
                return Some((snapshot, error));
            }
            self.summary.snapshots += 1;
            self.summary.replaced += usize::from(self.present.get(snapshot).is_some());
            self.summary.bytes += snapshot.object.size;
        }
        failure
    }

    /// Compares a snapshot with what the target has under its name, and repairs the manifest there.
    async fn presence(&self, snapshot: &StoredSnapshot) -> Result<Presence> {
        let Some(existing) = self.present.get(snapshot) else {
            return self.clear_orphan(snapshot).await.map(|()| Presence::Missing);
        };
        let is_unchanged = snapshot.object.size == existing.object.size
            && (snapshot.manifest.is_none() || existing.manifest.is_some());
        if is_unchanged && self.options.compared.lock().contains(&snapshot.name) {
            return Ok(Presence::Present);
        }
        match compare(
            self.source,
            snapshot,
            self.target,
            existing,
            self.options.comparison,
        )
        .await?
        {
            None => {}
            Some(Difference::MissingManifest) => self.copy_manifest(snapshot, existing).await?,
            Some(difference) => {
                self.check_replaceable(snapshot, difference).await?;
                if difference != Difference::Manifest {
                    return Ok(Presence::Missing);
                }
                self.copy_manifest(snapshot, existing).await?;
                return Ok(Presence::Repaired);
            }
        }
        self.options.compared.lock().insert(snapshot.name.clone());
        Ok(Presence::Present)
    }

    async fn check_replaceable(&self, snapshot: &StoredSnapshot, difference: Difference) -> Result<()> {
        if !self.options.replace {
            return Err(difference.error(snapshot, self.target));
        }
        // The original may be the one that is damaged.
        prepare::prove_intact(self.source, snapshot).await?;
        warn!(name = %snapshot.name, "the target store's copy of a snapshot differs from the source, copying the snapshot again");
        Ok(())
    }

    /// Deletes a manifest that the target has without its snapshot, if it differs from the original's. The new copy
    /// would fail its check against that manifest.
    async fn clear_orphan(&self, snapshot: &StoredSnapshot) -> Result<()> {
        let name = snapshot.name.clone().with_final(false);
        let Some(orphan) = self.orphans.iter().find(|orphan| orphan.snapshot == name) else {
            return Ok(());
        };
        let described = StoredSnapshot {
            manifest: Some(orphan.object.clone()),
            ..snapshot.clone()
        };
        if self.target.envelope(&described).await? == self.source.envelope(snapshot).await? {
            return Ok(());
        }
        self.check_replaceable(snapshot, Difference::Manifest).await?;
        self.target.delete(&orphan.object).await
    }

    /// Gives `existing` at the target the manifest of its original.
    async fn copy_manifest(&self, snapshot: &StoredSnapshot, existing: &StoredSnapshot) -> Result<()> {
        let envelope = self.source.envelope(snapshot).await?;
        if let Some(wrong) = &existing.manifest {
            self.target.delete(wrong).await?;
        }
        if let Some(envelope) = envelope.filter(|envelope| !envelope.is_empty()) {
            self.target.put_manifest(&snapshot.name, envelope).await?;
        }
        Ok(())
    }

    /// Copies the records of a timeline that the target lacks.
    async fn copy_records(&mut self, timeline: Option<&str>) -> Result<()> {
        while let Some(at) = self
            .records
            .iter()
            .position(|record| Some(record.timeline.as_str()) == timeline)
        {
            self.target.copy_record(self.source, self.records[at]).await?;
            self.records.swap_remove(at);
        }
        Ok(())
    }

    async fn send(&self, snapshot: &StoredSnapshot, mut prepared: PreparedSnapshot) -> Result<()> {
        // A reader of a second store ignores a manifest without its snapshot. A full snapshot without its manifest would
        // look like the beginning of an unknown timeline.
        let is_manifest_first = !self.options.for_new_etcd && snapshot.name.kind == SnapshotKind::Full;
        let envelope = prepared.envelope.take_if(|_| is_manifest_first);
        let body = prepared.into_body(self.source, snapshot).await?;
        if let Some(replaced) = self.present.get(snapshot) {
            for object in replaced.manifest.iter().chain([&replaced.object]) {
                self.target.delete(object).await?;
            }
        }
        // An orphaned manifest that is still there is the same as this one.
        if let Some(envelope) = envelope
            && let Err(error) = self.target.put_manifest(&snapshot.name, envelope).await
            && error.kind() != ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        let observer = Arc::clone(&self.observer);
        let body = body.inspect(move |bytes| observer(CopyEvent::Sent(bytes.len() as u64)));
        let is_final = snapshot.name.is_final && self.options.keep_final;
        let stored = self
            .target
            .put(&snapshot.name.clone().with_final(is_final), body)
            .await;
        let stored = stored.map_err(|error| prepare::upload_error(error, snapshot))?;
        if self.options.comparison == Comparison::ReadBack {
            match compare(self.source, snapshot, self.target, &stored, Comparison::ReadBack).await? {
                // An upload returns no manifest if the target had the same one.
                None | Some(Difference::MissingManifest) => {
                    self.options.compared.lock().insert(snapshot.name.clone())
                }
                Some(difference) => return Err(difference.error(snapshot, self.target)),
            };
        }
        info!(name = %snapshot.name, "copied");
        (self.observer)(CopyEvent::Copied(&snapshot.name));
        Ok(())
    }

    /// Records the failure of one snapshot. Returns errors that concern a whole store.
    fn fail(&mut self, snapshot: &StoredSnapshot, error: Error) -> Result<()> {
        let is_of_object = matches!(
            error.kind(),
            ErrorKind::Corrupt | ErrorKind::SourceFailed | ErrorKind::NotFound | ErrorKind::AlreadyExists
        );
        if !is_of_object && !error.kind().lacks_room() {
            return Err(error);
        }
        warn!(name = %snapshot.name, %error, "failed to copy a snapshot, skipping the delta snapshots that \
             depend on it");
        (self.observer)(CopyEvent::Failed(&snapshot.name, &error));
        self.summary.failed.push((snapshot.name.clone(), error));
        Ok(())
    }
}
