//! Uploads snapshots, and decides when one counts as stored. Most failures of the store are retried with a backoff for
//! as long as the fence holds.
//!
//! # Invariants
//!
//! - The fence is checked just before the request that makes the object visible: the only one of a small object, or the
//!   one that follows the last part of a large one. A check at the start wouldn't do, because an upload may take hours.
//! - The store's acknowledgment isn't trusted: the object is read back and compared. The exceptions are large full
//!   snapshots that nobody waits for, and credentials that allow no reading.
//! - Retries are idempotent, and overwrite nothing. An object of the same name counts as stored if it has the same
//!   content. Otherwise the snapshot gets another name.
//!
//! # Example
//!
//! The store receives the delta 141-150, but its response is lost. The retry is refused with `AlreadyExists`. The owner
//! reads the existing object, finds the digest that it has sent, and counts the delta as stored. If the object were
//! truncated, the owner would upload the delta again, with a time in its name that is one second later.

mod last_event;
mod read_back;
mod throttle;

use std::{path::Path, sync::Arc, time::Duration};

use backup_basics::ChainIdentity;
use etcd_storage::{delta::index::ChangedKeys, full::FullSummary};
use jiff::{SignedDuration, Timestamp};
use process_basics::{Backoff, backoff::catch_up_delay};
use snapstore::{
    Body, Digest, ErrorKind, SnapshotKind, SnapshotName, StoredSnapshot, manifest::SnapshotMetadata,
    name::next_time,
};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, instrument, warn};

use super::{
    chain::{full_presence, rivals},
    context::BackupContext,
    delta::Delta,
    fence::Fence,
    final_request, scratch,
};
use crate::{
    continuous::handle::{BackupError, Finality, SnapshotMarks},
    etcd::session::Session,
    full::{self, FullError, SpooledSnapshot},
};

const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_mins(1);
const MAX_READ_BACK_BYTES: u64 = 64 << 20;
/// How often an upload may find its name taken before that is a failure. When all pods end together, a steward may lose
/// the race for a name to each of the others, and etcd recommends at most seven members.
const MAX_LOST_RACES: u32 = 6;

/// Whether an object is read back before it counts as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadBack {
    /// Read back at any size. The caller that has requested a snapshot may stop the cluster as soon as it is stored.
    Always,
    /// Read back up to [`MAX_READ_BACK_BYTES`]. A larger object is read only once, by the verification that follows.
    IfSmall,
}

impl ReadBack {
    fn skips(self, stored: &StoredSnapshot) -> bool {
        self == Self::IfSmall && stored.object.size > MAX_READ_BACK_BYTES
    }
}

/// A snapshot that is to be stored.
pub(super) struct Upload {
    pub(super) name: SnapshotName,
    pub(super) metadata: SnapshotMetadata,
    /// The content, from which the digest is computed. Each try sends a body of its own, which may be throttled.
    pub(super) content: Body,
    pub(super) read_back: ReadBack,
}

pub(super) type UploadResult = Result<Uploaded, BackupError>;

#[derive(Debug)]
pub(super) struct Uploaded {
    pub(super) snapshot: StoredSnapshot,
    pub(super) identity: Option<ChainIdentity>,
    /// Bytes before compression.
    pub(super) size: u64,
    /// The snapshot has everything that was written before this time.
    pub(super) as_of: Timestamp,
    /// The keys that a delta changes, if it is to be indexed.
    pub(super) keys: Option<ChangedKeys>,
}

/// What the upload of a full snapshot gives way to.
#[derive(Debug)]
pub(super) struct Pace {
    /// The number of the delta that is being uploaded, which has priority.
    pub(super) current_delta: watch::Receiver<u64>,
    /// Canceled once a caller or a delta waits for the snapshot. Until then, the pauses between its tries grow with the
    /// outage, so that a store that comes back doesn't get the full snapshots of all clusters at once.
    pub(super) patience: CancellationToken,
}

/// Takes a full snapshot and stores it.
#[instrument(name = "full snapshot", skip_all)]
pub(super) async fn take_full(
    context: BackupContext,
    fence: Fence,
    marks: SnapshotMarks,
    read_back: ReadBack,
    pace: Pace,
) -> UploadResult {
    let as_of = Timestamp::now();
    let settings = &context.settings;
    // The state of authentication is read before the snapshot, so that the manifest never claims a change that the
    // snapshot lacks.
    let auth_state = context.auth_state();
    let spooled = timeout(settings.timeout, fetch(&context))
        .await
        .map_err(|_| BackupError::Timeout(settings.timeout))??;
    let revision = spooled.summary.revision;
    let name = SnapshotName::full(revision, new_full_time(&context), settings.compression);
    let name = name.with_final(marks.is_final());
    let mut metadata = SnapshotMetadata {
        keys: count_keys(&context, &spooled.summary).await,
        auth_state,
        scheduled: Some(marks.is_scheduled),
        fewer_keys_accepted: marks.accepts_fewer_keys,
        database_sha256: Some(spooled.summary.sha256.to_string()),
        last_event: Box::pin(last_event::last_event(&context.etcd, revision)).await,
        ..context.metadata_of_full()
    };
    let is_recorded = marks.finality == Finality::RequiredAndRecorded;
    if is_recorded {
        metadata.final_requested_at = Some(final_request::now());
    }
    let path = spooled.file.path();
    let store = |name| {
        Box::pin(store_full(
            &context,
            fence.clone(),
            name,
            &metadata,
            path,
            read_back,
            &pace,
        ))
    };
    let (snapshot, identity) = match store(name.clone()).await {
        Err(BackupError::StillWritten { .. }) if marks.finality == Finality::Preferred => {
            // Clients still write, so the same data is stored as an ordinary snapshot. It gets a new time, because the
            // first try may have left its manifest.
            let time = next_time(name.created_on);
            store(SnapshotName::full(revision, time, settings.compression)).await?
        }
        stored => stored?,
    };
    if is_recorded {
        final_request::record(&context);
    }
    context.update_state(|state| state.own_full_auth = auth_state.map(|auth| (snapshot.name.clone(), auth)));
    Ok(Uploaded {
        snapshot,
        identity,
        size: spooled.summary.db_size,
        as_of,
        keys: None,
    })
}

/// Fetches a full snapshot from etcd into the scratch space. It takes a [`Session`], because the first snapshot of a
/// cluster races with the start of authentication, which outdates a connection that was just made.
async fn fetch(context: &BackupContext) -> Result<SpooledSnapshot, BackupError> {
    let _reading = ReadingDatabase::new(context);
    let settings = &context.settings;
    let limit = scratch::limit(settings);
    let session = Session::open(&context.etcd).await?;
    let fetching = session.request(|client| async move {
        match full::fetch(client, settings.compression, &settings.temp, limit).await {
            Err(FullError::Etcd(error)) => Err(error),
            fetched => Ok(fetched),
        }
    });
    Ok(fetching.await.map_err(FullError::Etcd)??)
}

/// Stores the full snapshot in the file `path`. A final one is stored only while the cluster stays at its revision.
async fn store_full(
    context: &BackupContext,
    mut fence: Fence,
    name: SnapshotName,
    metadata: &SnapshotMetadata,
    path: &Path,
    read_back: ReadBack,
    pace: &Pace,
) -> Result<(StoredSnapshot, Option<ChainIdentity>), BackupError> {
    if name.is_final {
        fence.end_at(name.last_revision);
        fence.check().await?;
    }
    let full = Upload {
        name,
        metadata: metadata.clone(),
        content: Body::from_file(path).await?,
        read_back,
    };
    let begin = Instant::now();
    let body = || async {
        let delay = catch_up_delay(begin.elapsed());
        pace.patience.run_until_cancelled(sleep(delay)).await;
        Ok(throttle::body(path, pace.current_delta.clone()).await?)
    };
    let uploading = Box::pin(upload(context, &fence, full, body));
    identify(context, uploading).await
}

/// Shows in the state of the backups that etcd is sending a full snapshot, until it is dropped.
struct ReadingDatabase<'a>(&'a BackupContext);

impl<'a> ReadingDatabase<'a> {
    fn new(context: &'a BackupContext) -> Self {
        context.update_state(|state| state.reads_database = true);
        Self(context)
    }
}

impl Drop for ReadingDatabase<'_> {
    fn drop(&mut self) {
        self.0.update_state(|state| state.reads_database = false);
    }
}

/// A time for the name of a new full snapshot, later than that of the newest one. Users and roles change without a new
/// revision, so two different snapshots within one second would otherwise get the same name.
fn new_full_time(context: &BackupContext) -> Timestamp {
    let newest = context.state().chain.full.map(|full| full.name.created_on);
    newest.map_or_else(Timestamp::now, next_time)
}

/// The number of keys in the snapshot. If etcd was compacting its history, the snapshot doesn't show the number, and
/// etcd is asked for it.
async fn count_keys(context: &BackupContext, summary: &FullSummary) -> Option<i64> {
    if summary.keys.is_some() {
        return summary.keys;
    }
    let revision = summary.revision;
    let counted = Session::new(&context.etcd).count_keys(revision).await;
    counted
        .inspect_err(|error| debug!(revision, %error, "the manifest gets no number of keys"))
        .ok()
}

/// Stores a delta. Fails with `SnapshotMissing` if the store has lost the full snapshot that the delta continues.
#[instrument(name = "delta snapshot", skip_all, fields(start = delta.start, last = delta.summary.last_revision))]
pub(super) async fn store_delta(
    context: BackupContext,
    fence: Fence,
    delta: Delta,
    unattributed_fulls: Arc<[SnapshotName]>,
) -> UploadResult {
    if context.member().is_none() {
        Box::pin(rivals::check_none_is_ahead(&context, &fence)).await?;
    }
    let name = delta.name(context.settings.compression);
    let body = || async {
        full_presence::check_newest(&context).await?;
        Ok(delta.content.body())
    };
    let object = Upload {
        name,
        metadata: context.metadata(),
        content: delta.content.body(),
        read_back: ReadBack::Always,
    };
    let begin = Instant::now();
    let uploading = Box::pin(upload(&context, &fence, object, body));
    let (snapshot, identity) = identify(&context, uploading).await?;
    // After a slow upload, the check for the full snapshot is stale, and is repeated.
    if begin.elapsed() >= full_presence::answer_timeout(&context) {
        Box::pin(remove_if_orphaned(
            &context,
            &fence,
            &snapshot,
            &unattributed_fulls,
        ))
        .await?;
    }
    Ok(Uploaded {
        snapshot,
        identity,
        size: delta.summary.len,
        as_of: delta.closed_at,
        keys: delta.keys,
    })
}

/// Fails if the store has lost the full snapshot during the upload of a delta. The delta is then deleted, unless a
/// restore of this cluster can still use it. `unattributed_fulls` are the full snapshots of no known cluster that the
/// owner found at its start.
async fn remove_if_orphaned(
    context: &BackupContext,
    fence: &Fence,
    delta: &StoredSnapshot,
    unattributed_fulls: &[SnapshotName],
) -> Result<(), BackupError> {
    let Err(missing @ BackupError::SnapshotMissing(_)) = full_presence::check_newest(context).await else {
        return Ok(());
    };
    let removed = match full_presence::lists_usable_full(context, unattributed_fulls).await {
        Ok(true) => Ok(()),
        Ok(false) => read_back::delete(context, fence, delta).await,
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = removed {
        warn!(
            key = delta.object.key,
            error, "failed to remove a delta whose full snapshot is missing from the store"
        );
    }
    Err(missing)
}

/// Uploads `object`, and retries until the store has what was sent. Gives up if this member has lost the leadership, if
/// a write has voided a final snapshot, if the store doesn't support the request, or if it has no room for a full snapshot.
///
/// `body` is called before each try. If it fails with an error of the store, that is retried too. Any other error of it
/// ends the upload.
#[instrument(skip_all, fields(name = %object.name))]
pub(super) async fn upload<F, Fut>(
    context: &BackupContext,
    fence: &Fence,
    object: Upload,
    body: F,
) -> Result<StoredSnapshot, BackupError>
where
    F: Fn() -> Fut,
    Fut: Future<Output = Result<Body, BackupError>>,
{
    let mut name = object.name;
    let token = format!("{:032x}", rand::random::<u128>());
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    let mut lost_races = 0;
    let sent = object.content.digest().await;
    let sent = sent.map_err(|source| context.store_error(source))?;
    loop {
        let (mut room, requested) = (context.room.made(), context.delta_requested.notified());
        let (on_cancel, mut canceled) = oneshot::channel();
        let put = match body().await {
            Ok(body) => {
                let body = fenced_body(body, fence, &object.metadata, on_cancel).with_token(&token);
                Box::pin(put(context, fence, &name, body, &sent, object.read_back)).await
            }
            Err(BackupError::Store { source, .. }) => Err(source),
            Err(error) => return Err(error),
        };
        let error = match put {
            Ok(stored) => return Ok(stored),
            Err(error) => error,
        };
        let (fenced, was_canceled) = match canceled.try_recv() {
            Ok(refusal) => (Err(refusal), true),
            Err(_) => (fence.check().await, false),
        };
        // Only a definite refusal of the fence ends the retries. If etcd merely doesn't answer, this member may still
        // lead.
        if let Err(ended @ (BackupError::NotLeader | BackupError::StillWritten { .. })) = fenced {
            return Err(ended);
        }
        if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::AlreadyExists) {
            // An object with other content may remain under this name. The retry avoids the name, and verification
            // checks whether that object has damaged the chain.
            name.created_on = next_name_time(&name);
            context.verified.request_recheck();
        }
        if error.kind() == ErrorKind::AlreadyExists && lost_races < MAX_LOST_RACES {
            lost_races += 1;
            info!(next = %name, "the store already contains an object with the snapshot's name, trying another name");
            // Without a pause, the time in the new name could be in the future.
            sleep(FIRST_RETRY).await;
            continue;
        }
        let is_permanent = matches!(error.kind(), ErrorKind::Unsupported);
        let error = match fenced {
            // The store's error only repeats that of the fence, and would blame the store for it.
            Err(of_etcd) if was_canceled => of_etcd,
            _ => context.store_error(error),
        };
        // The temporary file of a full snapshot may be on the store's disk, where it would keep the deltas out.
        if is_permanent || (name.kind == SnapshotKind::Full && error.lacks_room()) {
            return Err(error);
        }
        context.report_snapshot_failure(name.kind, &error).await;
        tokio::select! {
            () = sleep(backoff.next_wait()) => {}
            _ = room.changed() => backoff.reset(),
            () = requested, if name.kind == SnapshotKind::Delta => {}
        }
    }
}

/// Makes one attempt to store `body`, whose digest is `sent`. The record of its timeline is stored first.
async fn put(
    context: &BackupContext,
    fence: &Fence,
    name: &SnapshotName,
    body: Body,
    sent: &Digest,
    read_back: ReadBack,
) -> Result<StoredSnapshot, snapstore::Error> {
    if let Some(timeline) = context.cluster_id() {
        Box::pin(context.claims.store_record(&context.store, &timeline)).await?;
    }
    match context.store.put(name, body.with_digest(sent.clone())).await {
        Ok(stored) if read_back.skips(&stored) => Ok(stored),
        Ok(stored) => Box::pin(read_back::confirm(context, fence, stored, sent)).await,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Box::pin(read_back::find_existing(&context.store, name, sent, error)).await
        }
        Err(error) => Err(error),
    }
}

/// Attaches `metadata` for the manifest to `body`, and a guard that cancels the upload unless the fence holds after the
/// last byte. `on_cancel` then gets the fence's error.
fn fenced_body(
    body: Body,
    fence: &Fence,
    metadata: &SnapshotMetadata,
    on_cancel: oneshot::Sender<BackupError>,
) -> Body {
    let (fence, metadata) = (fence.clone(), metadata.clone());
    body.with_metadata(move || metadata).with_guard(async move {
        let Err(error) = fence.check().await else {
            return Ok(());
        };
        let canceled = std::io::Error::other(error.to_string());
        let _ = on_cancel.send(error);
        Err(canceled)
    })
}

/// The time for the next name of a snapshot whose name is taken. A delta's time stays as close as possible to when the
/// delta was closed, because a point-in-time recovery chooses deltas by it.
fn next_name_time(name: &SnapshotName) -> Timestamp {
    let created_on = name.created_on;
    match name.kind {
        SnapshotKind::Full => next_time(created_on),
        SnapshotKind::Delta => created_on
            .checked_add(SignedDuration::from_secs(1))
            .unwrap_or(created_on),
    }
}

/// Runs an upload, and also returns the store and the keys that its snapshot needs. If the keys change during the
/// upload, either set may have been used, so the identity lists both.
pub(super) async fn identify<T, E>(
    context: &BackupContext,
    upload: impl Future<Output = Result<T, E>>,
) -> Result<(T, Option<ChainIdentity>), E> {
    let mut identity = context.access().map(|before| before.new_snapshot());
    let stored = upload.await?;
    if let Some((identity, after)) = identity.as_mut().zip(context.access()) {
        identity.extend(&after.new_snapshot());
    }
    Ok((stored, identity))
}

#[cfg(test)]
mod tests {
    use process_basics::clock::whole_seconds;

    use super::*;

    /// Hours may pass until a delta is stored. Its writes are older all the same.
    #[test]
    fn a_delta_keeps_its_time_when_its_name_is_taken() {
        let name = |text: &str| text.parse::<SnapshotName>().unwrap();
        let delta = next_name_time(&name("Incr-00000009-00000014-1700000000.gz"));
        assert_eq!(delta.as_second(), 1_700_000_001);
        let before = whole_seconds(Timestamp::now());
        let full = next_name_time(&name("Full-00000000-00000014-1700000000.gz"));
        assert!(full >= before, "{full}");
    }
}
