//! Takes the snapshots while this steward is the backup owner. The events of etcd's watch are collected into
//! deltas; full snapshots and deltas are stored when they are due or requested.

mod backlog;
mod collector;
mod jobs;
mod next_delta;
mod offline;
mod own_chain;
mod schedule;
mod status;

use std::{convert::Infallible, sync::Arc, time::Duration};

use etcd_client::WatchResponse;
use futures::FutureExt as _;
use jiff::Timestamp;
use snapstore::{SnapshotKind, SnapshotName, StoredSnapshot, ending::WRITE_DELAY};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval},
};
use tracing::{debug, info, warn};

pub use self::offline::OfflineSnapshots;
use self::{
    backlog::Backlog,
    collector::Collector,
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
    upload::{UploadResult, store_delta, take_full},
};
use crate::{
    backup_handle::{BackupError, Finality, SnapshotRequest},
    etcd::EtcdError,
};

/// A watch that is behind the cluster's revision and brings nothing for this time is opened again.
const WATCH_TIMEOUT: Duration = Duration::from_mins(1);
/// A delta of so many compressed bytes is stored before it is due.
const MAX_DELTA_BYTES: u64 = 16 << 20;
/// After so many responses of the watch, requests and timers get their turn.
const MAX_BATCH: usize = 128;

#[derive(Debug)]
pub(super) struct Snapshotter {
    context: BackupContext,
    fence: Fence,
    collector: Collector,
    backlog: Backlog,
    jobs: Jobs,
    schedule: Schedule,
    status: SnapshotStatus,
    /// Set while no snapshot has the revisions before this one, after which events are collected. Later
    /// deltas are stored only after a full snapshot of at least this revision.
    gap: Option<i64>,
    /// Whether the backups end with a final snapshot. The next write is stored at once then, so that no copy takes that
    /// snapshot for the cluster's last state.
    ends_with_final: bool,
    /// Since when the watch is behind the cluster's revision and has brought nothing.
    watch_behind_since: Option<Instant>,
    /// [`OwnChain::unnamed_fulls`] at the start.
    unnamed_fulls: Arc<[SnapshotName]>,
}

impl Snapshotter {
    /// Finds out what the store lacks, and watches etcd from there. Fails unless this member leads.
    pub(super) async fn start(context: &BackupContext) -> Result<Self, BackupError> {
        let settings = &context.settings;
        let fence = Fence::new(&context.connector).await?;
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
        let gap = (full.is_none() || stored.is_restored).then_some(current);
        let base = gap.unwrap_or(stored.last_revision);
        let since = stored.chain.newest().filter(|_| gap.is_none());
        let since = since.map_or(now, |newest| written_after(newest, settings));
        let collector = Collector::watch(&context.connector, base, since, settings.compression).await?;
        let is_delta_due = stored.last_revision != current && settings.delta_period.is_some();
        context.update_state(|state| {
            state.chain = stored.chain;
            state.last_stored_revision = stored.last_revision;
            state.current_revision = current;
            state.next_full = schedule.next_full();
            state.awaits_full = gap.is_some();
        });
        let this = Self {
            context: context.clone(),
            fence,
            collector,
            backlog: Backlog::new(&settings.temp),
            jobs: Jobs {
                fulls: FullJobs::new(is_full_due),
                deltas: DeltaJobs::new(stored.last_revision),
            },
            schedule,
            status: SnapshotStatus::new(context),
            gap,
            ends_with_final,
            watch_behind_since: None,
            unnamed_fulls: stored.unnamed_fulls,
        };
        // The full snapshot that closes a gap may leave nothing for a delta, whose failure would then stay.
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
        loop {
            self.start_full();
            self.start_delta().await?;
            if !self.has_room() {
                self.collector.pause();
            }
            tokio::select! {
                events = self.collector.next(), if self.has_room() => self.collect_batch(events).await?,
                finished = self.jobs.finished() => self.finish(finished).await?,
                request = requests.recv() => self.accept(request.ok_or(BackupError::NotLeader)?).await?,
                due = self.schedule.next_due() => self.handle_due(due).await?,
                Some(full) = external_snapshots.recv() => self.adopt(&full),
                _ = secret_checks.tick() => self.follow_secrets(),
            }
        }
    }

    /// Has a new chain begun if the Secrets no longer open the newest one.
    fn follow_secrets(&mut self) {
        if !self.jobs.fulls.is_running() && self.status.needs_new_chain() {
            self.jobs.fulls.set_due();
        }
    }

    /// Whether more events can be collected. Until then they stay in etcd.
    fn has_room(&self) -> bool {
        self.collector.delta.len() < self.context.settings.memory_limit
            && self.collector.delta.compressed_len() < MAX_DELTA_BYTES
    }

    /// Also collects the responses that have arrived meanwhile. A turn of the loop for each would cost more than its event.
    async fn collect_batch(&mut self, first: Result<WatchResponse, BackupError>) -> Result<(), BackupError> {
        self.collect(first).await?;
        for _ in 1..MAX_BATCH {
            let arrived = self.has_room().then(|| self.collector.next().now_or_never());
            let Some(events) = arrived.flatten() else { break };
            self.collect(events).await?;
        }
        Ok(())
    }

    async fn collect(&mut self, events: Result<WatchResponse, BackupError>) -> Result<(), BackupError> {
        self.watch_behind_since = None;
        let before = self.collector.delta.last();
        let collected = match events {
            Ok(events) => self.collector.add(events).await,
            Err(error) => Err(error),
        };
        if self.collector.delta.last() > before && final_request::note_write(&self.context) {
            self.schedule.delta_within(WRITE_DELAY);
        }
        match collected {
            Err(BackupError::Compacted(revision)) => self.watch_after_compaction(revision).await,
            collected => collected,
        }
    }

    /// Watches again after etcd has compacted revisions that weren't collected yet. Those that were are still
    /// stored.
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
                full, "etcd has compacted revisions that only the newest full snapshot has"
            );
            self.set_gap(None);
            self.jobs.deltas.succeeded(full, None);
            since = newest.map_or(since, |full| written_after(&full, &self.context.settings));
            full
        } else {
            warn!(
                compacted,
                "etcd has compacted revisions that no snapshot has, taking a full snapshot"
            );
            let current = self.fence.check().await?;
            self.set_gap(Some(current));
            current
        };
        let compression = self.context.settings.compression;
        self.collector = Collector::watch(&self.context.connector, base, since, compression).await?;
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
            let upload = take_full(context, fence, marks, read_back, self.jobs.deltas.current());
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
            let upload = store_delta(context, fence, delta, Arc::clone(&self.unnamed_fulls));
            self.jobs.deltas.start(upload);
        }
        Ok(())
    }

    async fn accept(&mut self, request: SnapshotRequest) -> Result<(), BackupError> {
        if request.marks.finality == Finality::Preferred {
            final_request::record(&self.context);
        }
        // A delta is of no use after snapshots that can't be opened.
        if request.kind == SnapshotKind::Full || self.status.needs_new_chain() {
            self.jobs.fulls.request(request);
            return Ok(());
        }
        // The delta must have everything that was written before the request.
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
                // A request that is recorded only now has missed the writes since its snapshot.
                let is_written = self.collector.delta.last() > uploaded.snapshot.name.last_revision;
                if self.ends_with_final && is_written && final_request::note_write(&self.context) {
                    self.schedule.delta_within(WRITE_DELAY);
                }
                self.jobs.fulls.succeeded(&uploaded.snapshot);
                self.close_gap(uploaded.snapshot.name.last_revision);
                self.check_revision().await
            }
            Err(BackupError::NotLeader) => Err(BackupError::NotLeader),
            // Only the request has failed: the backups work.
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
        self.context
            .metrics
            .snapshot_ended(SnapshotKind::Delta, result.is_ok(), took);
        match result {
            Ok(uploaded) => {
                self.status.stored(&uploaded, took).await;
                let revision = uploaded.snapshot.name.last_revision;
                self.ends_with_final &= self.context.state().chain.deltas.is_empty();
                self.jobs.deltas.succeeded(revision, Some(&uploaded.snapshot));
                self.check_revision().await
            }
            Err(BackupError::NotLeader) => Err(BackupError::NotLeader),
            Err(error) => {
                self.context
                    .report_snapshot_failure(SnapshotKind::Delta, &error)
                    .await;
                let unclaimed = self.jobs.deltas.failed(error);
                Err(unclaimed.unwrap_or(BackupError::NotLeader))
            }
        }
    }

    /// After a full snapshot was stored, deltas can continue it. Deltas with earlier revisions are stored as
    /// well, for the chain before: the full snapshot isn't verified yet, and a restore skips revisions that
    /// it has.
    fn close_gap(&mut self, full: i64) {
        self.backlog.full_stored(full);
        if self.gap.is_some_and(|base| base <= full) {
            self.set_gap(None);
            self.collector.delta.drop_covered(full);
            self.jobs.deltas.succeeded(full, None);
        }
    }

    /// Continues a newer full snapshot of this cluster that something else has stored. If a full snapshot is
    /// being stored, that will be newer still.
    fn adopt(&mut self, full: &StoredSnapshot) {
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

/// A time before which nothing was written that the snapshot doesn't have.
fn written_after(snapshot: &StoredSnapshot, settings: &BackupSettings) -> Timestamp {
    let taken = snapshot.name.created_on;
    match snapshot.name.kind {
        SnapshotKind::Delta => taken,
        // It gets its name when etcd has sent it.
        SnapshotKind::Full => taken.checked_sub(settings.timeout).unwrap_or(Timestamp::MIN),
    }
}
