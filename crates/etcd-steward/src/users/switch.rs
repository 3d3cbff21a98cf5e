//! Follows `spec.etcd.authentication`. Each steward reports what its database has, and the leader's switches. All state is in
//! the database, so another steward can go on after any step. With `true`, a steward that is locked out lets itself in again,
//! unless [another one](super::other_stewards) gets in.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use api::{
    steward::auth::STEWARD,
    v1alpha1::{EtcdMemberStatus, MemberAuthentication, MemberRole, USER_SUFFIX},
};
use etcd_storage::auth::{Accounts, KnownAccounts, ROOT};
use rand::distr::{Alphanumeric, SampleString as _};
use service::{Backoff, Reason as _, error_chain};
use sha2::{Digest as _, Sha256};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::warn;

use super::{
    COMMIT_DELAY, PasswordChecks, UsersError, carry_out,
    changes::{self, Password},
    check_own_cluster,
    login_check::LoginCheck,
    other_stewards::{OtherStewards, may_unlock, must_stand_in},
    unlock::unlock,
};
use crate::{
    etcd::logins::Login,
    member::{MemberContext, is_locked_out, is_ready},
};

/// etcd has no watch for users. A check reads a few pages of the local database.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(30);
/// So many checks in a row may fail without a Warning: a restart of etcd or an election interrupts them.
const USUAL_FAILURES: u32 = 3;
/// The pause after a look at the others' records, or after proposals, during a lock-out.
const UNLOCK_INTERVAL: Duration = Duration::from_secs(2);

/// The accounts, and whether the cluster has foreign voters.
type HashInputs = (Arc<Accounts>, bool);

#[derive(Debug)]
pub struct Switch {
    context: MemberContext,
    /// `spec.etcd.authentication`.
    wanted: Option<bool>,
    known: Option<KnownAccounts>,
    /// The last [`users_hash`], with its inputs.
    hashed: Option<(HashInputs, Option<String>)>,
    passwords: PasswordChecks,
    logins: LoginCheck,
    others: OtherStewards,
}

impl Switch {
    pub fn new(context: MemberContext) -> Self {
        Self {
            wanted: context.connector.user.authentication,
            context,
            known: None,
            hashed: None,
            passwords: PasswordChecks::default(),
            logins: LoginCheck::default(),
            others: OtherStewards::default(),
        }
    }

    pub async fn run(mut self) -> Infallible {
        let mut changes = self.context.status.subscribe();
        let mut retries = Backoff::new(CHECK_INTERVAL, MAX_RETRY);
        loop {
            let has_led = self.context.status.read(leads);
            if let Err(error) = Box::pin(self.check(has_led)).await {
                let note = error_chain(&error);
                warn!(error = note, "failed to follow spec.etcd.authentication");
                if retries.failures() >= USUAL_FAILURES {
                    self.context
                        .warning_event("Authenticate", error.reason(), &note)
                        .await;
                }
                sleep(retries.next_wait()).await;
            } else {
                retries.reset();
                // A new cluster is open from its first election until it is switched.
                let election = changes.wait_for(|status| leads(status) != has_led);
                drop(timeout(CHECK_INTERVAL, election).await);
            }
        }
    }

    async fn check(&mut self, leads: bool) -> Result<(), UsersError> {
        let password = self.context.connector.user.wanted_password();
        let prepared = password.as_ref().map(|_| MemberAuthentication::Prepared);
        let status = self.context.status.clone();
        let accounts = self.read_accounts().await;
        self.logins.run(&self.context, accounts.as_ref().ok()).await;
        let accounts = match accounts {
            Ok(accounts) => accounts,
            Err(error) if leads && self.wanted.is_some() => return Err(error),
            // There is no database yet.
            Err(_) => {
                status.update(|status| status.authentication = status.authentication.take().or(prepared));
                return Ok(());
            }
        };
        let is_enabled = accounts.state.enabled;
        let is_kept = is_enabled && (accounts.users.contains_key(STEWARD) || self.wanted == Some(false));
        let users_hash = self.users_hash(&accounts);
        status.update(|status| {
            status.authentication = is_kept.then_some(MemberAuthentication::Enabled).or(prepared);
            status.observed_users_hash = users_hash;
        });
        let own = password.as_deref().unwrap_or_default();
        let change = self.passwords.compare(&accounts, STEWARD, own).await;
        let is_accepted = !is_enabled || (password.is_some() && change == Password::Keep);
        let user = &self.context.connector.user;
        // A full volume is no reason to leave the cluster open.
        let recorded = if is_accepted {
            user.record(password.as_deref())
        } else {
            Ok(())
        };
        let recorded = recorded.and_then(|()| self.logins.record(&self.context));
        if self.logins.is_locked_out() {
            if password.is_some() {
                self.end_lock_out(&accounts, change).await?;
            }
        } else if check_own_cluster(&self.context).is_ok() {
            let change = password.is_some().then_some(change);
            if leads {
                self.switch(&accounts, change).await?;
            } else if let Some(change) = change {
                Box::pin(self.stand_in(&accounts, change)).await?;
            }
        }
        Ok(recorded?)
    }

    async fn read_accounts(&mut self) -> Result<Arc<Accounts>, UsersError> {
        let (data_dir, last) = (self.context.data_dir.clone(), self.known.take());
        let read = spawn_blocking(move || KnownAccounts::read(&data_dir, last)).await;
        let known = read.unwrap_or_else(|aborted| Err(aborted.into()));
        Ok(Arc::clone(
            &self.known.insert(known.map_err(UsersError::Database)?).accounts,
        ))
    }

    fn users_hash(&mut self, accounts: &Arc<Accounts>) -> Option<String> {
        let has_foreign_voters = check_own_cluster(&self.context).is_err();
        let inputs = (Arc::clone(accounts), has_foreign_voters);
        self.hashed.take_if(|(hashed, _)| *hashed != inputs);
        let hash = || (inputs, users_hash(accounts, has_foreign_voters));
        self.hashed.get_or_insert_with(hash).1.clone()
    }

    /// Any steward may do this: without a login, it may not know whether it leads.
    async fn end_lock_out(&mut self, accounts: &Accounts, password: Password<'_>) -> Result<(), UsersError> {
        let context = &self.context;
        if !context
            .status
            .read(|status| is_locked_out(status) && is_ready(status))
        {
            return Ok(());
        }
        if may_unlock(&self.others.read(context).await) {
            Box::pin(unlock(context, accounts, password)).await?;
        }
        sleep(UNLOCK_INTERVAL).await;
        Ok(())
    }

    /// Repairs the stewards' user if the leader's steward is locked out, and this one still has a login.
    async fn stand_in(&mut self, accounts: &Accounts, password: Password<'_>) -> Result<(), UsersError> {
        let context = &self.context;
        let gets_in = context.connector.user.proven().is_some() && context.status.read(is_ready);
        if !gets_in || changes::to_enabled(accounts, password, []).is_empty() {
            return Ok(());
        }
        if must_stand_in(&self.others.read(context).await) {
            self.switch(accounts, Some(password)).await?;
        }
        sleep(UNLOCK_INTERVAL).await;
        Ok(())
    }

    /// `password` is `None` while this steward has none.
    async fn switch(&self, accounts: &Accounts, password: Option<Password<'_>>) -> Result<(), UsersError> {
        let connector = &self.context.connector;
        let (named, unknown);
        let changes = match (self.wanted, password) {
            (Some(true), Some(password)) if accounts.state.enabled || self.are_all_prepared().await => {
                named = connector.named_login()?;
                // Unlike a user without a password, this one can be given another.
                unknown = Alphanumeric.sample_string(&mut rand::rng(), 32);
                let mut others = BTreeMap::from([(ROOT, unknown.as_str())]);
                if let Some(Login::Password { user, password }) = &named {
                    others.insert(user, password);
                }
                changes::to_enabled(accounts, password, others)
            }
            (Some(false), _) => changes::to_disabled(accounts),
            _ => return Ok(()),
        };
        if !changes.is_empty() {
            let mut client = connector.local().await?;
            for change in changes {
                carry_out(&mut client, change).await?;
            }
            sleep(COMMIT_DELAY).await;
        }
        Ok(())
    }

    /// Whether no steward would be locked out. One whose etcd has never run gets the password with its pod.
    async fn are_all_prepared(&self) -> bool {
        let Some(kubernetes) = &self.context.kubernetes else {
            return true;
        };
        let records = kubernetes.member_statuses().await;
        records.iter().all(|(_, record)| match record {
            Ok(Some(status)) => status.authentication.is_some() || status.id.is_none(),
            Ok(None) => true,
            Err(_) => false,
        })
    }
}

fn leads(status: &EtcdMemberStatus) -> bool {
    status.role == Some(MemberRole::Leader)
}

/// Changes when the access of an EtcdUser may have changed. `None` if the database has nothing of one. Changes that were
/// deferred are due when the cluster ceases to have foreign voters.
fn users_hash(accounts: &Accounts, has_foreign_voters: bool) -> Option<String> {
    let is_own = |name: &str| name.ends_with(USER_SUFFIX);
    let users: Vec<_> = accounts
        .users
        .values()
        .filter(|user| is_own(&user.name))
        .collect();
    let roles: Vec<_> = accounts
        .roles
        .values()
        .filter(|role| is_own(&role.name))
        .collect();
    let text = || {
        format!(
            "{:?}",
            (accounts.state.enabled, has_foreign_voters, &users, &roles)
        )
    };
    (!users.is_empty() || !roles.is_empty()).then(|| hex::encode(&Sha256::digest(text())[..8]))
}
