//! Decides whether the newest chain could be restored, by reading it back, and reports that as
//! [`Check::Verified`], which is the condition `BackupVerified` of a member.
//!
//! # Invariants
//!
//! - The check uses the planner of a real restore, but accepts no detour around a damaged snapshot. A check of its own
//!   could pass a chain that a restore refuses.
//! - A full snapshot counts as verified only after its content was read from the store. Retention deletes older chains
//!   on that basis.
//! - A chain that is damaged, doesn't open with the present settings, or lacks the required encryption is replaced by a
//!   new full snapshot. A store that can't be read proves nothing, and causes only a retry.
//!
//! # Example
//!
//! The chain has a full snapshot at revision 100, and the deltas 101-120 and 121-140. A new backup owner reads the
//! chain, and finds the first delta truncated. `BackupVerified` becomes false, and a full snapshot at revision 150
//! begins a new chain. That snapshot is verified at once, and the condition becomes true again.

pub(super) mod key_counts;

use std::{convert::Infallible, time::Duration};

use etcd_storage::auth::Accounts;
use process_basics::{Backoff, error_chain};
use reason_codes::Reason;
use snapstore::{Error, ErrorKind, Listing, StoredSnapshot};
use tokio::{
    task::{JoinError, spawn_blocking},
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    context::BackupContext,
    member::{Check, Member},
    prefix::PrefixClusters,
    secrets,
};
use crate::{
    continuous::handle::NewestChain,
    etcd::Login,
    restore::{Backups, Credentials, Destination, OnDamage, Plan, Purpose, Refusal, Replaces, Rules},
    verify::Verdict,
};

/// The delay of the first verification: a new backup owner has more urgent work.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// How often new deltas are verified. A new full snapshot is verified at once.
const INTERVAL: Duration = Duration::from_hours(1);
/// Time until the next try if the store can't be read, or if new chains turn out to be damaged too.
const FIRST_RETRY: Duration = Duration::from_mins(1);
/// While the store can't be read, the last result is reported for this time.
const UNREADABLE_AFTER: Duration = Duration::from_hours(1);

/// The result of one verification of the newest chain. The strings give the cause.
enum ChainVerdict {
    NoChain,
    /// The chain is intact up to this revision.
    Intact(i64),
    Damaged(String),
    /// The chain can't be restored with the present keys or size limit.
    NeedsSetting(ErrorKind, String),
    /// The chain has snapshots from before encryption was switched on.
    Unencrypted,
    /// The chain is intact, but a restore would be refused because of its authentication. A new chain wouldn't help.
    Refused(Refusal),
    /// The check couldn't be completed, as when the store is down.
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
        let login = restore_logins(context);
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
            // The replacement is unfit too. Without a backoff, a store that damages every upload would cause full
            // snapshots without end.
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
        // New credentials for etcd can change whether a restore is refused, but cause no snapshot that would wake this
        // loop.
        let new_login = async {
            while restore_logins(context) == login {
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

/// How a steward would log in after a restore. `None` if no steward has to: Druid doesn't run the cluster.
fn restore_logins(context: &BackupContext) -> Option<(Credentials, Vec<Login>)> {
    context.member().map(Member::restore_logins)
}

async fn verify_newest_chain(context: &BackupContext) -> ChainVerdict {
    let listing = match context.current_listing().await {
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
    let checked = check_restorable(context, listing).await;
    checked.unwrap_or_else(|refusal| {
        let why = error_chain(&refusal);
        match (refusal.missing_setting(), refusal) {
            (Some(kind), _) => ChainVerdict::NeedsSetting(kind, why),
            (None, Refusal::NoChain { .. } | Refusal::Unusable(_)) => ChainVerdict::Damaged(why),
            (None, _) => ChainVerdict::Unknown(why),
        }
    })
}

/// Checks the encryption, the content and the authentication of the newest chain in `listing`. The content of each
/// snapshot is read only once, but manifests are checked each time, because the signing keys may have changed.
async fn check_restorable(context: &BackupContext, listing: Listing) -> Result<ChainVerdict, Refusal> {
    let rules = Rules {
        on_damage: OnDamage::Refuse,
        ..Rules::newest(Purpose::Check, None)
    };
    let mut backups = Backups::of_listing(&context.store, listing, rules).await?;
    if context.store.encryption().is_on() && !is_encrypted(context, &backups.plan().await?).await? {
        return Ok(ChainVerdict::Unencrypted);
    }
    let plan = verify_once(context, backups).await?;
    // Authentication is checked last, because retention needs the snapshots verified even if a restore would be
    // refused.
    let (credentials, logins) = restore_logins(context).unzip();
    let destination = Destination {
        credentials,
        logins,
        allows_auth_loss: context.settings.may_lose_auth,
        replaces: Replaces::LostData,
        ..Destination::default()
    };
    let data_dir = context.settings.data_dir.clone();
    let verdict = spawn_blocking(move || {
        let accounts = data_dir.and_then(|data_dir| Accounts::of_data_dir(&data_dir).ok());
        check_authentication(destination, &plan, accounts)
            .map_or_else(ChainVerdict::Refused, |()| ChainVerdict::Intact(plan.revision))
    });
    Ok(verdict
        .await
        .unwrap_or_else(|error| ChainVerdict::Unknown(error.to_string())))
}

/// Checks whether a restore would accept the authentication in the backups, without restoring them.
///
/// `accounts` are the users and roles of the running database. They stand in for those of the full snapshot if both
/// have the same state of authentication. Otherwise a new full snapshot is due anyway, and only the kind of the
/// credentials is checked.
fn check_authentication(
    mut destination: Destination,
    plan: &Plan,
    accounts: Option<Accounts>,
) -> Result<(), Refusal> {
    match accounts.filter(|accounts| Some(accounts.state) == plan.auth()) {
        // A restore creates the stewards' own user, so its login can't fail.
        _ if destination.credentials == Some(Credentials::Own) => {}
        Some(accounts) => destination.check_logins(&accounts)?,
        None => destination.logins = None,
    }
    destination.admit(plan)
}

/// Whether all snapshots of the plan are encrypted, according to their manifests. A full snapshot without a manifest is
/// inspected in the store. Deltas without one aren't checked.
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

/// Reports the verdict, and publishes an Event when the check begins or ceases to pass.
/// `unreadable_for` is how long the verdict has been `Unknown`.
async fn report(context: &BackupContext, verdict: ChainVerdict, unreadable_for: Duration) {
    let (passed, reason, message) = match verdict {
        ChainVerdict::NoChain | ChainVerdict::Unencrypted => return,
        ChainVerdict::NeedsSetting(kind, why) => {
            warn!(why, "the newest backups can't be read with the present settings");
            (None, kind.reason(), why)
        }
        ChainVerdict::Refused(refusal) => (
            Some(false),
            refusal.reason(),
            format!("the newest backup chain is intact, but a restore would be refused: {refusal}"),
        ),
        ChainVerdict::Intact(revision) => (
            Some(true),
            Reason::Verified,
            format!("the newest backup chain was read back, and is intact up to revision {revision}"),
        ),
        ChainVerdict::Unknown(why) => {
            warn!(why, "the newest backups can't be read back");
            context.metrics.set_chain_verified(false);
            if unreadable_for < UNREADABLE_AFTER {
                return;
            }
            (None, Reason::ChainUnreadable, why)
        }
        ChainVerdict::Damaged(why) => {
            warn!(why, "the newest backups are damaged");
            (Some(false), Reason::ChainDamaged, why)
        }
    };
    let is_intact = passed == Some(true);
    context.metrics.set_chain_verified(is_intact);
    let before = context.set_finding(Check::Verified, passed, reason, &message);
    if is_intact != before.is_none_or(|before| before.has_passed()) {
        context.publish(!is_intact, "Verify", reason, &message).await;
    }
}
