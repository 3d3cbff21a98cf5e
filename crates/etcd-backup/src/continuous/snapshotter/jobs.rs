//! The uploads of snapshots, one full snapshot and one delta at a time. They run in tasks of their own and
//! don't wait for each other.

use std::{future::pending, time::Duration};

use process_basics::Backoff;
use snapstore::{SnapshotKind, StoredSnapshot};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument as _, Span};

use crate::continuous::{
    handle::{BackupError, Finality, SnapshotMarks, SnapshotRequest},
    upload::{ReadBack, UploadResult},
};

const FIRST_FULL_RETRY: Duration = Duration::from_secs(1);
const MAX_FULL_RETRY: Duration = Duration::from_mins(10);

/// Gets the result of a requested snapshot.
type Waiter = oneshot::Sender<Result<Option<StoredSnapshot>, BackupError>>;

#[derive(Debug)]
pub(super) struct Jobs {
    pub(super) fulls: FullJobs,
    pub(super) deltas: DeltaJobs,
}

/// A job that has ended, and how long it took.
#[derive(Debug)]
pub(super) enum Finished {
    Full(UploadResult, Duration),
    Delta(UploadResult, Duration),
    /// The wait after a failed full snapshot is over.
    FullRetry,
}

impl Jobs {
    /// Waits for the next job to end. Cancel safe.
    pub(super) async fn finished(&mut self) -> Finished {
        tokio::select! {
            finished = self.fulls.finished() => finished,
            (result, took) = self.deltas.finished() => Finished::Delta(result, took),
        }
    }
}

/// An upload in a task of its own, which is aborted on drop.
#[derive(Debug)]
struct Job {
    start: Instant,
    task: AbortOnDropHandle<UploadResult>,
}

impl Job {
    fn start(upload: impl Future<Output = UploadResult> + Send + 'static) -> Self {
        Self {
            start: Instant::now(),
            task: AbortOnDropHandle::new(tokio::spawn(upload.in_current_span())),
        }
    }
}

/// Waits for the end of a job, and removes it. Cancel safe.
async fn finished(job: &mut Option<Job>) -> (UploadResult, Duration) {
    let Some(running) = job else {
        return pending().await;
    };
    let result = (&mut running.task).await;
    let took = running.start.elapsed();
    *job = None;
    let result = result.unwrap_or_else(|error| Err(std::io::Error::other(error).into()));
    (result, took)
}

/// Fails all waiters. The error can't be cloned, so the first waiter gets it, and the others get `Abandoned`. Returns
/// the error if nobody waits.
fn fail_waiters(waiters: impl IntoIterator<Item = Waiter>, error: BackupError) -> Option<BackupError> {
    let mut error = Some(error);
    for waiter in waiters {
        let cause = error.take();
        let cause = cause.unwrap_or(BackupError::Abandoned(
            "the snapshot failed, and its error was reported to another request that waited for the same snapshot",
        ));
        let _ = waiter.send(Err(cause));
    }
    error
}

/// Why a full snapshot is due without a request. Of two causes, the greater one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The store has no chain that can be continued.
    NoChain,
    Schedule,
}

/// Tracks the running upload of a full snapshot, and the causes and requests for the next one.
#[derive(Debug)]
pub(super) struct FullJobs {
    job: Option<Job>,
    /// Why the running job was due, unless it was only requested.
    job_cause: Option<Cause>,
    /// The callers that wait for the running job.
    waiters: Vec<Waiter>,
    /// The span of the first waiter, until the job starts.
    span: Option<Span>,
    due: Option<Cause>,
    /// The requests for the next snapshot. They can't share the running one, which may lack writes from just before the
    /// request.
    requests: Vec<SnapshotRequest>,
    /// When the next try may begin after a failure. Requests don't wait for it.
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// Canceled once more than the schedule waits for the running job.
    patience: CancellationToken,
}

impl FullJobs {
    pub(super) fn new(is_due: bool) -> Self {
        Self {
            job: None,
            job_cause: None,
            waiters: Vec::new(),
            span: None,
            due: is_due.then_some(Cause::NoChain),
            requests: Vec::new(),
            retry_at: None,
            backoff: Backoff::new(FIRST_FULL_RETRY, MAX_FULL_RETRY),
            patience: CancellationToken::new(),
        }
    }

    /// Makes a full snapshot due outside the schedule.
    pub(super) fn set_due(&mut self) {
        self.due.get_or_insert(Cause::NoChain);
    }

    pub(super) fn set_scheduled(&mut self) {
        self.due = Some(Cause::Schedule);
    }

    pub(super) fn is_running(&self) -> bool {
        self.job.is_some()
    }

    pub(super) fn request(&mut self, request: SnapshotRequest) {
        self.requests.push(request);
    }

    /// Returns the marks of the next snapshot if it has to start now, and makes the requests that it serves its
    /// waiters. `has_gap` says that no delta can be stored before a full snapshot.
    pub(super) fn next(&mut self, has_gap: bool) -> Option<SnapshotMarks> {
        let is_due = (self.due.is_some() || has_gap) && self.retry_at.is_none();
        let starts = self.job.is_none() && (is_due || !self.requests.is_empty());
        if starts {
            self.patience = CancellationToken::new();
        }
        if has_gap || self.due == Some(Cause::NoChain) || !self.requests.is_empty() {
            self.patience.cancel();
        }
        if !starts {
            return None;
        }
        self.job_cause = self.due.take();
        // `Preferred` and `Required` can't share a snapshot: if clients write meanwhile, the first wants an ordinary
        // snapshot, and the second an error. So requests that require finality wait for the next one.
        let is_preferred = self
            .requests
            .iter()
            .any(|request| request.marks.finality == Finality::Preferred);
        let served: Vec<_> = self
            .requests
            .extract_if(.., |request| {
                !(is_preferred && request.marks.finality >= Finality::Required)
            })
            .collect();
        let marks = SnapshotMarks {
            is_scheduled: self.job_cause == Some(Cause::Schedule),
            finality: served
                .iter()
                .map(|request| request.marks.finality)
                .max()
                .unwrap_or_default(),
            accepts_fewer_keys: served.iter().any(|request| request.marks.accepts_fewer_keys),
        };
        self.span = served.first().map(|request| request.span.clone());
        self.waiters = served.into_iter().map(|request| request.done).collect();
        Some(marks)
    }

    /// Whether to read back the snapshot that [`Self::next`] has just announced.
    pub(super) fn read_back(&self) -> ReadBack {
        if self.waiters.is_empty() {
            ReadBack::IfSmall
        } else {
            ReadBack::Always
        }
    }

    /// Whether the snapshot that [`Self::next`] has just announced may take its time: it may until this is canceled.
    pub(super) fn patience(&self) -> CancellationToken {
        self.patience.clone()
    }

    pub(super) fn start(&mut self, upload: impl Future<Output = UploadResult> + Send + 'static) {
        let span = self.span.take().unwrap_or_else(Span::none);
        self.job = Some(Job::start(upload.instrument(span)));
    }

    /// Cancel safe.
    async fn finished(&mut self) -> Finished {
        if self.job.is_some() {
            let (result, took) = finished(&mut self.job).await;
            return Finished::Full(result, took);
        }
        match self.retry_at {
            Some(at) => sleep_until(at).await,
            None => pending().await,
        }
        self.retry_at = None;
        Finished::FullRetry
    }

    pub(super) fn end_backoff(&mut self) {
        self.retry_at = None;
        self.backoff.reset();
    }

    pub(super) fn succeeded(&mut self, snapshot: &StoredSnapshot) {
        self.end_backoff();
        for waiter in self.waiters.drain(..) {
            let _ = waiter.send(Ok(Some(snapshot.clone())));
        }
    }

    /// Fails the waiters, and starts the backoff. A snapshot that was due stays due, but requests aren't retried.
    pub(super) fn failed(&mut self, error: BackupError) {
        self.due = self.due.max(self.job_cause);
        drop(fail_waiters(self.waiters.drain(..), error));
        self.retry_at = Some(Instant::now() + self.backoff.next_wait());
    }
}

/// Tracks the running upload of a delta, and the callers that wait for a revision to be stored.
#[derive(Debug)]
pub(super) struct DeltaJobs {
    job: Option<Job>,
    /// The store has all revisions up to this one.
    stored_until: i64,
    is_due: bool,
    /// The waiting callers, each with the revision that the store has to reach.
    waiters: Vec<(i64, Waiter)>,
    /// Number of the delta that is being stored; 0 if there is none.
    current: watch::Sender<u64>,
    count: u64,
}

impl DeltaJobs {
    /// The store has all revisions up to `stored_until`.
    pub(super) fn new(stored_until: i64) -> Self {
        Self {
            job: None,
            stored_until,
            is_due: false,
            waiters: Vec::new(),
            current: watch::Sender::new(0),
            count: 0,
        }
    }

    /// Number of the delta that is being stored; 0 if there is none.
    pub(super) fn current(&self) -> watch::Receiver<u64> {
        self.current.subscribe()
    }

    pub(super) fn is_running(&self) -> bool {
        self.job.is_some()
    }

    pub(super) fn set_due(&mut self, is_due: bool) {
        self.is_due = is_due;
    }

    /// Whether a delta of the revisions after `after`, up to `last`, has to be stored now.
    pub(super) fn needs(&self, after: i64, last: i64) -> bool {
        let is_requested = |(revision, _): &(i64, Waiter)| (after + 1..=last).contains(revision);
        self.is_due || self.waiters.iter().any(is_requested)
    }

    /// Answers a request when everything up to `revision` is stored.
    pub(super) fn request(&mut self, revision: i64, done: Waiter) {
        self.waiters.push((revision, done));
        self.answer(None);
    }

    pub(super) fn start(&mut self, upload: impl Future<Output = UploadResult> + Send + 'static) {
        self.count += 1;
        self.current.send_replace(self.count);
        self.job = Some(Job::start(upload));
    }

    /// Cancel safe.
    async fn finished(&mut self) -> (UploadResult, Duration) {
        let finished = finished(&mut self.job).await;
        self.current.send_replace(0);
        finished
    }

    /// Records that the store has all revisions up to `revision`, and answers the callers that waited for them.
    /// `snapshot` is the delta that has achieved this, if any.
    pub(super) fn succeeded(&mut self, revision: i64, snapshot: Option<&StoredSnapshot>) {
        self.stored_until = self.stored_until.max(revision);
        self.answer(snapshot);
    }

    /// Fails all waiters, and returns the error if there are none. The snapshotter has to end afterwards, so that the
    /// next one watches again from where the store ends.
    pub(super) fn failed(&mut self, error: BackupError) -> Option<BackupError> {
        fail_waiters(self.waiters.drain(..).map(|(_, waiter)| waiter), error)
    }

    fn answer(&mut self, snapshot: Option<&StoredSnapshot>) {
        let end = self.stored_until;
        let snapshot = snapshot.filter(|snapshot| snapshot.name.kind == SnapshotKind::Delta);
        for (_, waiter) in self.waiters.extract_if(.., |(revision, _)| *revision <= end) {
            let _ = waiter.send(Ok(snapshot.cloned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_has_to_be_final_is_not_shared_with_one_that_may_not_be() {
        let mut jobs = FullJobs::new(false);
        for finality in [
            Finality::Required,
            Finality::RequiredAndRecorded,
            Finality::Preferred,
            Finality::None,
        ] {
            jobs.request(SnapshotRequest {
                kind: SnapshotKind::Full,
                marks: SnapshotMarks {
                    finality,
                    ..SnapshotMarks::default()
                },
                span: Span::none(),
                done: oneshot::channel().0,
            });
        }
        for expected in [(Finality::Preferred, 2), (Finality::RequiredAndRecorded, 2)] {
            let marks = jobs.next(false).unwrap();
            assert_eq!((marks.finality, jobs.waiters.len()), expected);
        }
    }

    #[tokio::test]
    async fn a_scheduled_snapshot_takes_its_time_until_something_waits_for_it() {
        for (has_gap, is_requested) in [(true, false), (false, true)] {
            let mut jobs = FullJobs::new(true);
            assert!(
                jobs.next(false).is_some() && jobs.patience().is_cancelled(),
                "there is no chain"
            );

            jobs.set_scheduled();
            assert!(jobs.next(false).is_some());
            let patience = jobs.patience();
            jobs.start(pending());
            jobs.set_scheduled();
            assert!(jobs.next(false).is_none() && !patience.is_cancelled());
            if is_requested {
                jobs.request(SnapshotRequest {
                    kind: SnapshotKind::Full,
                    marks: SnapshotMarks::default(),
                    span: Span::none(),
                    done: oneshot::channel().0,
                });
            }
            assert!(jobs.next(has_gap).is_none() && patience.is_cancelled());
        }
    }
}
