//! Decides when etcd is stopped for a rewind (point-in-time recovery), by the order in this member's annotation. Unlike
//! other recoveries, a rewind stops an etcd that serves. See docs/design/0032-rewind.md.
//!
//! # Invariants
//!
//! - etcd is stopped only in the phase `Stopping`, for an order of this Etcd whose deadline hasn't passed. An order
//!   that was left behind, or restored from a backup of the namespace, must not cause an outage.
//! - The watch only triggers the check: the order is read from the API server before each stop. A stale watch would
//!   otherwise stop etcd again and again after an abort.
//!
//! # Example
//!
//! A task rewinds three members to revision 4,000. Each steward sees the order, confirms it with a read, and has etcd
//! stopped, which the bootstrap then keeps stopped. The user deletes the task, and the members start on their old data.
//! The watch of main-1 lags and still shows the order, but the read doesn't, so its etcd keeps running.

use std::time::Duration;

use api::{RecoveryOrder, v1alpha1::RecoveryPhase};
use jiff::Timestamp;
use tokio::time::sleep;
use tracing::info;

use super::context::MemberContext;

/// How often the order is read while this member acts on it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Stops etcd whenever a rewind demands it. The stop is requested as a restart: the bootstrap that follows finds the
/// order, and keeps etcd stopped.
pub async fn stop_for_rewinds(context: MemberContext) {
    let kubernetes = &context.kubernetes;
    let mut orders = kubernetes.watch_recovery();
    while orders
        .wait_for(|order| demands_stop(&context, order))
        .await
        .is_ok()
    {
        // The watch may be stale, so the API server has to confirm the order.
        if runs(&context)
            && let Ok(Some(own)) = kubernetes.own_member().await
            && demands_stop(&context, &own.orders().recovery)
        {
            info!("stopping etcd: a task is rewinding the cluster to an earlier state");
            context.etcd.request_restart();
        }
        sleep(RECHECK_INTERVAL).await;
    }
}

/// Whether etcd has stopped for a rewind that hasn't begun to restore.
pub fn is_stopped(context: &MemberContext) -> bool {
    !runs(context) && demands_stop(context, &context.kubernetes.watch_recovery().borrow())
}

/// Waits until no rewind demands that etcd is stopped.
pub async fn released(context: &MemberContext) {
    let mut orders = context.kubernetes.watch_recovery();
    // The sender exists as long as the context.
    let _ = orders.wait_for(|order| !demands_stop(context, order)).await;
}

/// Waits until the API server says that this member has no order any more.
pub async fn aborted(context: &MemberContext) {
    loop {
        sleep(RECHECK_INTERVAL).await;
        if let Ok(Some(own)) = context.kubernetes.own_member().await
            && own.orders().recovery == RecoveryOrder::None
        {
            return;
        }
    }
}

fn runs(context: &MemberContext) -> bool {
    context.etcd.running().borrow().is_some()
}

fn demands_stop(context: &MemberContext, order: &RecoveryOrder) -> bool {
    order.given().is_some_and(|recovery| {
        recovery.rewind_to.is_some()
            && recovery.phase == RecoveryPhase::Stopping
            && recovery.has_consent(&context.cluster.uid, Timestamp::now())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn only_a_rewind_with_consent_stops_an_etcd_that_serves() {
        for (field, value, expected) in [
            ("phase", json!("Stopping"), true),
            ("phase", json!("Restoring"), false),
            ("rewindTo", json!(null), false),
            ("etcdUID", json!("earlier"), false),
            ("deadline", json!(Timestamp::UNIX_EPOCH), false),
        ] {
            let mut order = json!({
                "task": "t", "uid": "u", "phase": "Stopping", "members": [], "restoringMember": "", "source": "Backup",
                "sourceClusterID": "", "minRevision": 1, "highestRevision": 2, "rewindTo": {"revision": 1},
            });
            order[field] = value;
            assert_eq!(
                demands_stop(
                    &MemberContext::unreachable(),
                    &RecoveryOrder::parse(&order.to_string())
                ),
                expected,
                "{order}"
            );
        }
    }
}
