//! Copies the backups to a second store while this steward is the backup owner, and deletes old ones there by the same
//! policy.
//!
//! # Invariants
//!
//! - A failure of the second store has its own condition, and never affects the backups in the first.
//! - Old chains in the second store are deleted only after a newer, plausible full snapshot was read back from that
//!   store. An intact original proves nothing about its copy.
//! - Deletions check the fence. Copies don't: they overwrite nothing, and only repeat what the first store has.
//!
//! # Example
//!
//! Both stores have the chain of revision 100, and the first also has a new full snapshot at revision 200. The next run
//! copies that snapshot, and reads it back from the second store. If the copy is intact, retention may delete the older
//! chain there. If it is damaged, nothing is deleted there, and `SecondaryBackupReady` becomes false.
//!
//! See docs/design/0009-second-store.md.

use std::{convert::Infallible, future::pending, mem, sync::Arc, time::Duration};

use backup_basics::ChainIdentity;
use jiff::Timestamp;
use parking_lot::Mutex;
use process_basics::{Backoff, backoff::jitter, error_chain};
use reason_codes::Reason;
use snapstore::{
    Error, ErrorKind, Listing, SnapshotName, StoredSnapshot,
    copy::{self, Comparison, ComparisonCache, CopyOptions},
    retention::{Rule, Rules, ThinningChecks, collect, plan},
};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{
    context::{BackupContext, SecondaryStore},
    deduplicator::EventDeduplicator,
    fence::Fence,
    fenced_store::FencedStore,
    findings::{manifests::SharedManifests, verified::VerifiedSnapshots},
    member::{Check, Member, Report},
    retention::oldest_full_time,
    secrets,
};
use crate::verify::{Verdict, verify_snapshot};

const FIRST_RETRY: Duration = Duration::from_secs(10);
/// The longest that the second store delays a hibernation.
const LAST_COPY_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) async fn run(context: &BackupContext, fence: &Fence) -> Infallible {
    let Some(secondary) = &context.secondary else {
        pending().await
    };
    // Before the first full snapshot there is nothing to copy. The sender exists as long as the context.
    let _ = context
        .watch_state()
        .wait_for(|state| state.chain.full.is_some())
        .await;
    let sync = SecondarySync::default();
    let mut backoff = Backoff::new(FIRST_RETRY, secondary.interval);
    loop {
        let start = Instant::now();
        let chain = identity_of_copy(context);
        let result = sync.run(context, fence, secondary).await;
        context.metrics.secondary_synced(result.is_ok(), start.elapsed());
        let delay = if result.is_ok() {
            backoff.reset();
            jitter(secondary.interval)
        } else {
            backoff.next_wait()
        };
        sync.report(context, result).await;
        let _ = timeout(delay, wait_for_key_change(context, chain.as_ref())).await;
    }
}

/// The identity that the newest chain gets in the second store. A copy needs the keys of its original.
fn identity_of_copy(context: &BackupContext) -> Option<ChainIdentity> {
    Some(ChainIdentity {
        keys: context.chain_identity()?.keys,
        ..context.member()?.secondary_access()?.any_chain()
    })
}

/// Waits until a change of the Secrets calls for an early copy: they don't open the `copied` chain, but would open a
/// copy of the newest chain.
async fn wait_for_key_change(context: &BackupContext, copied: Option<&ChainIdentity>) {
    loop {
        sleep(secrets::CHECK_INTERVAL).await;
        if let Some(access) = context.member().and_then(Member::secondary_access)
            && copied.is_some_and(|copied| access.opens(copied).is_err())
            && identity_of_copy(context).is_some_and(|next| access.opens(&next).is_ok())
        {
            return;
        }
    }
}

/// Copies once more before the cluster hibernates, after which no steward runs. A failure is only reported.
pub(super) async fn copy_before_hibernation(context: &BackupContext) {
    let Some(secondary) = &context.secondary else {
        return;
    };
    let sync = SecondarySync::default();
    let cause = match timeout(LAST_COPY_TIMEOUT, sync.copy(context, secondary)).await {
        Ok(Ok(())) => return,
        Ok(Err(failure)) => failure.message,
        Err(_) => format!("the copy took more than {LAST_COPY_TIMEOUT:?}"),
    };
    let note = format!(
        "the second store may lack the final snapshot; copy it with an etcdCopyBackups task: {cause}"
    );
    context.report_warning(Reason::SecondaryBackupBehind, &note).await;
}

/// The reason and message of a failure, for the condition and the Event.
struct SyncFailure {
    reason: Reason,
    message: String,
    kind: ErrorKind,
}

impl SyncFailure {
    fn new(action: &str, error: &Error) -> Self {
        Self {
            reason: error.reason(),
            message: format!("{action}: {}", error_chain(error)),
            kind: error.kind(),
        }
    }
}

#[derive(Default)]
struct SecondarySync {
    /// Full snapshots that were read back from the second store.
    verified: VerifiedSnapshots,
    compared: ComparisonCache,
    /// The manifests in the first store. A copy needs all, and the other tasks forget those of old deltas.
    originals: SharedManifests,
    /// The manifests in the second store. Other Etcds may store their snapshots there, too.
    manifests: SharedManifests,
    thinning_checks: ThinningChecks,
    reported: EventDeduplicator,
    /// See [`Rules::given_up_before`]. The copy has to know it too, or it would bring those days back.
    given_up_before: Mutex<Option<Timestamp>>,
}

impl SecondarySync {
    /// Copies what the second store lacks, and then applies retention to it.
    async fn run(
        &self,
        context: &BackupContext,
        fence: &Fence,
        secondary: &SecondaryStore,
    ) -> Result<(), SyncFailure> {
        let copied = self.copy(context, secondary).await;
        let failure = copied.as_ref().err().map(|failure| failure.kind);
        // Only retention can make room in a full store.
        if failure.is_some_and(|kind| !kind.lacks_room()) {
            return copied;
        }
        let pruned = self.prune(context, fence, secondary, failure).await;
        copied.and(pruned)
    }

    fn rules(&self, context: &BackupContext) -> Result<Rules, Error> {
        Ok(Rules {
            given_up_before: *self.given_up_before.lock(),
            ..context.retention_rules()?
        })
    }

    /// Deletes what is due. If nothing is, and the copy's `failure` says that the store is full, deletes the oldest day.
    async fn prune(
        &self,
        context: &BackupContext,
        fence: &Fence,
        secondary: &SecondaryStore,
        failure: Option<ErrorKind>,
    ) -> Result<(), SyncFailure> {
        let checked = secondary.store.check_secrets();
        checked.map_err(|error| {
            SyncFailure::new("the Secret of the second store has to be corrected", &error)
        })?;
        if context.settings.retention_period.is_none() {
            return Ok(());
        }
        let store = FencedStore::new(&secondary.store, fence);
        let unlisted =
            |error: Error| SyncFailure::new("old backups in the second store can't be listed", &error);
        let mut rules = Rules {
            is_second_store: true,
            ..self.rules(context).map_err(unlisted)?
        };
        let (listing, manifests) = self.manifests.list(&secondary.store).await.map_err(unlisted)?;
        let base = self.verify_base(context, secondary, &listing).await?;
        let is_verified = |full: &StoredSnapshot| base == Some(&full.name);
        let originals = context
            .listing
            .last(&context.store)
            .await
            .map_err(unlisted)?
            .with_all_fulls();
        let is_original = |name| originals.snapshots.iter().any(|stored| stored.name == name);
        let (collected, oldest) = loop {
            let now = Timestamp::now();
            let mut decisions = plan(&listing, &manifests, &rules, is_verified, now);
            // The first store may need a full snapshot that this one doesn't, and the next copy would bring it back.
            decisions.retain(|decision| {
                decision.rule != Rule::Redundant || !decision.name.cloned().is_some_and(is_original)
            });
            let confirmed = self
                .thinning_checks
                .confirm(&secondary.store, &listing, &mut decisions)
                .await;
            confirmed
                .map_err(|error| SyncFailure::new("old backups in the second store can't be read", &error))?;
            let oldest = oldest_full_time(&decisions, &manifests, secondary.store.signatures());
            let collected = collect(&store, &decisions, now).await;
            let needs_room = failure == Some(ErrorKind::StoreFull) && collected.has_found_nothing();
            if !(needs_room && rules.give_up_a_day(oldest, now)) {
                break (collected, oldest);
            }
        };
        if collected.has_made_room()
            && mem::replace(&mut *self.given_up_before.lock(), rules.given_up_before) != rules.given_up_before
        {
            context
                .report_shortened(secondary.store.location(), &rules, oldest)
                .await;
        }
        match collected.failed.first() {
            Some(failed) if !store.has_refused() => {
                let action = format!("{} can't be deleted from the second store", failed.key);
                Err(SyncFailure::new(&action, &failed.error))
            }
            _ => Ok(()),
        }
    }

    /// Reads the newest plausible full snapshot back from the second store, unless that was done before, and returns
    /// its name. Only this snapshot lets retention delete older chains there. Fails unless it is intact.
    async fn verify_base<'a>(
        &self,
        context: &BackupContext,
        secondary: &SecondaryStore,
        listing: &'a Listing,
    ) -> Result<Option<&'a SnapshotName>, SyncFailure> {
        self.verified.retain_listed(listing);
        let is_plausible = |full: &&StoredSnapshot| context.plausible_fulls.contains(&full.name);
        let plausible = listing.snapshots.iter().filter(is_plausible);
        // The newest is chosen by time, because a restored cluster may have begun at a lower revision.
        let Some(full) = plausible.max_by_key(|full| full.taken_at()) else {
            return Ok(None);
        };
        if !self.verified.contains(&full.name) {
            let failure = |kind: ErrorKind, reason: String| {
                let error = Error::new(kind, format!("read {} back", full.name), reason);
                Err(SyncFailure::new(
                    "old backups aren't deleted from the second store",
                    &error,
                ))
            };
            match verify_snapshot(&secondary.store, full).await {
                Verdict::Intact { .. } => self.verified.insert(full.name.clone()),
                Verdict::Damaged { reason } => {
                    return failure(
                        ErrorKind::Corrupt,
                        format!(
                            "{reason}; delete the snapshot from the second store, so that it is copied again"
                        ),
                    );
                }
                Verdict::Unknown { reason, .. } => return failure(ErrorKind::Other, reason),
            }
        }
        Ok(Some(&full.name))
    }

    async fn copy(&self, context: &BackupContext, secondary: &SecondaryStore) -> Result<(), SyncFailure> {
        let chain = identity_of_copy(context);
        let uncopied =
            |error: Error| SyncFailure::new("the backups can't be copied to the second store", &error);
        let (_, manifests) = self.originals.list(&context.store).await.map_err(uncopied)?;
        let options = CopyOptions {
            retention: Some((self.rules(context).map_err(uncopied)?, Arc::new(manifests))),
            unverified: context.plausible_fulls.implausible(),
            // Comparing the content at every run would cost too much. Snapshots that have manifests are compared by
            // their manifests, and the result is cached.
            comparison: Comparison::ManifestOrSize,
            compared: self.compared.clone(),
            ..CopyOptions::default()
        };
        let copied = copy::copy(
            context.store.as_ref(),
            secondary.store.as_ref(),
            &options,
            Arc::new(|_| {}),
        )
        .await
        .map_err(uncopied)?;
        if copied.snapshots > 0 {
            info!(
                snapshots = copied.snapshots,
                bytes = copied.bytes,
                "copied backups to the second store"
            );
        }
        match copied.failed.first() {
            None => {
                context.tell_member(Report::Copied(chain));
                Ok(())
            }
            Some((name, error)) => {
                let action = match copied.failed.len() - 1 {
                    0 => format!("{name} can't be copied to the second store"),
                    others => format!("{name} and {others} more can't be copied to the second store"),
                };
                Err(SyncFailure::new(&action, error))
            }
        }
    }

    async fn report(&self, context: &BackupContext, result: Result<(), SyncFailure>) {
        let (has_failed, reason, message) = match result {
            Ok(()) => {
                let which = if context.store.encryption().is_on() {
                    "all encrypted"
                } else {
                    "all"
                };
                let message = format!("the second store contains {which} backups of the first store");
                (false, Reason::BackupSucceeded, message)
            }
            Err(SyncFailure { reason, message, .. }) => (true, reason, message),
        };
        context.set_finding(Check::Copied, Some(!has_failed), reason, &message);
        let is_new = if has_failed {
            self.reported.is_new_failure(reason)
        } else {
            self.reported.is_recovery()
        };
        if !is_new {
            return;
        }
        if has_failed {
            warn!(
                reason = reason.as_str(),
                message, "copying to the second store fails, trying again"
            );
        }
        let reason = if has_failed {
            reason
        } else {
            Reason::SecondaryBackupRecovered
        };
        context.publish(has_failed, "CopyBackups", reason, &message).await;
    }
}
