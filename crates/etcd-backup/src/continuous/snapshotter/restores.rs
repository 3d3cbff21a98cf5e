//! Follows the restores of Kubernetes' objects that any process makes in this etcd, by their [`Marker`]s.

use std::time::Duration;

use etcd_client::WatchResponse;
use kube_objects::Marker;
use tracing::info;

/// Limits how many deltas a client can cause by writing markers.
pub(super) const FLUSH_DELAY: Duration = Duration::from_millis(200);

/// Logs the restores that begin or end in these events. Returns whether one of them waits for a delta.
pub(super) fn log_markers(response: &WatchResponse) -> bool {
    let mut wants_delta = false;
    for put in response.0.events.iter().filter_map(|event| event.kv.as_ref()) {
        let revision = put.mod_revision;
        match Marker::decode(&put.key, &put.value) {
            Some(Marker::Flush) => wants_delta = true,
            Some(Marker::Begin {
                objects,
                source_revision,
            }) => {
                info!(
                    revision,
                    objects, source_revision, "a restore of objects has begun"
                );
            }
            Some(Marker::End { written, problems }) => {
                info!(revision, written, problems, "a restore of objects has ended");
                wants_delta = true;
            }
            Some(Marker::Write) | None => {}
        }
    }
    wants_delta
}
