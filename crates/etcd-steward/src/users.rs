//! Keeps etcd's authentication, and the users that Druid makes. They are compared in the member's own database, which
//! takes no request, and written only where they differ: each write voids all JWTs, and causes a full snapshot.

mod access;
mod changes;
mod login_check;
mod other_stewards;
pub mod switch;
mod unlock;

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use api::conditions::member::LOCKED_OUT;
use etcd_client::{Client, PermissionType, RoleRevokePermissionOptions, UserAddOptions};
use etcd_storage::auth::Accounts;
use service::Reason;
use steward_proto::v1::{ApplyUsersResponse, User};
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::info;

use self::changes::{Change, Password};
use crate::{
    etcd::{CALL_TIMEOUT, Consistency, EtcdError, call, list_members, revision},
    member::{MemberContext, foreign_voters},
    volume::VolumeError,
};

/// The time after which the database has all that etcd has applied.
const COMMIT_DELAY: Duration = Duration::from_millis(250);
/// No further user is begun after this time. Each password takes a tenth of a second, and callers wait for ten.
const CALL_BUDGET: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("read the users in the database")]
    Database(#[source] io::Error),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The stewards of another Etcd may have the same user.
    #[error(
        "Druid's user isn't made while the cluster has voters that aren't this Etcd's: correct spec.etcd.authSecretRef"
    )]
    ForeignVoters,
    #[error("make Druid's user through etcd's port for peers")]
    Unlock(#[source] io::Error),
}

impl Reason for UsersError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Etcd(error) if error.is_login_refused() => LOCKED_OUT,
            _ => "UsersNotApplied",
        }
    }
}

/// Clones share their state.
#[derive(Debug, Clone)]
pub struct Users {
    context: MemberContext,
    /// Held while the users of EtcdUsers are applied.
    passwords: Arc<Mutex<PasswordChecks>>,
}

impl Users {
    pub fn new(context: MemberContext) -> Self {
        Self {
            context,
            passwords: Arc::default(),
        }
    }

    /// Makes these the only users of EtcdUsers, as far as the time of a call allows. Foreign voters may belong to another
    /// Etcd with EtcdUsers of its own, so nothing is taken away while there are any.
    pub async fn apply(&self, wanted: &[User]) -> Result<ApplyUsersResponse, UsersError> {
        let mut passwords = self.passwords.lock().await;
        let mut client = self.context.connector.local().await?;
        // The member may be behind, or cut off.
        revision(&mut client).await?;
        sleep(COMMIT_DELAY).await;
        let accounts = accounts(&self.context).await?;
        // The list comes after the users: whoever has made one of them is in it.
        let listed = list_members(&mut client, Consistency::Local).await?;
        let is_shared = !foreign_voters::among(&self.context, listed.members()).is_empty();
        let deadline = Instant::now() + CALL_BUDGET;
        let mut response = ApplyUsersResponse {
            authentication_enabled: accounts.state.enabled,
            ..ApplyUsersResponse::default()
        };
        for removal in changes::removals(&accounts, wanted)
            .into_iter()
            .filter(|_| !is_shared)
        {
            if Instant::now() > deadline {
                return Ok(response);
            }
            carry_out(&mut client, removal).await?;
        }
        for user in wanted {
            if Instant::now() > deadline {
                return Ok(response);
            }
            let password = passwords.compare(&accounts, &user.name, &user.password).await;
            let mut due = changes::of_user(&accounts, user, password);
            if is_shared && changes::keep_additions(&accounts, user, password, &mut due) {
                response.deferred_users.push(user.name.clone());
            }
            for change in due {
                carry_out(&mut client, change).await?;
            }
        }
        passwords.0.retain(|name, _| accounts.users.contains_key(name));
        response.complete = true;
        Ok(response)
    }
}

/// Isn't cached by the revision of the authentication, since a restore can bring other users with the same one.
async fn accounts(context: &MemberContext) -> Result<Accounts, UsersError> {
    let data_dir = context.data_dir.clone();
    let read = spawn_blocking(move || Accounts::of_data_dir(&data_dir)).await;
    read.unwrap_or_else(|aborted| Err(aborted.into()))
        .map_err(UsersError::Database)
}

fn check_own_cluster(context: &MemberContext) -> Result<(), UsersError> {
    let is_own = context.status.read(|status| status.foreign_voters.is_empty());
    is_own.then_some(()).ok_or(UsersError::ForeignVoters)
}

/// The last comparison for each user, because bcrypt is slow on purpose: hash and password, and whether they match.
#[derive(Default)]
struct PasswordChecks(HashMap<String, ((String, String), bool)>);

/// Omits the passwords, which must not get into logs.
impl std::fmt::Debug for PasswordChecks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordChecks").finish_non_exhaustive()
    }
}

impl PasswordChecks {
    /// Finds out what is to be done for a user to have this password. An empty one asks for nothing.
    async fn compare<'a>(&mut self, accounts: &Accounts, name: &str, password: &'a str) -> Password<'a> {
        if password.is_empty() {
            return Password::Keep;
        }
        let Some(user) = accounts.users.get(name) else {
            return Password::Set(password);
        };
        let pair = (user.password.clone(), password.to_owned());
        let matches = match self.0.get(name) {
            Some((compared, matches)) if *compared == pair => *matches,
            _ => {
                let (hash, password) = pair.clone();
                let verified = spawn_blocking(move || bcrypt::verify(password, &hash)).await;
                matches!(verified, Ok(Ok(true)))
            }
        };
        self.0.insert(name.to_owned(), (pair, matches));
        if matches {
            Password::Keep
        } else {
            Password::Set(password)
        }
    }
}

async fn carry_out(client: &mut Client, change: Change<'_>) -> Result<(), EtcdError> {
    info!(?change, "changing etcd's authentication");
    let request = async {
        match change {
            Change::Enable => client.auth_enable().await.map(drop),
            Change::Disable => client.auth_disable().await.map(drop),
            Change::AddUser(name, Password::Keep) => {
                let options = UserAddOptions::new().with_no_pwd();
                client.user_add(name, "", Some(options)).await.map(drop)
            }
            Change::AddUser(name, Password::Set(password)) => {
                client.user_add(name, password, None).await.map(drop)
            }
            Change::SetPassword(_, Password::Keep) => Ok(()),
            Change::SetPassword(name, Password::Set(password)) => {
                client.user_change_password(name, password).await.map(drop)
            }
            Change::DeleteUser(name) => client.user_delete(name).await.map(drop),
            Change::GrantRole(user, role) => client.user_grant_role(user, role).await.map(drop),
            Change::RevokeRole(user, role) => client.user_revoke_role(user, role).await.map(drop),
            Change::AddRole(name) => client.role_add(name).await.map(drop),
            Change::DeleteRole(name) => client.role_delete(name).await.map(drop),
            Change::Permit(role, wanted) => {
                let access = PermissionType::try_from(wanted.access).unwrap_or_default();
                let permission =
                    etcd_client::Permission::new(access, wanted.key).with_range_end(wanted.range_end);
                client.role_grant_permission(role, permission).await.map(drop)
            }
            Change::Revoke(role, stored) => {
                let range = RoleRevokePermissionOptions::new().with_range_end(stored.range_end);
                client
                    .role_revoke_permission(role, stored.key, Some(range))
                    .await
                    .map(drop)
            }
        }
    };
    call("change users or roles", CALL_TIMEOUT, Box::pin(request)).await
}
