//! Decides whether a chain in the store has the same events as this cluster's history, so that deltas may continue it.
//!
//! # Invariants
//!
//! - Revisions are never taken as proof. Another cluster reaches the same revisions with other events, and so does this
//!   cluster after its volumes were reset to an older copy. A restore of such a mixed chain would yield a state that
//!   never existed.
//! - A chain is [`Continuity::Own`] only if the manifest of its full snapshot names this cluster, that of its newest
//!   delta names no other, and etcd has the event with which it ends. A full snapshot at the very beginning of the
//!   cluster's history has no such event, and needs none.
//! - Where the cluster's ID proves nothing, [`generations`](super::generations) has compared all keys before.
//! - Missing evidence gives [`Continuity::Unproven`]. The caller then begins a new chain, which costs one upload and is
//!   always correct.
//!
//! # Example
//!
//! The newest delta ends at revision 140 with a put of `/a`. The volumes are reset to a copy from revision 120, and
//! clients write on to revision 150. The cluster ID is the same, but a read of `/a` at revision 140 doesn't return that
//! put, so the result is `Other`. If etcd had compacted revision 140, the result would be `Unproven`.

use base64_simd::STANDARD as BASE64;
use etcd_client::GetOptions;
use etcd_storage::delta::Event;
use process_basics::error_chain;
use sha2::{Digest as _, Sha256};
use snapstore::{
    SnapshotKind, SnapshotName, StoredSnapshot,
    manifest::{LastEvent, SnapshotMetadata},
};

use super::full_presence;
use crate::{
    continuous::{context::BackupContext, handle::BackupError},
    delta,
    etcd::{self, EtcdError, Fault, session::Session, target::Target, watch::has_deletion},
    restore::MIN_REVISION_BUMP,
    snapshot::{ManifestError, checked_metadata},
};

/// Whether a chain matches this cluster's history. The strings give the evidence, for messages to users.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::continuous) enum Continuity {
    /// The chain was taken of this cluster, and may be continued.
    Own,
    /// The chain is of another cluster, or its content differs from this cluster's history.
    Other(String),
    /// There is no evidence either way.
    Unproven(String),
}

/// Why a snapshot wasn't read.
#[derive(Debug)]
pub(in crate::continuous) enum ReadError {
    /// The snapshot can't be used, and a retry won't help. The string names the snapshot and the cause.
    Unusable(String),
    /// Another try may succeed.
    Failed(BackupError),
}

impl ReadError {
    fn new(context: &BackupContext, name: &SnapshotName, error: snapstore::Error) -> Self {
        if error.is_retryable() {
            Self::Failed(context.store_error(error))
        } else {
            Self::Unusable(format!("{name}: {}", error_chain(&error)))
        }
    }
}

impl From<EtcdError> for ReadError {
    fn from(error: EtcdError) -> Self {
        Self::Failed(error.into())
    }
}

/// Turns the error of an unusable snapshot into `None`, and passes other errors on.
pub(in crate::continuous) fn usable<T>(read: Result<T, ReadError>) -> Result<Option<T>, BackupError> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(ReadError::Unusable(_)) => Ok(None),
        Err(ReadError::Failed(error)) => Err(error),
    }
}

/// Checks the chain that begins with `full` and ends with `newest`. Fails only if the store or etcd fails.
pub(in crate::continuous) async fn check(
    context: &BackupContext,
    full: &StoredSnapshot,
    newest: &StoredSnapshot,
) -> Result<Continuity, BackupError> {
    match compare(context, full, newest).await {
        Ok(continuity) => Ok(continuity),
        Err(ReadError::Unusable(why)) => Ok(Continuity::Unproven(why)),
        Err(ReadError::Failed(error)) => Err(error),
    }
}

async fn compare(
    context: &BackupContext,
    full: &StoredSnapshot,
    newest: &StoredSnapshot,
) -> Result<Continuity, ReadError> {
    let Some(own) = context.cluster_id() else {
        return Ok(Continuity::Unproven("this cluster's ID isn't known".to_owned()));
    };
    if let Some((_, why)) = context
        .state()
        .unproven_chain
        .filter(|(name, _)| *name == full.name)
    {
        return Ok(Continuity::Unproven(why));
    }
    let is_missing = full_presence::is_missing(context, full).await;
    if is_missing.map_err(ReadError::Failed)? {
        return Ok(Continuity::Unproven(format!(
            "the store lists {}, but the object doesn't exist",
            full.name
        )));
    }
    let mut newest_metadata = SnapshotMetadata::default();
    let count = if full.name == newest.name { 1 } else { 2 };
    for stored in [full, newest].into_iter().take(count) {
        let name = &stored.name;
        let metadata = read_metadata(context, stored).await?.unwrap_or_default();
        match &metadata.cluster_id {
            Some(cluster) if *cluster == own => newest_metadata = metadata,
            Some(cluster) => {
                return Ok(Continuity::Other(format!(
                    "snapshot {name} belongs to cluster {cluster}, but this is cluster {own}"
                )));
            }
            // A delta has no manifest if the backup owner lost the leadership between the two uploads. The delta's last
            // event decides then.
            None if name.kind == SnapshotKind::Delta => {}
            None => {
                return Ok(Continuity::Unproven(format!(
                    "no snapshot manifest says which cluster {name} belongs to"
                )));
            }
        }
    }
    match newest.name.kind {
        SnapshotKind::Full => compare_full(context, newest, &newest_metadata).await,
        SnapshotKind::Delta => {
            let happened = last_event_happened(context, newest).await?;
            Ok(by_last_event(happened, &newest.name))
        }
    }
}

/// What the manifest of a snapshot says, if it has one.
async fn read_metadata(
    context: &BackupContext,
    stored: &StoredSnapshot,
) -> Result<Option<SnapshotMetadata>, ReadError> {
    checked_metadata(&context.store, stored)
        .await
        .map_err(|error| match error {
            ManifestError::Rejected(why) => ReadError::Unusable(format!("{}: {why}", stored.name)),
            ManifestError::Store(error) => ReadError::new(context, &stored.name, error),
        })
}

/// Compares a full snapshot with this cluster at the snapshot's revision, without downloading it: the manifest has the
/// number of keys and the last event.
async fn compare_full(
    context: &BackupContext,
    full: &StoredSnapshot,
    metadata: &SnapshotMetadata,
) -> Result<Continuity, ReadError> {
    let (name, revision) = (&full.name, full.name.last_revision);
    if revision <= 1 {
        // Every cluster is empty at revision 1, so there is nothing to compare.
        return Ok(Continuity::Own);
    }
    if let Some(expected) = metadata.keys
        && let Some(found) = unless_compacted(Session::new(&context.etcd).count_keys(revision).await)?
        && found != expected
    {
        return Ok(Continuity::Other(format!(
            "the number of keys at revision {revision} is {expected} in {name}, but {found} in this cluster"
        )));
    }
    let Some(event) = metadata.last_event.as_ref() else {
        if metadata.keys.is_some() && history_begins_at(context, revision).await? {
            return Ok(Continuity::Own);
        }
        let why = format!(
            "the manifest of snapshot {name} records no event that could be compared with this cluster's \
             history"
        );
        return Ok(Continuity::Unproven(why));
    };
    // etcd rejects a read of the empty key. As an error, that would be retried for ever.
    let key = BASE64.decode_to_vec(&event.key).ok();
    let Some(key) = key.filter(|key| !key.is_empty()) else {
        return Ok(Continuity::Unproven(format!(
            "the manifest of snapshot {name} records no key that could be compared with this cluster's data"
        )));
    };
    let happened = unless_compacted(event_happened(&context.etcd, key, revision, event).await)?;
    Ok(by_last_event(happened, name))
}

/// Whether this cluster was restored, and its history begins at `revision`. A restore raises the revision without an
/// event, and compacts all earlier ones, so a full snapshot at that revision has no last event to compare.
async fn history_begins_at(context: &BackupContext, revision: i64) -> Result<bool, EtcdError> {
    let session = Session::new(&context.etcd);
    Ok(revision > MIN_REVISION_BUMP
        && unless_compacted(session.count_keys(revision - 1).await)?.is_none()
        && unless_compacted(session.count_keys(revision).await)?.is_some())
}

/// `happened` is whether etcd has the snapshot's last event, or `None` if etcd has compacted that revision.
fn by_last_event(happened: Option<bool>, name: &SnapshotName) -> Continuity {
    let revision = name.last_revision;
    match happened {
        Some(true) => Continuity::Own,
        Some(false) => Continuity::Other(format!(
            "the last event of {name}, at revision {revision}, never happened in this cluster"
        )),
        None => Continuity::Unproven(format!(
            "etcd has compacted revision {revision}, the last revision of snapshot {name}, so the two can't \
             be compared"
        )),
    }
}

/// Whether the last event of a delta happened in this cluster; `None` if etcd has compacted it.
pub(in crate::continuous) async fn last_event_happened(
    context: &BackupContext,
    delta: &StoredSnapshot,
) -> Result<Option<bool>, ReadError> {
    let event = read_last_event(context, delta).await?;
    let (revision, expected) = (event.mod_revision, delta::manifest_event(&event));
    let happened = event_happened(&context.etcd, event.key, revision, &expected).await;
    Ok(unless_compacted(happened)?)
}

async fn read_last_event(context: &BackupContext, delta: &StoredSnapshot) -> Result<Event, ReadError> {
    match delta::last_event(&context.store, delta).await {
        Ok(Some(event)) => Ok(event),
        Ok(None) => Err(ReadError::Unusable(format!("{}: the delta is empty", delta.name))),
        Err(error) => Err(ReadError::new(context, &delta.name, error)),
    }
}

/// Whether `full` ends with the same event as `other`, a snapshot that ends at the same revision. If `other` is known
/// to be this cluster's, this proves the same of `full`, even after etcd has compacted the revision.
pub(in crate::continuous) async fn ends_with_same_event(
    context: &BackupContext,
    full: &StoredSnapshot,
    other: &StoredSnapshot,
) -> Result<bool, BackupError> {
    let event = last_event_of_full(context, full).await?;
    let expected = match other.name.kind {
        SnapshotKind::Full => last_event_of_full(context, other).await?,
        SnapshotKind::Delta => {
            let event = usable(Box::pin(read_last_event(context, other)).await)?;
            event.as_ref().map(delta::manifest_event)
        }
    };
    Ok(event.is_some() && event == expected)
}

async fn last_event_of_full(
    context: &BackupContext,
    full: &StoredSnapshot,
) -> Result<Option<LastEvent>, BackupError> {
    let metadata = usable(read_metadata(context, full).await)?.flatten();
    Ok(metadata.and_then(|metadata| metadata.last_event))
}

/// Whether etcd's history has the event `expected` for `key` at `revision`. A put must match in revision, version and
/// value. For a deletion, the key must be absent at `revision`, and present at the revision before.
async fn event_happened(
    etcd: &Target,
    key: Vec<u8>,
    revision: i64,
    expected: &LastEvent,
) -> Result<bool, EtcdError> {
    let session = Session::new(etcd);
    let get = async |revision| {
        let (key, options) = (&key, &GetOptions::new().with_revision(revision));
        let read =
            |client| async move { etcd::get("read a key of the newest backup", &client, key, options).await };
        Ok::<_, EtcdError>(session.request(read).await?.kvs().first().cloned())
    };
    match (expected.deleted, get(revision).await?) {
        (false, Some(kv)) => Ok(kv.mod_revision() == revision
            && kv.version() == expected.version
            && hex::encode(Sha256::digest(kv.value())) == expected.value_sha256),
        (true, None) => match get(revision - 1).await {
            // To free space in a full database, the steward compacts at the very revision of a deletion. The revision
            // before is gone then, and only a watch can still show the deletion.
            Err(error) if error.is(Fault::Compacted) => Box::pin(has_deletion(etcd, key, revision))
                .await?
                .then_some(true)
                .ok_or(error),
            before => Ok(before?.is_some()),
        },
        _ => Ok(false),
    }
}

/// Turns the error that etcd has compacted the requested revision into `None`.
fn unless_compacted<T>(read: Result<T, EtcdError>) -> Result<Option<T>, EtcdError> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(error) if error.is(Fault::Compacted) => Ok(None),
        Err(error) => Err(error),
    }
}
