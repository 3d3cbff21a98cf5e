//! Reads deltas for what their manifests don't say: the last event, which shows whether a delta belongs to a
//! cluster's history, and how the number of keys changed.

use std::{io, sync::Arc};

use base64_simd::STANDARD as BASE64;
use etcd_storage::{
    checksum::Sha256Sum,
    delta::{self, Event, EventKind},
    object::{Object, read_ahead},
};
use futures::future::join_all;
use process_basics::error_chain;
use snapstore::{Error, ErrorKind, Result, SnapshotStore, StoredSnapshot, manifest::LastEvent};
use tokio::task::spawn_blocking;

use crate::snapshot::{Downloads, MAX_CONCURRENT_REQUESTS, check_manifest};

pub(crate) const PARTS_AT_A_TIME: usize = MAX_CONCURRENT_REQUESTS;

/// Events with longer keys aren't written into manifests.
pub const MAX_EVENT_KEY_BYTES: usize = 4 << 10;

/// An event in the form that manifests have.
pub fn manifest_event(event: &Event) -> LastEvent {
    LastEvent {
        key: BASE64.encode_to_string(&event.key),
        deleted: event.kind == EventKind::Delete,
        version: event.version,
        value_sha256: Sha256Sum::of(&event.value).to_string(),
    }
}

/// The last event of a delta, after its manifest and its hash were checked. `None` if the delta is empty.
pub async fn last_event(store: &Arc<SnapshotStore>, delta: &StoredSnapshot) -> Result<Option<Event>> {
    let manifest = check_manifest(store, delta)
        .await
        .map_err(|error| failed(delta, &error))?;
    let object = Downloads::start(store).object(delta, manifest);
    let read = spawn_blocking(move || read_last_event(&object)).await;
    read.unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| failed(delta, &error))
}

/// The events of a delta that lie after revision `after`, up to `to`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeltaPart<'a> {
    pub(crate) delta: &'a StoredSnapshot,
    pub(crate) after: i64,
    pub(crate) to: i64,
}

impl DeltaPart<'_> {
    pub(crate) fn is_whole(&self) -> bool {
        self.after < self.delta.name.start_revision && self.to >= self.delta.name.last_revision
    }
}

/// For each part, the keys that its events create, less those that they delete. The manifests and the hashes of the deltas were
/// checked. Their requests are concurrent, so a caller should pass [`PARTS_AT_A_TIME`].
pub(crate) async fn net_new_keys(store: &Arc<SnapshotStore>, parts: &[DeltaPart<'_>]) -> Vec<Result<i64>> {
    let checks: Vec<_> = parts
        .iter()
        .map(|part| check_manifest(store, part.delta))
        .collect();
    let (downloads, mut readable, mut faults) = (Downloads::start(store), Vec::new(), Vec::new());
    for (part, manifest) in parts.iter().zip(join_all(checks).await) {
        let object = manifest
            .map(|manifest| readable.push((downloads.object(part.delta, manifest), part.after, part.to)));
        faults.push(object.err());
    }
    let counted = spawn_blocking(move || {
        let objects: Vec<_> = readable.iter().map(|(object, ..)| object).collect();
        read_ahead(&objects, |readers| {
            let counts = readers
                .zip(&readable)
                .map(|((_, reader), (_, after, to))| count_new_keys(reader, *after, *to));
            counts.collect::<Vec<_>>()
        })
    });
    let mut counts = counted.await.unwrap_or_default().into_iter();
    let results = parts.iter().zip(faults).map(|(part, fault)| match fault {
        Some(error) => Err(failed(part.delta, &error)),
        None => match counts.next() {
            Some(count) => count.map_err(|error| failed(part.delta, &error)),
            None => Err(Error::new(
                ErrorKind::Other,
                format!("read {}", part.delta.name),
                "the reader stopped unexpectedly",
            )),
        },
    });
    results.collect()
}

/// An error that the store hasn't caused means that the delta is damaged.
fn failed(delta: &StoredSnapshot, error: &(dyn std::error::Error + 'static)) -> Error {
    let kind = ErrorKind::of_cause(error).unwrap_or(ErrorKind::Corrupt);
    Error::new(kind, format!("read {}", delta.name), error_chain(error))
}

fn count_new_keys(source: impl io::Read, after: i64, to: i64) -> io::Result<i64> {
    let mut decoder = delta::Decoder::without_contents(source);
    let mut net = 0;
    while let Some(positioned) = decoder.next_event().map_err(io::Error::other)? {
        let event = positioned.event;
        if event.mod_revision <= after || event.mod_revision > to {
            continue;
        }
        net += event.new_keys();
    }
    Ok(net)
}

fn read_last_event(object: &Object) -> io::Result<Option<Event>> {
    let mut decoder = delta::Decoder::new((object.open)()?);
    let mut last = None;
    while let Some(positioned) = decoder.next_event().map_err(io::Error::other)? {
        last = Some(positioned.event);
    }
    Ok(last)
}
