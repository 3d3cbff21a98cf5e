//! Decides when an Etcd is reconciled again if no watch reports a change.

use std::time::Duration;

use api::v1alpha1::Etcd;
use jiff::Timestamp;
use service::backoff;

use crate::{
    operation::requested_operation,
    pending_update::{Due, next_window},
    progress::{Progress, RESYNC_INTERVAL},
};

/// How often an Etcd is reconciled while a Secret has a fault, or a requested reconcile is unfinished.
const CORRECTION_INTERVAL: Duration = Duration::from_mins(1);

/// The time until the spec, the certificates or the rollout need the next reconcile.
pub(crate) fn requeue_after(
    etcd: &Etcd,
    progress: &Progress,
    has_tls_fault: bool,
    rollout: Option<Duration>,
) -> Duration {
    let is_requested = *progress != Progress::Done && requested_operation(etcd).is_some();
    let correction = (has_tls_fault || is_requested).then_some(CORRECTION_INTERVAL);
    // A new default image of etcd may wait for the maintenance window.
    let window = match next_window(etcd, Timestamp::now()) {
        Ok(Due::At(begin)) => Some(backoff::until(begin)),
        _ => None,
    };
    [progress.continue_after(), correction, window, rollout]
        .into_iter()
        .flatten()
        .fold(RESYNC_INTERVAL, Duration::min)
}
