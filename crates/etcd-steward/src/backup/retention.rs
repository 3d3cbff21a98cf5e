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
    Error, ManifestIndex, ObjectStore, SnapshotKind, StoredSnapshot,
    manifest::SignaturePolicy,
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
    let oldest = oldest_full_time(&decisions, &manifests, context.store.signatures());
    context
        .status
        .update(|status| status.snapshots.oldest_full_time = oldest.map(Time));
    Ok(collect(store, &decisions, now).await)
}

/// How far back the backups reach. Snapshots from before signatures were required may be kept, but no restore accepts
/// them.
fn oldest_full_time(
    decisions: &[Decision<'_>],
    manifests: &ManifestIndex,
    signatures: SignaturePolicy,
) -> Option<Timestamp> {
    let kept = decisions
        .iter()
        .filter(|decision| decision.action != Action::Delete)
        .filter(|decision| !matches!(decision.rule, Rule::OtherEtcd | Rule::UnknownCluster));
    let fulls = kept
        .filter_map(|decision| decision.name)
        .filter(|name| name.kind == SnapshotKind::Full);
    fulls
        .filter(|name| signatures != SignaturePolicy::Required || manifests.is_signed(name))
        .map(|name| name.created_on)
        .min()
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

#[cfg(test)]
mod tests {
    use std::fs;

    use snapstore::{Body, Provider, SnapshotName, StoreConfig, manifest::Signing};

    use super::*;
    use crate::backup::testing::{local_store, second};

    fn keep(stored: &StoredSnapshot) -> Decision<'_> {
        Decision {
            object: &stored.object,
            name: Some(&stored.name),
            manifest: stored.manifest.as_ref(),
            action: Action::Keep,
            rule: Rule::RetentionOff,
            until: None,
        }
    }

    #[tokio::test]
    async fn the_backups_reach_back_only_to_a_snapshot_with_the_required_signature() {
        let keys = tempfile::tempdir().unwrap();
        fs::write(
            keys.path().join("key"),
            "a signing key of at least thirty-two bytes",
        )
        .unwrap();
        let signing = Signing {
            keys: Some(keys.path().to_owned()),
            signatures: None,
        };
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(Provider::Local, folder.path().to_string_lossy(), "");
        let signed = config.open(&signing).unwrap();
        let unsigned = local_store(&folder);
        for (store, name) in [
            (&*unsigned, "Full-00000000-00000005-100"),
            (&signed, "Full-00000000-00000009-200"),
        ] {
            let name: SnapshotName = name.parse().unwrap();
            store.put(&name, Body::from_bytes(vec![0; 64])).await.unwrap();
        }

        let listing = signed.list().await.unwrap();
        let mut manifests = ManifestIndex::default();
        manifests.refresh(&signed, &listing).await.unwrap();
        let decisions: Vec<_> = listing.snapshots.iter().map(keep).collect();

        let oldest = |signatures| oldest_full_time(&decisions, &manifests, signatures);
        assert_eq!(oldest(SignaturePolicy::Required), Some(second(200)));
        assert_eq!(oldest(SignaturePolicy::IfPresent), Some(second(100)));
    }
}
