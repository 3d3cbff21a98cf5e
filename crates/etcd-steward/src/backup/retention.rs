//! Deletes old backups from the first store while this steward is the backup owner. [`plan`] applies the Etcd's policy.
//! This module tells it which full snapshots can be relied on, and carries the result out.
//!
//! # Invariants
//!
//! - A full snapshot lets older chains go only if it was read back intact, and its number of keys is plausible.
//!   Otherwise a damaged or nearly empty snapshot could displace the last good one.
//! - Each deletion checks the fence, so a former leader stops in the middle of a run.
//!
//! # Example
//!
//! The policy keeps one full snapshot, and the schedule has taken two, at revisions 100 and 200. The chain of revision
//! 100 is retained until the snapshot at 200 has passed both checks. If that snapshot is damaged, the older chain stays
//! until a later full snapshot passes.

use std::{convert::Infallible, future::pending, time::Duration};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use service::{backoff::jitter, error_chain};
use snapstore::{
    Error, ObjectStore, SnapshotKind, StoredSnapshot,
    retention::{Action, Decision, RetentionSummary, Rule, collect, plan},
};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{
    context::BackupContext, deduplicator::EventDeduplicator, fence::Fence, fenced_store::FencedStore,
};

/// The first run comes at the latest after this time, because another member may lead before a whole period
/// is over.
const MAX_FIRST_DELAY: Duration = Duration::from_mins(5);

pub(super) async fn run(context: &BackupContext, fence: &Fence) -> Infallible {
    let Some(period) = context.settings.retention_period else {
        return pending().await;
    };
    let (reported, mut locked) = (EventDeduplicator::default(), 0);
    let mut delay = period.min(MAX_FIRST_DELAY);
    loop {
        sleep(jitter(delay)).await;
        delay = period;
        let store = FencedStore::new(&context.store, fence);
        let collected = delete_expired(context, &store).await;
        if let Ok(collected) = &collected {
            report_deleted(context, collected);
        }
        // A failed fence is no fault of retention, and isn't reported. Either another member leads, and this task is
        // canceled soon, or etcd didn't answer, and the run is repeated early.
        if store.has_refused() {
            delay = period.min(MAX_FIRST_DELAY);
            continue;
        }
        if let Ok(collected) = &collected
            && locked != collected.locked
        {
            locked = collected.locked;
            info!(locked, "old backups that the store still protects");
        }
        report_failure(context, &reported, collected).await;
    }
}

async fn delete_expired(context: &BackupContext, store: &dyn ObjectStore) -> Result<RetentionSummary, Error> {
    let verified = context.verified.names();
    let is_verified =
        |full: &StoredSnapshot| verified.contains(&full.name) && context.plausible_fulls.contains(&full.name);
    let (listing, manifests) = context.manifests.list(&context.store).await?;
    let now = Timestamp::now();
    let decisions = plan(
        &listing,
        &manifests,
        &context.retention_rules()?,
        is_verified,
        now,
    );
    report_oldest(context, &decisions);
    Ok(collect(store, &decisions, now).await)
}

/// Reports how far back the backups reach.
fn report_oldest(context: &BackupContext, decisions: &[Decision<'_>]) {
    let kept = decisions
        .iter()
        .filter(|decision| decision.action != Action::Delete)
        .filter(|decision| !matches!(decision.rule, Rule::OtherEtcd | Rule::UnknownCluster));
    let fulls = kept
        .filter_map(|decision| decision.name)
        .filter(|name| name.kind == SnapshotKind::Full);
    let oldest = fulls.map(|name| Time(name.created_on)).min();
    context
        .status
        .update(|status| status.snapshots.oldest_full_time = oldest);
}

fn report_deleted(context: &BackupContext, collected: &RetentionSummary) {
    context.metrics.collected(collected);
    if collected.fulls + collected.deltas + collected.chunks + collected.uploads > 0 {
        info!(
            fulls = collected.fulls,
            deltas = collected.deltas,
            chunks = collected.chunks,
            uploads = collected.uploads,
            "deleted old backups"
        );
    }
}

async fn report_failure(
    context: &BackupContext,
    reported: &EventDeduplicator,
    collected: Result<RetentionSummary, Error>,
) {
    let failure = match collected {
        Ok(collected) => {
            let count = collected.failed.len();
            let first = collected.failed.into_iter().next();
            first.map(|first| {
                let message = format!(
                    "{count} old backups can't be deleted, the first is {}: {}",
                    first.key,
                    error_chain(&first.error)
                );
                (first.error.reason(), message)
            })
        }
        Err(error) => Some((
            error.reason(),
            format!("old backups aren't looked for: {}", error_chain(&error)),
        )),
    };
    let Some((reason, message)) = failure else {
        reported.is_recovery();
        return;
    };
    if reported.is_new_failure(reason) {
        warn!(reason, message, "retention doesn't work");
        if let Some(kubernetes) = &context.kubernetes {
            kubernetes.warning_event("Retention", reason, &message).await;
        }
    } else {
        debug!(reason, message, "retention still doesn't work");
    }
}
