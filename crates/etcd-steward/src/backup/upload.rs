//! Stores snapshots, and doesn't give up while this member leads.

mod last_event;
mod read_back;
mod throttle;

use std::{path::Path, sync::Arc, time::Duration};

use api::v1alpha1::ChainIdentity;
use etcd_backup::full;
use etcd_storage::full::FullSummary;
use jiff::{SignedDuration, Timestamp};
use service::Backoff;
use snapstore::{
    Body, Digest, ErrorKind, SnapshotKind, SnapshotName, StoredSnapshot, manifest::SnapshotMetadata,
    name::next_time,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, instrument, warn};

use super::{
    chain::full_presence, context::BackupContext, delta::Delta, fence::Fence, final_request, scratch,
};
use crate::backup_handle::{BackupError, Finality, SnapshotMarks};

const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_mins(1);
const MAX_READ_BACK_BYTES: u64 = 64 << 20;

/// Whether an object is read back before it counts as stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadBack {
    /// Whoever requests a snapshot may stop the cluster as soon as it is stored.
    Always,
    /// Up to [`MAX_READ_BACK_BYTES`]. Larger ones are read only once, by the verification that follows.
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
    /// For the digest: what is sent may be throttled.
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
}

/// Takes a full snapshot and stores it. `current_delta`: the number of the delta that is being stored, which
/// goes first.
#[instrument(name = "full snapshot", skip_all)]
pub(super) async fn take_full(
    context: BackupContext,
    fence: Fence,
    marks: SnapshotMarks,
    read_back: ReadBack,
    current_delta: watch::Receiver<u64>,
) -> UploadResult {
    let as_of = Timestamp::now();
    let settings = &context.settings;
    // Read first: the manifest must not promise a change that came during the snapshot.
    let auth_state = context.auth_state();
    let fetched = async {
        let _reading = ReadingDatabase::new(&context);
        let client = context.connector.local().await?;
        Ok::<_, BackupError>(
            full::fetch(
                client,
                settings.compression,
                &settings.temp,
                scratch::limit(settings),
            )
            .await?,
        )
    };
    let spooled = timeout(settings.timeout, fetched)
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
        last_event: Box::pin(last_event::last_event(&context.connector, revision)).await,
        ..context.metadata()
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
            &current_delta,
        ))
    };
    let (snapshot, identity) = match store(name.clone()).await {
        Err(BackupError::StillWritten { .. }) if marks.finality == Finality::Preferred => {
            // The first try may have left its manifest.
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
    })
}

/// Stores the full snapshot in the file `path`. A final one is stored only while the cluster stays at its revision.
async fn store_full(
    context: &BackupContext,
    mut fence: Fence,
    name: SnapshotName,
    metadata: &SnapshotMetadata,
    path: &Path,
    read_back: ReadBack,
    current_delta: &watch::Receiver<u64>,
) -> Result<(StoredSnapshot, Option<ChainIdentity>), BackupError> {
    if name.is_final {
        fence.end_at(name.last_revision);
        fence.check().await?;
    }
    let body = || async { Ok(throttle::body(path, current_delta.clone()).await?) };
    let full = Upload {
        name,
        metadata: metadata.clone(),
        content: Body::from_file(path).await?,
        read_back,
    };
    let uploading = Box::pin(upload(context, &fence, full, body));
    context.settings.mounts.identify(uploading).await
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

/// A time that no full snapshot has in its name yet. Users and roles change without a new revision, and names
/// have whole seconds: without a new time, the snapshot would be taken for the one that is there.
fn new_full_time(context: &BackupContext) -> Timestamp {
    let newest = context.state().chain.full.map(|full| full.name.created_on);
    newest.map_or_else(Timestamp::now, next_time)
}

/// The number of keys in the snapshot. During a compaction the snapshot doesn't show it, and etcd is asked.
async fn count_keys(context: &BackupContext, summary: &FullSummary) -> Option<i64> {
    if summary.keys.is_some() {
        return summary.keys;
    }
    let revision = summary.revision;
    let counted = context.connector.count_keys(revision).await;
    counted
        .inspect_err(|error| debug!(revision, %error, "the manifest gets no number of keys"))
        .ok()
}

#[instrument(name = "delta snapshot", skip_all, fields(start = delta.start, last = delta.summary.last_revision))]
pub(super) async fn store_delta(
    context: BackupContext,
    fence: Fence,
    delta: Delta,
    unnamed_fulls: Arc<[SnapshotName]>,
) -> UploadResult {
    let (start, last) = (delta.start, delta.summary.last_revision);
    let name = SnapshotName::delta(start, last, delta.closed_at, context.settings.compression);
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
    let (snapshot, identity) = context.settings.mounts.identify(uploading).await?;
    if begin.elapsed() >= full_presence::answer_timeout(&context) {
        Box::pin(remove_if_orphaned(&context, &fence, &snapshot, &unnamed_fulls)).await?;
    }
    Ok(Uploaded {
        snapshot,
        identity,
        size: delta.summary.len,
        as_of: delta.closed_at,
    })
}

/// Fails if the store has lost the full snapshot during the upload of a delta. The delta is deleted if no restore of this
/// cluster can use it. `unnamed_fulls`: the full snapshots without a manifest that the owner found at its start.
async fn remove_if_orphaned(
    context: &BackupContext,
    fence: &Fence,
    delta: &StoredSnapshot,
    unnamed_fulls: &[SnapshotName],
) -> Result<(), BackupError> {
    let Err(missing @ BackupError::SnapshotMissing(_)) = full_presence::check_newest(context).await else {
        return Ok(());
    };
    let removed = match full_presence::lists_usable_full(context, unnamed_fulls).await {
        Ok(true) => Ok(()),
        Ok(false) => read_back::delete(context, fence, delta).await,
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = removed {
        warn!(
            key = delta.object.key,
            error, "a delta stays in a store without its full snapshot"
        );
    }
    Err(missing)
}

/// Uploads until the store has what was sent, or until this member doesn't lead any more. `body` is called before each
/// try. Its errors end the upload, except those of the store.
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
    let sent = object.content.digest().await;
    let sent = sent.map_err(|source| context.store_error(source))?;
    loop {
        let put = match body().await {
            Ok(body) => {
                let body = guarded(body, fence, &object.metadata).with_token(&token);
                Box::pin(put(context, fence, &name, body, &sent, object.read_back)).await
            }
            Err(BackupError::Store { source, .. }) => Err(source),
            Err(error) => return Err(error),
        };
        let error = match put {
            Ok(stored) => return Ok(stored),
            Err(error) => error,
        };
        // Other errors of the fence don't matter here: this member may still lead, though etcd doesn't
        // answer.
        if let Err(ended @ (BackupError::NotLeader | BackupError::StillWritten { .. })) = fence.check().await
        {
            return Err(ended);
        }
        if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::AlreadyExists) {
            // Something else may be left under this name.
            name.created_on = next_name_time(&name);
            context.verified.request_recheck();
        }
        let is_permanent = matches!(error.kind(), ErrorKind::Unsupported);
        let error = context.store_error(error);
        if is_permanent {
            return Err(error);
        }
        context.report_snapshot_failure(name.kind, &error).await;
        sleep(backoff.next_wait()).await;
    }
}

/// One try. `sent`: the digest of `body`.
async fn put(
    context: &BackupContext,
    fence: &Fence,
    name: &SnapshotName,
    body: Body,
    sent: &Digest,
    read_back: ReadBack,
) -> Result<StoredSnapshot, snapstore::Error> {
    match context.store.put(name, body.with_digest(sent.clone())).await {
        Ok(stored) if read_back.skips(&stored) => Ok(stored),
        Ok(stored) => Box::pin(read_back::confirm(context, fence, stored, sent)).await,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Box::pin(read_back::find_existing(&context.store, name, sent, error)).await
        }
        Err(error) => Err(error),
    }
}

/// Makes the upload complete only if the fence still holds then, with `metadata` in the manifest.
fn guarded(body: Body, fence: &Fence, metadata: &SnapshotMetadata) -> Body {
    let (fence, metadata) = (fence.clone(), metadata.clone());
    body.with_metadata(move || metadata).with_guard(async move {
        let checked = fence.check().await;
        checked.map_or_else(|error| Err(std::io::Error::other(error.to_string())), |_| Ok(()))
    })
}

/// The time in the next name of a snapshot whose name is taken. That of a delta stays as close as possible to
/// the time at which the delta was closed: restores of a point in time choose deltas by it.
fn next_name_time(name: &SnapshotName) -> Timestamp {
    let created_on = name.created_on;
    match name.kind {
        SnapshotKind::Full => next_time(created_on),
        SnapshotKind::Delta => created_on
            .checked_add(SignedDuration::from_secs(1))
            .unwrap_or(created_on),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::whole_seconds;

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
