//! What can keep a cluster from serving data that is intact: its authentication, its quota and its volume.

use etcd_storage::auth::{Accounts, AuthState};
use serde::Serialize;

use super::{plan::Plan, refusal::Refusal};
use crate::etcd::Login;

/// The cluster that is to start on the restored data.
#[derive(Debug, Clone, Default)]
pub struct Destination {
    /// `None` if that isn't known, as on the command line.
    pub credentials: Option<Credentials>,
    /// The logins that the stewards have. `None` where only their kind is known, as in the Job of a proof.
    pub logins: Option<Vec<Login>>,
    /// Whether the user accepts data without the authentication that the cluster had.
    pub accepts_open: bool,
    pub replaces: Replaces,
    /// etcd's quota in bytes.
    pub quota: Option<u64>,
    /// Bytes of a member's volume that etcd's log leaves to the database, if the data is restored elsewhere.
    pub volume: Option<u64>,
}

/// What the stewards can log in to etcd with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Credentials {
    /// Nothing.
    None,
    /// A client certificate, whose common name may be a user of etcd.
    Certificate,
    /// The name and the password of a user.
    Password,
    /// They switch authentication on or off in the restored data, and add a user of their own.
    Own,
}

/// What the restored data takes the place of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Replaces {
    /// The cluster is new, or only a trial.
    #[default]
    Nothing,
    /// The cluster is down, and the backups are all that is left.
    LostData,
    /// The cluster serves, with this authentication. That tells more than the manifests.
    Serving(AuthState),
}

impl Destination {
    /// Checks what the manifests tell about the authentication, before anything is downloaded.
    pub fn admit(&self, plan: &Plan) -> Result<(), Refusal> {
        plan.auth()
            .map_or(Ok(()), |auth| self.check_auth(plan, auth).map(drop))
    }

    /// Checks the authentication and the size of the state that `plan` gives. Returns what users have to know.
    pub fn check(&self, plan: &Plan, auth: AuthState, size: u64) -> Result<Vec<String>, Refusal> {
        let mut warnings = Vec::from_iter(self.check_auth(plan, auth)?.map(str::to_owned));
        if let Some(room) = self.volume.filter(|room| size > *room) {
            return Err(Refusal::VolumeTooSmall(format!(
                "a database of {} MiB, since etcd's log leaves only {} MiB",
                size.div_ceil(1 << 20),
                room >> 20
            )));
        }
        if let Some(quota) = self.quota.filter(|quota| size > *quota) {
            let refusal = Refusal::QuotaTooSmall { size, quota };
            if self.replaces != Replaces::LostData {
                return Err(refusal);
            }
            // A full cluster serves reads and deletions, which is better than none.
            warnings.push(refusal.to_string());
        }
        Ok(warnings)
    }

    /// Checks that one of the logins gets into the restored database, whose users are `accounts`.
    pub fn check_logins(&self, accounts: &Accounts) -> Result<(), Refusal> {
        let gets_in = |logins: &Vec<Login>| logins.iter().any(|login| login.check(accounts).is_ok());
        if accounts.state.enabled && !self.logins.as_ref().is_none_or(gets_in) {
            return Err(Refusal::CredentialsMissing);
        }
        Ok(())
    }

    fn check_auth(&self, plan: &Plan, restored: AuthState) -> Result<Option<&'static str>, Refusal> {
        // This only saves a download, or stands in for unknown logins. `check_logins` decides.
        let is_locked_out = match self.credentials {
            Some(Credentials::None | Credentials::Certificate) if self.logins.is_some() => {
                self.logins.as_ref().is_some_and(Vec::is_empty)
            }
            Some(Credentials::None) => true,
            Some(Credentials::Certificate) => {
                plan.full.metadata().is_some_and(|full| full.auth == Some(true))
            }
            Some(Credentials::Password) | None => false,
            Some(Credentials::Own) => {
                let before = match self.replaces {
                    Replaces::Serving(present) => Some(present),
                    Replaces::Nothing | Replaces::LostData => plan.newest_auth,
                };
                return Ok((before != Some(restored)).then_some(
                    "users and roles are those of the full snapshot. Druid sets those of EtcdUsers again; repeat later \
                     changes of any others",
                ));
            }
        };
        if restored.enabled && is_locked_out {
            return Err(Refusal::CredentialsMissing);
        }
        if let Replaces::Serving(present) = self.replaces {
            if present.enabled && !restored.enabled {
                return Err(Refusal::AuthenticationLost {
                    cause: "it is on in the cluster",
                    remedy: "Choose a later state, or set spec.etcd.authentication to true, so that it stays on",
                });
            }
            return Ok((present != restored).then_some("users, roles and passwords go back too"));
        }
        let auth = RestoredAuth::of(restored, plan.newest_auth);
        // With users, authentication may have been enabled after the last snapshot.
        let is_never_used = auth == RestoredAuth::Current && restored == AuthState::INITIAL;
        let may_be_lost =
            !restored.enabled && !is_never_used && self.credentials == Some(Credentials::Password);
        if self.accepts_open || !(auth == RestoredAuth::Lost || may_be_lost) {
            return Ok(auth.warning());
        }
        Err(Refusal::AuthenticationLost {
            cause: match auth {
                RestoredAuth::Lost => "the cluster enabled it later",
                _ => {
                    "the Etcd has spec.etcd.authSecretRef, so it may have been enabled after the last snapshot"
                }
            },
            remedy: match self.credentials {
                Some(_) => {
                    "Set spec.etcd.authentication to true, so that it comes back protected. To do without, set \
                     spec.backup.restoreWithoutAuthentication"
                }
                None => {
                    "To restore it all the same, add --without-authentication, and enable it before clients can connect"
                }
            },
        })
    }
}

/// Whether a restore has brought back the cluster's users, roles and authentication. It has those of its full snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum RestoredAuth {
    /// As the cluster had them at its newest snapshot.
    Current,
    /// No manifest says what the cluster had.
    Unproven,
    /// The cluster has changed them since the full snapshot.
    Outdated,
    /// The cluster has enabled authentication since the full snapshot: anybody could read the restored data.
    Lost,
}

impl RestoredAuth {
    /// `newest`: see [`Plan::newest_auth`].
    pub fn of(restored: AuthState, newest: Option<AuthState>) -> Self {
        match newest {
            None => Self::Unproven,
            Some(newest) if restored >= newest => Self::Current,
            Some(newest) if newest.enabled && !restored.enabled => Self::Lost,
            Some(_) => Self::Outdated,
        }
    }

    /// What users have to know.
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::Unproven => Some(
                "users, roles and authentication are those of the full snapshot, and no manifest says whether they \
                 changed after it",
            ),
            Self::Outdated => {
                Some("users, roles or passwords changed after the full snapshot: make these changes again")
            }
            Self::Lost => {
                Some("authentication was enabled after the full snapshot, and is off in the restored data")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_the_restored_state_with_the_newest() {
        let state = |revision, enabled| AuthState { revision, enabled };
        for (restored, newest, expected) in [
            (state(3, true), None, RestoredAuth::Unproven),
            (state(3, true), Some(state(3, true)), RestoredAuth::Current),
            // It was disabled while the full snapshot began.
            (state(4, false), Some(state(3, true)), RestoredAuth::Current),
            (state(3, true), Some(state(5, true)), RestoredAuth::Outdated),
            (state(3, true), Some(state(4, false)), RestoredAuth::Outdated),
            (state(3, false), Some(state(3, true)), RestoredAuth::Lost),
        ] {
            assert_eq!(
                RestoredAuth::of(restored, newest),
                expected,
                "{restored:?} {newest:?}"
            );
        }
    }
}
