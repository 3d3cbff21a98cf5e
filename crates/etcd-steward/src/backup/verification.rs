//! Reads the newest chain back, each snapshot once. Retention relies on it, and a damaged chain is followed
//! by a new full snapshot.

pub(super) mod key_counts;

use std::{convert::Infallible, time::Duration};

use api::{
    conditions::member as condition,
    v1alpha1::{ConditionStatus, find_condition},
};
use etcd_backup::{
    restore::{Backups, Credentials, Destination, OnDamage, Plan, Purpose, Refusal, Replaces, Rules},
    verify::Verdict,
};
use etcd_storage::auth::Accounts;
use service::{Backoff, error_chain};
use snapstore::{Error, ErrorKind, Listing, StoredSnapshot};
use tokio::{
    task::{JoinError, spawn_blocking},
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{context::BackupContext, prefix::PrefixClusters, secrets};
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
    /// It is intact, and a restore would refuse its authentication. A new chain would have the same.
    Refused(Refusal),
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
        let login = (context.connector.login(), context.connector.next_logins());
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
        // Other credentials may begin or end a refusal, and cause no snapshot.
        let new_login = async {
            while (context.connector.login(), context.connector.next_logins()) == login {
                sleep(secrets::CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = new_login => {}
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
    judge(context, listing).await.unwrap_or_else(|refusal| {
        let why = error_chain(&refusal);
        match (refusal.missing_setting(), refusal) {
            (Some(kind), _) => ChainVerdict::NeedsSetting(kind, why),
            (None, Refusal::NoChain { .. } | Refusal::Unusable(_)) => ChainVerdict::Damaged(why),
            (None, _) => ChainVerdict::Unknown(why),
        }
    })
}

/// Manifests are checked each time: the keys for their signatures may have changed.
async fn judge(context: &BackupContext, listing: Listing) -> Result<ChainVerdict, Refusal> {
    let rules = Rules {
        on_damage: OnDamage::Refuse,
        ..Rules::newest(Purpose::Check, None)
    };
    let mut backups = Backups::of_listing(&context.store, listing, rules).await?;
    if context.store.encryption().is_on() && !is_encrypted(context, &backups.plan().await?).await? {
        return Ok(ChainVerdict::Unencrypted);
    }
    let plan = verify_once(context, backups).await?;
    // This comes last, since retention needs the snapshots verified either way.
    let destination = Destination {
        credentials: Some(context.connector.login()),
        logins: Some(context.connector.next_logins().of_spec().cloned().collect()),
        accepts_open: context.settings.may_lose_auth,
        replaces: Replaces::LostData,
        ..Destination::default()
    };
    let data_dir = context.settings.data_dir.clone();
    let verdict = spawn_blocking(move || {
        let accounts = data_dir.and_then(|data_dir| Accounts::of_data_dir(&data_dir).ok());
        admit(destination, &plan, accounts)
            .map_or_else(ChainVerdict::Refused, |()| ChainVerdict::Intact(plan.revision))
    });
    Ok(verdict
        .await
        .unwrap_or_else(|error| ChainVerdict::Unknown(error.to_string())))
}

/// Decides as a restore would, without one. The running database has `accounts`, which are those of the full snapshot if the
/// revisions of their authentication are equal. Otherwise a new full snapshot is due, and only the kind of the logins is checked.
fn admit(mut destination: Destination, plan: &Plan, accounts: Option<Accounts>) -> Result<(), Refusal> {
    match accounts.filter(|accounts| Some(accounts.state) == plan.auth()) {
        // The restore would make the stewards' user.
        _ if destination.credentials == Some(Credentials::Own) => {}
        Some(accounts) => destination.check_logins(&accounts)?,
        None => destination.logins = None,
    }
    destination.admit(plan)
}

/// Of the snapshots without a manifest, only the full one is looked at.
async fn is_encrypted(context: &BackupContext, plan: &Plan) -> snapstore::Result<bool> {
    if plan.snapshots().any(|snapshot| {
        snapshot
            .metadata()
            .is_some_and(|metadata| metadata.encryption.is_none())
    }) {
        return Ok(false);
    }
    Ok(plan.full.manifest.is_some() || context.store.is_encrypted(&plan.full.stored).await?)
}

/// Verifies the snapshots that weren't verified before. The check continues if this steward stops being the backup owner,
/// and its results are kept; the next check waits for it.
async fn verify_once(context: &BackupContext, mut backups: Backups) -> Result<Plan, Refusal> {
    let reading = context.verified.lock_reading().await;
    let (verified, metrics) = (context.verified.clone(), context.metrics.clone());
    let (intact, mut start) = (verified.names(), Instant::now());
    let record = move |stored: &StoredSnapshot, verdict: &Verdict| {
        if let Verdict::Intact { revision, warning } = verdict {
            match warning {
                None => debug!(name = %stored.name, revision, "verified"),
                Some(warning) => warn!(name = %stored.name, revision, warning, "verified"),
            }
            verified.insert(stored.name.clone());
        }
        if let Some(is_intact) = verdict.is_intact() {
            metrics.verified(stored.name.kind, is_intact, start.elapsed());
        }
        start = Instant::now();
    };
    let check = tokio::spawn(async move {
        let _reading = reading;
        backups.verify(intact, record).await
    });
    let broke_off =
        |error: JoinError| Error::new(ErrorKind::Other, "verify the newest chain", error.to_string());
    check.await.map_err(broke_off)?
}

async fn report(context: &BackupContext, verdict: ChainVerdict, unreadable_for: Duration) {
    let (status, reason, message) = match verdict {
        ChainVerdict::NoChain | ChainVerdict::Unencrypted => return,
        ChainVerdict::NeedsSetting(kind, why) => {
            warn!(why, "the newest backups can't be read with the present settings");
            (ConditionStatus::Unknown, kind.reason(), why)
        }
        ChainVerdict::Refused(refusal) => (
            ConditionStatus::False,
            refusal.reason(),
            format!("the newest chain is whole, but a restore would be refused: {refusal}"),
        ),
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
