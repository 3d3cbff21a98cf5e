//! Deletes old backups from the first store while this steward is the backup owner. [`plan`] applies the Etcd's policy.
//! This module tells it which full snapshots can be relied on, and carries the result out.
//!
//! # Invariants
//!
//! - A full snapshot lets older chains go only if it was read back intact, and its number of keys is plausible.
//!   Otherwise a damaged or nearly empty snapshot could displace the last good one.
//! - Whether something is due is decided from the listing that the tasks share, at no cost. What is deleted is decided from
//!   a fresh one.
//! - A day is given up for a full store only if nothing else is due, and only if that deletes something.
//! - Each deletion checks the fence, so a former leader stops in the middle of a run.
//!
//! # Example
//!
//! The policy keeps one full snapshot, and the schedule has taken two, at revisions 100 and 200. The chain of revision
//! 100 is retained until the snapshot at 200 has passed both checks. If that snapshot is damaged, the older chain stays
//! until a later full snapshot passes.

use std::{collections::HashSet, convert::Infallible, future::pending, time::Duration};

use jiff::Timestamp;
use process_basics::{backoff::jitter, error_chain};
use snapstore::{
    Error, ManifestIndex, ObjectStore, SnapshotKind, StoredSnapshot,
    manifest::SignaturePolicy,
    retention::{Action, Decision, RetentionSummary, Rule, Rules, Sweep, ThinningChecks, plan},
};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::{
    context::BackupContext, deduplicator::EventDeduplicator, fence::Fence, fenced_store::FencedStore,
    member::Report,
};

/// The first run comes at the latest after this time, because another member may lead before a whole period
/// is over.
const MAX_FIRST_DELAY: Duration = Duration::from_mins(5);
/// A sweep also runs after this time, for what no listing shows: unfinished uploads, and locks that have ended.
const MAX_PAUSE: Duration = Duration::from_hours(1);

pub(super) async fn run(context: &BackupContext, fence: &Fence) -> Infallible {
    let Some(period) = context.settings.retention_period else {
        pending().await
    };
    let (reported, mut locked) = (EventDeduplicator::default(), 0);
    let mut delay = period.min(MAX_FIRST_DELAY);
    let mut sweeps = Sweeps::default();
    loop {
        // Each snapshot attempt that runs out of space ends the wait, so the run after the first verification isn't
        // missed.
        let _ = timeout(jitter(delay), context.room.next()).await;
        delay = period;
        let store = FencedStore::new(&context.store, fence);
        let Some(collected) = sweeps.run(context, &store).await.transpose() else {
            continue;
        };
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
            info!(
                locked,
                "some old backups can't be deleted yet, because the store still protects them"
            );
        }
        report_failure(context, &reported, collected).await;
    }
}

/// What the backup owner remembers from one sweep to the next.
#[derive(Default)]
struct Sweeps {
    /// When the last sweep ended, unless it had a failure.
    succeeded_at: Option<Instant>,
    /// The keys of the objects for which that sweep has run, and the rules. They are in the shared listing until that is renewed, or
    /// for good if their chain is only due because its deltas aren't listed.
    due: HashSet<(String, Rule)>,
    /// The time of the oldest full snapshot that was to stay.
    oldest: Option<Timestamp>,
    given_up_before: Option<Timestamp>,
    thinning_checks: ThinningChecks,
}

impl Sweeps {
    /// Deletes what is due, or else the oldest day of a full store. Returns `None` if there was no reason for a sweep.
    async fn run(
        &mut self,
        context: &BackupContext,
        objects: &dyn ObjectStore,
    ) -> Result<Option<RetentionSummary>, Error> {
        let is_store_full = context.room.take_store_full();
        let mut rules = Rules {
            given_up_before: self.given_up_before,
            ..context.retention_rules()?
        };
        let has_found_nothing =
            |summary: &Option<_>| summary.as_ref().is_none_or(RetentionSummary::has_found_nothing);
        let mut summary = self.delete_if_due(context, objects, &rules).await?;
        while is_store_full
            && has_found_nothing(&summary)
            && rules.give_up_a_day(self.oldest, Timestamp::now())
        {
            self.succeeded_at = None;
            summary = self.delete_if_due(context, objects, &rules).await?;
        }
        if summary.as_ref().is_some_and(RetentionSummary::has_made_room) {
            context.room.announce_made();
            if self.given_up_before != rules.given_up_before {
                self.given_up_before = rules.given_up_before;
                context.listing.fresh(&context.store).await?;
                self.find_due(context, &rules).await?;
                context
                    .report_shortened(context.store.location(), &rules, self.oldest)
                    .await;
            }
        }
        Ok(summary)
    }

    /// Returns `None` if nothing has become due since the last sweep.
    async fn delete_if_due(
        &mut self,
        context: &BackupContext,
        objects: &dyn ObjectStore,
        rules: &Rules,
    ) -> Result<Option<RetentionSummary>, Error> {
        let (due, mut manifests) = self.find_due(context, rules).await?;
        if self.succeeded_at.is_some_and(|at| at.elapsed() < MAX_PAUSE) && due.is_subset(&self.due) {
            return Ok(None);
        }
        self.succeeded_at = None;
        let examined = self.due.iter().filter(|(_, rule)| *rule == Rule::MayBeRedundant);
        let sweep = Sweep::new(&context.store, rules).continuing(
            examined.map(|(key, _)| key.as_str()).collect(),
            self.thinning_checks.clone(),
        );
        let listing = context.listing.fresh(&context.store).await?;
        let summary = Box::pin(sweep.run(listing, &mut manifests, is_verified(context), objects)).await?;
        if summary.failed.is_empty() {
            (self.succeeded_at, self.due) = (Some(Instant::now()), due);
        }
        Ok(Some(summary))
    }

    /// Plans with the shared listing, and reports how far back the backups reach.
    async fn find_due(
        &mut self,
        context: &BackupContext,
        rules: &Rules,
    ) -> Result<(HashSet<(String, Rule)>, ManifestIndex), Error> {
        let store = &context.store;
        let listing = context.listing.last(store).await?.with_all_fulls();
        let manifests = context.manifests.refreshed(store, &listing).await?;
        let decisions = plan(
            &listing,
            &manifests,
            rules,
            is_verified(context),
            Timestamp::now(),
        );
        self.oldest = oldest_full_time(&decisions, &manifests, store.signatures());
        context.tell_member(Report::OldestFull(self.oldest));
        let due = decisions.iter().filter(|decision| decision.may_be_due());
        let due = due.map(|decision| (decision.object.key.clone(), decision.rule));
        Ok((due.collect(), manifests))
    }
}

fn is_verified(context: &BackupContext) -> impl Fn(&StoredSnapshot) -> bool {
    let verified = context.verified.names();
    move |full| verified.contains(&full.name) && context.plausible_fulls.contains(&full.name)
}

/// How far back the backups reach. Snapshots from before signatures were required may be kept, but no restore accepts
/// them.
pub(super) fn oldest_full_time(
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
                    "{} can't be deleted, starting with {}: {}",
                    plain_text::counted(count, "old backup"),
                    first.key,
                    error_chain(&first.error)
                );
                (first.error.reason(), message)
            })
        }
        Err(error) => Some((
            error.reason(),
            format!(
                "retention can't search the store for old backups: {}",
                error_chain(&error)
            ),
        )),
    };
    let Some((reason, message)) = failure else {
        reported.is_recovery();
        return;
    };
    if reported.is_new_failure(reason) {
        warn!(reason = reason.as_str(), message, "failed to delete old backups");
        context.warning_event("Retention", reason, &message).await;
    } else {
        debug!(reason = reason.as_str(), message, "retention still doesn't work");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use snapstore::{Body, Provider, SnapshotName, StoreConfig, manifest::Signing};

    use super::*;
    use crate::continuous::testing::{local_store, second};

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
