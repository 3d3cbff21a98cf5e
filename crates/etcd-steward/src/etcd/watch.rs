//! Watches, which also read the events of past revisions.

use std::time::Duration;

use etcd_client::{Client, WatchOptions, WatchStream, proto::PbEvent};
use tokio::time::timeout;

use super::{CALL_TIMEOUT, EtcdError, call};

/// etcd never splits a value, and only its own request limit bounds the size of one.
const MAX_MESSAGE_BYTES: usize = i32::MAX as usize;
/// `mvccpb.Event.EventType` of a deletion.
const DELETE: i32 = 1;

/// etcd sends a past event at once, or never: a restore skips revisions, which then have no events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

const CALL: &str = "watch etcd";

/// Watches all keys from revision `start` on. A response may end within a revision: it is then marked as a
/// fragment.
pub async fn watch_all(client: &Client, start: i64) -> Result<WatchStream, EtcdError> {
    let options = WatchOptions::new().with_all_keys().with_start_revision(start);
    watch(client, "\0", options.with_fragment()).await
}

/// Watches all keys from the `newest` revision on, without fragments. The time that etcd needs to make a fragment grows with the
/// square of its events, and is half a minute for a deletion of 80,000 keys. From an earlier start, a response would have up to
/// a thousand revisions with all their values.
pub async fn watch_newest(client: &Client, newest: i64) -> Result<WatchStream, EtcdError> {
    let options = WatchOptions::new().with_all_keys().with_start_revision(newest);
    watch(client, "\0", options).await
}

async fn watch(
    client: &Client,
    key: impl Into<Vec<u8>>,
    options: WatchOptions,
) -> Result<WatchStream, EtcdError> {
    let mut watches = client.watch_client().max_decoding_message_size(MAX_MESSAGE_BYTES);
    call(CALL, CALL_TIMEOUT, watches.watch(key, Some(options))).await
}

/// Whether etcd shows that `key` was deleted at `revision`. At the compact revision only a watch can, and not with
/// every release, so `false` proves nothing.
pub async fn has_deletion(client: &Client, key: Vec<u8>, revision: i64) -> Result<bool, EtcdError> {
    let options = WatchOptions::new().with_start_revision(revision).with_fragment();
    let stream = watch(client, key, options).await?;
    let is_at_revision = |event: &PbEvent| event.kv.as_ref().is_some_and(|kv| kv.mod_revision == revision);
    let events = past_events(stream).await?;
    Ok(events
        .iter()
        .any(|event| is_delete(event) && is_at_revision(event)))
}

/// The first events of a watch that begins in the past. Empty if etcd doesn't have them.
pub async fn past_events(mut stream: WatchStream) -> Result<Vec<PbEvent>, EtcdError> {
    let read = async {
        while let Some(response) = stream.message().await.map_err(watch_error)? {
            if response.compact_revision() > 0 || response.canceled() {
                break;
            }
            if !response.0.events.is_empty() {
                return Ok(response.0.events);
            }
        }
        Ok(Vec::new())
    };
    timeout(EVENT_TIMEOUT, read).await.unwrap_or(Ok(Vec::new()))
}

/// An error of the stream that [`watch_all`] returned.
pub fn watch_error(source: etcd_client::Error) -> EtcdError {
    EtcdError::Call {
        call: CALL,
        source: Box::new(source),
    }
}

pub fn is_delete(event: &PbEvent) -> bool {
    event.r#type == DELETE
}
