//! Decides which snapshot is stored when, while this steward is the backup owner. One loop collects the events of
//! etcd's watch into deltas, and starts uploads when they are due or requested. Full snapshots and deltas are uploaded
//! independently, so that a slow full snapshot doesn't leave new writes without a backup.
//!
//! # Invariants
//!
//! - Deltas are stored one at a time, in the order of their revisions. If an upload is given up, the snapshotter ends,
//!   and the next one watches from where the store ends. Skipping the delta would leave a gap.
//! - After a gap, no later delta is stored until a full snapshot covers the missing revisions, because no restore could
//!   apply it.
//! - A request for a delta succeeds only when the store has every write from before the request.
//! - Memory is bounded by backpressure: when the buffers are full, the watch isn't read.
//!
//! # Example
//!
//! The deltas end at revision 100, and the store is down for so long that etcd compacts revision 120 before the watch
//! has read it. The cluster is at revision 130, so `gap` becomes 130, and a new watch begins at 131. Its events are
//! collected, but wait. A full snapshot at revision 135 closes the gap. The delta 131-140 is then stored whole, and a
//! restore skips the revisions up to 135.
//!
//! See docs/design/0014-independent-uploads.md.

mod backlog;
mod clock;
mod collector;
mod indexer;
mod jobs;
mod next_delta;
mod offline;
mod own_chain;
mod restores;
mod schedule;

mod status;

use std::{convert::Infallible, sync::Arc, time::Duration};

use etcd_client::WatchResponse;
use jiff::Timestamp;
use snapstore::{SnapshotKind, SnapshotName, StoredSnapshot, ending::WRITE_DELAY};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval},
};
use tracing::{debug, info, warn};

use super::member::Report;

pub use self::offline::{OfflineSnapshots, StoppedEtcd};
use self::{
    backlog::Backlog,
    collector::Collector,
    indexer::Indexer,
    jobs::{DeltaJobs, Finished, FullJobs, Jobs},
    own_chain::OwnChain,
    schedule::{Due, Schedule},
    status::SnapshotStatus,
};
use super::{
    context::BackupContext,
    fence::Fence,
    final_request, secrets,
    settings::BackupSettings,
    upload::{Pace, UploadResult, store_delta, take_full},
};
use crate::{
    continuous::handle::{BackupError, Finality, SnapshotRequest},
    etcd::EtcdError,
};

/// A watch that is behind the cluster's revision, and delivers nothing for this time, counts as stuck. The backup owner
/// then starts again.
const WATCH_TIMEOUT: Duration = Duration::from_mins(1);
/// A delta of so many compressed bytes is stored before it is due.
const MAX_DELTA_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct Snapshotter {
    context: BackupContext,
    fence: Fence,
    collector: Collector,
    backlog: Backlog,
    indexer: Indexer,
    jobs: Jobs,
    schedule: Schedule,
    status: SnapshotStatus,
    /// `Some(revision)` while the watch has started after `revision`, but the stored chain doesn't reach it. Later
    /// deltas are stored only after a full snapshot of at least that revision.
    gap: Option<i64>,
    /// Whether the newest snapshot is a final one. If so, the next write is stored at once, so that no copy of the
    /// backups mistakes that snapshot for the cluster's last state.
    ends_with_final: bool,
    /// The time since which the watch has been behind the cluster's revision without delivering anything.
    watch_behind_since: Option<Instant>,
    /// [`OwnChain::unattributed_fulls`] at the start.
    unattributed_fulls: Arc<[SnapshotName]>,
}

impl Snapshotter {
    /// Finds out what the store lacks, and watches etcd from there. Fails unless this member leads.
    pub(super) async fn start(context: &BackupContext) -> Result<Self, BackupError> {
        let settings = &context.settings;
        let fence = Fence::new(&context.etcd).await?;
        let now = Timestamp::now();
        let current = fence.check().await?;
        let stored = OwnChain::read(context, current).await?;
        let full = stored.chain.full.as_ref();
        let is_full_due = full.is_none_or(|full| full.name.is_final);
        let ends_with_final = stored.chain.newest().is_some_and(|newest| newest.name.is_final);
        let schedule = Schedule::new(settings, full);
        info!(
            covered = stored.last_revision,
            current,
            full_due = is_full_due,
            next_full = schedule.next_full().map(tracing::field::display),
            store = context.store.location(),
            "this steward is the backup owner"
        );
        if full.is_none() {
            // The oldest full snapshot may be gone with the newest. Retention reports it anew.
            context.tell_member(Report::OldestFull(None));
        }
        // Without a chain there is nothing to continue. A restored cluster has a new ID, and needs a chain of its own.
        let gap = (full.is_none() || stored.is_restored).then_some(current);
        let base = gap.unwrap_or(stored.last_revision);
        let since = stored.chain.newest().filter(|_| gap.is_none());
        let since = since.map_or(now, |newest| complete_until(newest, settings));
        let collector = Collector::watch(&context.etcd, base, since, settings.compression).await?;
        let is_delta_due = stored.last_revision != current && settings.delta_period.is_some();
        context.update_state(|state| {
            state.chain = stored.chain;
            state.last_stored_revision = stored.last_revision;
            state.current_revision = current;
            state.owned_since = now;
            state.next_full = schedule.next_full();
            state.awaits_full = gap.is_some();
        });
        let this = Self {
            context: context.clone(),
            fence,
            collector,
            backlog: Backlog::new(&settings.temp),
            indexer: Indexer::default(),
            jobs: Jobs {
                fulls: FullJobs::new(is_full_due),
                deltas: DeltaJobs::new(stored.last_revision),
            },
            schedule,
            status: SnapshotStatus::new(context),
            gap,
            ends_with_final,
            watch_behind_since: None,
            unattributed_fulls: stored.unattributed_fulls,
        };
        // A failure from before this start is cleared only by a stored snapshot of its kind, so it is dropped unless
        // one is sure to come. After a gap, the full snapshot may leave nothing for a delta.
        context.update_state(|state| state.failures.retain(is_full_due, is_delta_due && gap.is_none()));
        if !is_full_due && !is_delta_due {
            // No snapshot will be stored soon that could show that backups work.
            context.report_success(SnapshotKind::Full).await;
        }
        Ok(this)
    }

    pub(super) fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Runs until an error after which the backup owner has to start again. `external_snapshots` are full snapshots
    /// of this cluster that something else has stored.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<SnapshotRequest>,
        mut external_snapshots: mpsc::Receiver<StoredSnapshot>,
    ) -> Result<Infallible, BackupError> {
        let mut secret_checks = interval(secrets::CHECK_INTERVAL);
        secret_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut room = self.context.room.made();
        loop {
            self.start_full();
            self.start_delta().await?;
            tokio::select! {
                events = self.collector.next(), if self.has_room() => self.collect_batch(events).await?,
                finished = self.jobs.finished() => self.finish(finished).await?,
                request = requests.recv() => self.accept(request.ok_or(BackupError::NotLeader)?).await?,
                due = self.schedule.next_due() => self.handle_due(due).await?,
                Some(full) = external_snapshots.recv() => self.continue_from(&full),
                _ = room.changed() => self.jobs.fulls.end_backoff(),
                _ = secret_checks.tick() => self.check_keys(),
            }
        }
    }

    /// Makes a full snapshot due if the mounted keys don't open the newest chain, but would open a new one.
    fn check_keys(&mut self) {
        if !self.jobs.fulls.is_running() && self.status.needs_new_chain() {
            self.jobs.fulls.set_due();
        }
    }

    /// Whether more events can be collected. Until then they stay in etcd.
    fn has_room(&self) -> bool {
        self.collector.delta.len() < self.context.settings.memory_limit
            && self.collector.delta.compressed_len() < MAX_DELTA_BYTES
    }

    /// Collects `first`, and the responses that have already arrived after it. A turn of the main loop for each
    /// response would cost more than handling its events, and their leases are looked up together.
    async fn collect_batch(&mut self, first: Result<WatchResponse, BackupError>) -> Result<(), BackupError> {
        self.watch_behind_since = None;
        let before = self.collector.delta.last();
        let room = self
            .context
            .settings
            .memory_limit
            .saturating_sub(self.collector.delta.len());
        let (responses, end) = self.collector.batch(first, room);
        for response in &responses {
            if restores::log_markers(response) {
                self.schedule.delta_within(restores::FLUSH_DELAY);
            }
        }
        self.collector.delta.format = self.context.delta_format();
        let collected = self.collector.add(responses).await.and(end);
        if self.collector.delta.last() > before && final_request::note_write(&self.context) {
            self.schedule.delta_within(WRITE_DELAY);
        }
        match collected {
            Err(BackupError::Compacted(revision)) => self.watch_after_compaction(revision).await,
            collected => collected,
        }
    }

    /// Starts a new watch after etcd has compacted revisions that the old one hadn't read. The events that were already
    /// collected are still stored.
    ///
    /// If the newest full snapshot covers the lost revisions, the watch continues after it. Otherwise there is a gap,
    /// and the watch continues after the cluster's current revision.
    async fn watch_after_compaction(&mut self, compacted: i64) -> Result<(), BackupError> {
        if let Some(delta) = self.collector.finish_delta()? {
            self.backlog.push(delta, self.gap).await;
        }
        let newest = self.context.state().chain.full;
        let full = newest.as_ref().map_or(0, |full| full.name.last_revision);
        let mut since = Timestamp::now();
        let base = if full > self.collector.delta.last() && full + 1 >= compacted {
            info!(
                compacted,
                full,
                "etcd has compacted revisions that no delta contains; the newest full snapshot includes \
                 their changes, so the deltas continue from that snapshot"
            );
            self.set_gap(None);
            self.jobs.deltas.succeeded(full, None);
            since = newest.map_or(since, |full| complete_until(&full, &self.context.settings));
            full
        } else {
            warn!(
                compacted,
                "etcd has compacted revisions that no snapshot contains, taking a full snapshot"
            );
            let current = self.fence.check().await?;
            self.set_gap(Some(current));
            current
        };
        let compression = self.context.settings.compression;
        self.collector = Collector::watch(&self.context.etcd, base, since, compression).await?;
        Ok(())
    }

    fn set_gap(&mut self, gap: Option<i64>) {
        self.gap = gap;
        self.context
            .update_state(|state| state.awaits_full = gap.is_some());
    }

    /// Starts a full snapshot if one is due, requested, or needed to close a gap.
    fn start_full(&mut self) {
        if let Some(marks) = self.jobs.fulls.next(self.gap.is_some()) {
            let (context, fence) = (self.context.clone(), self.fence.clone());
            let read_back = self.jobs.fulls.read_back();
            let pace = Pace {
                current_delta: self.jobs.deltas.current(),
                patience: self.jobs.fulls.patience(),
            };
            let upload = take_full(context, fence, marks, read_back, pace);
            self.jobs.fulls.start(upload);
        }
    }

    /// Completes the delta that is being collected if it is due, requested or large, and starts to store the
    /// next one.
    async fn start_delta(&mut self) -> Result<(), BackupError> {
        let is_needed = self.ends_with_final
            || self
                .jobs
                .deltas
                .needs(self.collector.delta.base(), self.collector.delta.last());
        let is_idle = !self.jobs.deltas.is_running() && self.backlog.is_idle();
        let is_large = !self.has_room();
        // A delta that is merely due stays open until it can be uploaded, so a slow store gets fewer, larger deltas.
        if (is_large && self.backlog.has_room()) || (is_idle && self.gap.is_none() && is_needed) {
            self.jobs.deltas.set_due(false);
            if let Some(delta) = self.collector.finish_delta()? {
                self.backlog.push(delta, self.gap).await;
            }
        }
        if !self.jobs.deltas.is_running()
            && let Some(delta) = self.backlog.pop()
        {
            let (context, fence) = (self.context.clone(), self.fence.clone());
            let upload = store_delta(context, fence, delta, Arc::clone(&self.unattributed_fulls));
            self.jobs.deltas.start(upload);
        }
        Ok(())
    }

    /// Queues a request for a snapshot. Fails only if this member has lost the leadership.
    async fn accept(&mut self, request: SnapshotRequest) -> Result<(), BackupError> {
        if request.marks.finality == Finality::Preferred {
            final_request::record(&self.context);
        }
        // A request for a delta gets a full snapshot too if the keys don't open the chain that it would continue.
        if request.kind == SnapshotKind::Full || self.status.needs_new_chain() {
            self.jobs.fulls.request(request);
            return Ok(());
        }
        self.context.delta_requested.notify_waiters();
        // The fence's read is linearizable, so its revision includes every write from before the request.
        match self.fence.check().await {
            Ok(revision) => self.jobs.deltas.request(revision, request.done),
            Err(BackupError::NotLeader) => return Err(BackupError::NotLeader),
            Err(error) => drop(request.done.send(Err(error))),
        }
        Ok(())
    }

    async fn handle_due(&mut self, due: Due) -> Result<(), BackupError> {
        let next = self.schedule.next_full();
        self.context.update_state(|state| state.next_full = next);
        match due {
            Due::Full => {
                self.jobs.fulls.set_scheduled();
                Ok(())
            }
            Due::Check => {
                if self.context.settings.delta_period.is_some() {
                    self.jobs.deltas.set_due(true);
                }
                self.check_revision().await
            }
            Due::Delta => {
                self.jobs.deltas.set_due(true);
                Ok(())
            }
        }
    }

    async fn finish(&mut self, finished: Finished) -> Result<(), BackupError> {
        match finished {
            Finished::Full(result, took) => self.finish_full(result, took).await,
            Finished::Delta(result, took) => self.finish_delta(result, took).await,
            // The loop starts the next try.
            Finished::FullRetry => Ok(()),
        }
    }

    async fn finish_full(&mut self, result: UploadResult, took: Duration) -> Result<(), BackupError> {
        self.context
            .metrics
            .snapshot_ended(SnapshotKind::Full, result.is_ok(), took);
        match result {
            Ok(uploaded) => {
                self.status.stored(&uploaded, took).await;
                self.ends_with_final = uploaded.snapshot.name.is_final;
                // With `RequiredAndRecorded`, the request is recorded only after the upload. Writes that were collected
                // before that haven't scheduled their early delta yet.
                let is_written = self.collector.delta.last() > uploaded.snapshot.name.last_revision;
                if self.ends_with_final && is_written && final_request::note_write(&self.context) {
                    self.schedule.delta_within(WRITE_DELAY);
                }
                self.jobs.fulls.succeeded(&uploaded.snapshot);
                self.indexer.close(&self.context);
                self.close_gap(uploaded.snapshot.name.last_revision);
                self.check_revision().await
            }
            Err(BackupError::NotLeader) => Err(BackupError::NotLeader),
            // A final snapshot was refused because clients still write. Backups work, so only the caller is told.
            Err(error @ BackupError::StillWritten { .. }) => {
                self.jobs.fulls.failed(error);
                Ok(())
            }
            Err(error) => {
                self.context
                    .report_snapshot_failure(SnapshotKind::Full, &error)
                    .await;
                self.jobs.fulls.failed(error);
                Ok(())
            }
        }
    }

    async fn finish_delta(&mut self, result: UploadResult, took: Duration) -> Result<(), BackupError> {
        if !matches!(result, Err(BackupError::Overtaken(_))) {
            self.context
                .metrics
                .snapshot_ended(SnapshotKind::Delta, result.is_ok(), took);
        }
        match result {
            Ok(uploaded) => {
                self.status.stored(&uploaded, took).await;
                let revision = uploaded.snapshot.name.last_revision;
                // A late delta of the previous chain leaves the final snapshot as the newest one.
                self.ends_with_final &= self.context.state().chain.deltas.is_empty();
                self.jobs.deltas.succeeded(revision, Some(&uploaded.snapshot));
                if let Some(keys) = uploaded.keys {
                    self.indexer.add(&self.context, &uploaded.snapshot, keys);
                }
                self.check_revision().await
            }
            Err(error @ (BackupError::NotLeader | BackupError::Overtaken(_))) => Err(error),
            Err(error) => {
                self.context
                    .report_snapshot_failure(SnapshotKind::Delta, &error)
                    .await;
                // The snapshotter must end, because the next delta would leave a gap. If a waiter has taken the error,
                // `NotLeader` stands in for it, which the owner doesn't report again.
                let unclaimed = self.jobs.deltas.failed(error);
                Err(unclaimed.unwrap_or(BackupError::NotLeader))
            }
        }
    }

    /// Releases the deltas that have waited for a full snapshot, after one at revision `full` was stored.
    ///
    /// Deltas from before a gap are still stored, even if the full snapshot covers them: they complete the previous
    /// chain, which is needed until the new snapshot is verified.
    fn close_gap(&mut self, full: i64) {
        self.backlog.full_stored(full);
        if self.gap.is_some_and(|base| base <= full) {
            self.set_gap(None);
            self.collector.delta.drop_covered(full);
            self.jobs.deltas.succeeded(full, None);
        }
    }

    /// Makes a newer full snapshot that something else has stored the start of the chain. The snapshot is ignored while
    /// the owner takes or needs one of its own, which will be newer still.
    fn continue_from(&mut self, full: &StoredSnapshot) {
        let newest = self.context.state().chain.full;
        let is_newer = newest.is_some_and(|newest| newest.name < full.name);
        if is_newer && !self.jobs.fulls.is_running() && self.gap.is_none() {
            self.status.found(full);
        }
    }

    /// Reads the cluster's revision, for the status, and to see whether the watch still works.
    async fn check_revision(&mut self) -> Result<(), BackupError> {
        let current = match self.fence.check().await {
            Ok(current) => current,
            // The disk may be slow, or the quorum lost for a moment, and this member still leads. If etcd is
            // gone, the watch ends.
            Err(BackupError::Etcd(error @ EtcdError::Timeout { .. })) => {
                debug!(%error, "the cluster's revision can't be read at the moment");
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let behind = current - self.collector.delta.last();
        self.context.metrics.set_watch_behind(behind);
        self.status.set_current_revision(current);
        if behind <= 0 || !self.has_room() {
            self.watch_behind_since = None;
            return Ok(());
        }
        let since = self.watch_behind_since.get_or_insert_with(Instant::now);
        if since.elapsed() < WATCH_TIMEOUT {
            return Ok(());
        }
        Err(BackupError::Timeout(WATCH_TIMEOUT))
    }
}

/// A time such that the snapshot has everything that was written before it.
fn complete_until(snapshot: &StoredSnapshot, settings: &BackupSettings) -> Timestamp {
    let taken = snapshot.name.created_on;
    match snapshot.name.kind {
        SnapshotKind::Delta => taken,
        // A full snapshot is named when etcd has finished sending it, up to `timeout` after its content was fixed.
        SnapshotKind::Full => taken.checked_sub(settings.timeout).unwrap_or(Timestamp::MIN),
    }
}
