//! Reads the newest chain back, each snapshot once. Retention relies on it, and a damaged chain is followed
//! by a new full snapshot.

pub(super) mod key_counts;

use std::{convert::Infallible, sync::Arc, time::Duration};

use api::{
    conditions::member as condition,
    v1alpha1::{ConditionStatus, find_condition},
};
use etcd_backup::{
    catalog::{Catalog, FindError, RestorePoint},
    verify::{Verdict, verify_snapshot},
};
use service::{Backoff, error_chain};
use snapstore::{ErrorKind, StoredSnapshot};
use tokio::{
    runtime::Handle,
    task::JoinError,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{context::BackupContext, prefix::PrefixClusters};
use crate::backup_handle::NewestChain;

/// The delay of the first verification: a new backup owner has more urgent work.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// How often new deltas are verified. A new full snapshot is verified at once.
const INTERVAL: Duration = Duration::from_hours(1);
/// Time until the next try if the store can't be read, or if new chains turn out to be damaged too.
const FIRST_RETRY: Duration = Duration::from_mins(1);
/// While the store can't be read, the last result is reported for this time.
const UNREADABLE_AFTER: Duration = Duration::from_hours(1);

/// What is known of the newest chain. The texts say why.
enum ChainVerdict {
    NoChain,
    /// Intact up to this revision.
    Intact(i64),
    Damaged(String),
    /// It can't be restored with the present keys or size limit.
    NeedsSetting(ErrorKind, String),
    /// It has snapshots from before encryption was switched on.
    Unencrypted,
    Unknown(String),
}

impl ChainVerdict {
    fn needs_new_chain(&self) -> bool {
        matches!(
            self,
            Self::Damaged(_) | Self::NeedsSetting(..) | Self::Unencrypted
        )
    }
}

pub(super) async fn run(context: &BackupContext) -> Infallible {
    sleep(FIRST_DELAY).await;
    let mut state = context.watch_state();
    context.metrics.set_chain_verified(false);
    let mut unreadable_since = None;
    let (mut was_unfit, mut backoff) = (false, Backoff::new(FIRST_RETRY, INTERVAL));
    loop {
        let full = state.borrow().chain.full.as_ref().map(|full| full.name.clone());
        let verdict = verify_newest_chain(context).await;
        let is_unknown = matches!(verdict, ChainVerdict::Unknown(_));
        let is_unfit = verdict.needs_new_chain();
        let unreadable_for = if is_unknown {
            unreadable_since.get_or_insert_with(Instant::now).elapsed()
        } else {
            unreadable_since = None;
            Duration::ZERO
        };
        report(context, verdict, unreadable_for).await;
        if is_unfit {
            context.begin_new_chain().await;
        }
        if is_unfit && was_unfit {
            // The new chain is no better: it isn't replaced at once, and later less and less often.
            sleep(backoff.next_wait()).await;
        } else {
            backoff.reset();
        }
        was_unfit = is_unfit;
        let delay = if is_unknown { FIRST_RETRY } else { INTERVAL };
        let new_full = state.wait_for(|state| {
            let newest = state.chain.full.as_ref();
            newest.map(|full| &full.name) != full.as_ref()
        });
        tokio::select! {
            // The sender exists as long as the context.
            _ = timeout(delay, new_full) => {}
            () = context.verified.recheck_requested() => {}
        }
    }
}

async fn verify_newest_chain(context: &BackupContext) -> ChainVerdict {
    let listing = match context.store.list().await {
        Ok(listing) => listing,
        Err(error) => return ChainVerdict::Unknown(error_chain(&error)),
    };
    context.verified.retain_listed(&listing);
    let listing = match PrefixClusters::read(context, &listing).await {
        Ok(clusters) => clusters.own_snapshots(context, listing),
        Err(error) => return ChainVerdict::Unknown(error_chain(&error)),
    };
    if NewestChain::new(&listing).full.is_none() {
        return ChainVerdict::NoChain;
    }
    // Manifests are checked each time: the keys for their signatures may have changed.
    let mut catalog = Catalog::new(listing);
    let plan = match catalog
        .find_plan(&context.store, &RestorePoint::Latest, false)
        .await
    {
        Ok(plan) => plan,
        Err(FindError::Plan(error)) => return ChainVerdict::Damaged(error_chain(&error)),
        Err(FindError::Store(error)) => return ChainVerdict::Unknown(error_chain(&error)),
    };
    match catalog.require_keys(&context.store, &plan.chain) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::EncryptionKeyMissing => {
            return ChainVerdict::NeedsSetting(error.kind(), error_chain(&error));
        }
        Err(error) => return ChainVerdict::Unknown(error_chain(&error)),
    }
    if context.store.encryption().is_on() {
        match catalog.is_encrypted(&context.store, &plan.chain).await {
            Ok(true) => {}
            Ok(false) => return ChainVerdict::Unencrypted,
            Err(error) => return ChainVerdict::Unknown(error_chain(&error)),
        }
    }
    for stored in catalog.snapshots(&plan.chain) {
        let name = &stored.name;
        match verify_once(context, stored).await {
            None => {}
            Some(Verdict::Intact { revision, warning }) => match warning {
                None => debug!(%name, revision, "verified"),
                Some(warning) => warn!(%name, revision, warning, "verified"),
            },
            Some(Verdict::Damaged { reason }) => return ChainVerdict::Damaged(format!("{name}: {reason}")),
            Some(Verdict::Unknown {
                reason,
                cause: Some(kind),
            }) if kind.needs_setting() => {
                return ChainVerdict::NeedsSetting(kind, format!("{name}: {reason}"));
            }
            Some(Verdict::Unknown { reason, .. }) => {
                return ChainVerdict::Unknown(format!("{name}: {reason}"));
            }
        }
    }
    match plan.left_out.first() {
        None => ChainVerdict::Intact(plan.chain.end),
        // A restore would use other snapshots and lose nothing, but the chain isn't what was stored.
        Some(snapshot) => ChainVerdict::Damaged(snapshot.to_string()),
    }
}

/// Verifies a snapshot, unless that was done before (`None`). The check continues if this steward stops being
/// the backup owner, and its result is kept; the next check waits for it.
async fn verify_once(context: &BackupContext, stored: &StoredSnapshot) -> Option<Verdict> {
    if context.verified.contains(&stored.name) {
        return None;
    }
    let reading = context.verified.lock_reading().await;
    if context.verified.contains(&stored.name) {
        return None;
    }
    let (store, verified) = (Arc::clone(&context.store), context.verified.clone());
    let (stored, metrics) = (stored.clone(), context.metrics.clone());
    let check = tokio::spawn(async move {
        let _reading = reading;
        let start = Instant::now();
        let checked = verify_snapshot(&store, &stored, &Handle::current()).await;
        let verdict = checked.unwrap_or_else(|error| interrupted(&error));
        if let Some(is_intact) = verdict.is_intact() {
            metrics.verified(stored.name.kind, is_intact, start.elapsed());
            if is_intact {
                verified.insert(stored.name);
            }
        }
        verdict
    });
    Some(check.await.unwrap_or_else(|error| interrupted(&error)))
}

fn interrupted(error: &JoinError) -> Verdict {
    Verdict::Unknown {
        reason: format!("the check broke off: {error}"),
        cause: None,
    }
}

async fn report(context: &BackupContext, verdict: ChainVerdict, unreadable_for: Duration) {
    let (status, reason, message) = match verdict {
        ChainVerdict::NoChain | ChainVerdict::Unencrypted => return,
        ChainVerdict::NeedsSetting(kind, why) => {
            warn!(why, "the newest backups can't be read with the present settings");
            (ConditionStatus::Unknown, kind.reason(), why)
        }
        ChainVerdict::Intact(revision) => (
            ConditionStatus::True,
            condition::VERIFIED,
            format!("the newest chain was read back, and is whole up to revision {revision}"),
        ),
        ChainVerdict::Unknown(why) => {
            warn!(why, "the newest backups can't be read back");
            context.metrics.set_chain_verified(false);
            if unreadable_for < UNREADABLE_AFTER {
                return;
            }
            (ConditionStatus::Unknown, condition::CHAIN_UNREADABLE, why)
        }
        ChainVerdict::Damaged(why) => {
            warn!(why, "the newest backups are damaged");
            (ConditionStatus::False, condition::CHAIN_DAMAGED, why)
        }
    };
    let was_intact = context.status.read(|member| {
        find_condition(&member.conditions, condition::BACKUP_VERIFIED)
            .is_none_or(|condition| condition.status == ConditionStatus::True)
    });
    let is_intact = status == ConditionStatus::True;
    context.metrics.set_chain_verified(is_intact);
    context
        .status
        .set_condition(condition::BACKUP_VERIFIED, status, reason, &message);
    if let Some(kubernetes) = &context.kubernetes {
        match (is_intact, was_intact) {
            (false, true) => kubernetes.warning_event("Verify", reason, &message).await,
            (true, false) => kubernetes.normal_event("Verify", reason, &message).await,
            _ => {}
        }
    }
}
