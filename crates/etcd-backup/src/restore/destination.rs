//! Decides whether a cluster can serve restored data that is intact: with its authentication, its quota and its volume.
//!
//! # Invariants
//!
//! - Data that is known to have been protected by authentication doesn't come back unprotected, unless the user accepts
//!   that. Only full snapshots have the authentication state, so a restore can silently undo that it was enabled.
//! - Data isn't restored if the stewards are known to have no login for it. They could neither back it up nor manage
//!   its members.
//!
//! # Example
//!
//! A full snapshot is taken at 10:00, authentication is enabled at 10:05, and the manifest of a delta at 10:06 records
//! that. All volumes are lost before the next full snapshot. The restored database would have the keys of 10:06 with
//! authentication off, so the restore is refused with `AuthenticationLost`. It goes ahead once the stewards manage
//! authentication themselves ([`Credentials::Own`]), or the user sets [`Destination::allows_auth_loss`].

use etcd_storage::auth::{Accounts, AuthState};
use serde::Serialize;

use super::{plan::Plan, refusal::Refusal};
use crate::etcd::Login;

/// The cluster that is to start on the restored data.
#[derive(Debug, Clone, Default)]
pub struct Destination {
    /// The kind of credentials that the stewards have. `None` if that isn't known, as on the command line.
    pub credentials: Option<Credentials>,
    /// The logins that the stewards have. `None` where only their kind is known, as in the Job of a proof.
    pub logins: Option<Vec<Login>>,
    /// Whether the user accepts data without the authentication that the cluster had.
    pub allows_auth_loss: bool,
    pub replaces: Replaces,
    /// etcd's quota in bytes.
    pub quota: Option<u64>,
    /// The bytes that a member's volume has for the database, beside etcd's WAL. Set only if the data is restored
    /// elsewhere than on that volume.
    pub volume: Option<u64>,
}

/// What the stewards can log in to etcd with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    /// The cluster is new, or the restore is only a test.
    #[default]
    Nothing,
    /// The cluster is down, and the backups are all that is left.
    LostData,
    /// The cluster is serving, with this authentication state, which is more current than any manifest.
    Serving(AuthState),
}

impl Destination {
    /// Checks what the manifests tell about the authentication, before anything is downloaded.
    pub fn admit(&self, plan: &Plan) -> Result<(), Refusal> {
        plan.auth()
            .map_or(Ok(()), |auth| self.check_auth(plan, auth).map(drop))
    }

    /// Checks the authentication state `auth` and the `size` of the restored database. Returns the warnings.
    pub fn check(&self, plan: &Plan, auth: AuthState, size: u64) -> Result<Vec<String>, Refusal> {
        let mut warnings = Vec::from_iter(self.check_auth(plan, auth)?.map(str::to_owned));
        if let Some(room) = self.volume.filter(|room| size > *room) {
            return Err(Refusal::VolumeTooSmall(format!(
                "a database of {} MiB, since only {} MiB remain after reserving space for etcd's write-ahead \
                 log",
                size.div_ceil(1 << 20),
                room >> 20
            )));
        }
        if let Some(quota) = self.quota.filter(|quota| size > *quota) {
            let refusal = Refusal::QuotaTooSmall { size, quota };
            if self.replaces != Replaces::LostData {
                return Err(refusal);
            }
            // The backups are the last copy. A cluster above its quota still serves reads and deletions, which is
            // better than staying down.
            warnings.push(refusal.to_string());
        }
        Ok(warnings)
    }

    /// Checks that at least one of the logins can administer the restored database, whose users are `accounts`.
    pub fn check_logins(&self, accounts: &Accounts) -> Result<(), Refusal> {
        let gets_in = |logins: &Vec<Login>| logins.iter().any(|login| login.check(accounts).is_ok());
        if accounts.state.enabled && !self.logins.as_ref().is_none_or(gets_in) {
            return Err(Refusal::CredentialsMissing);
        }
        Ok(())
    }

    /// Refuses data that would lock the stewards out, or that would lose its protection. Otherwise returns a warning,
    /// if one is due.
    fn check_auth(&self, plan: &Plan, restored: AuthState) -> Result<Option<&'static str>, Refusal> {
        // This estimate saves a download, and is the only check if the logins aren't known. If they are, `check_logins`
        // has the last word.
        let is_locked_out = match self.credentials {
            Some(Credentials::None | Credentials::Certificate) if self.logins.is_some() => {
                self.logins.as_ref().is_some_and(Vec::is_empty)
            }
            Some(Credentials::None) => true,
            Some(Credentials::Certificate) => {
                // If the steward that took the snapshot used a password, a certificate is assumed not to suffice.
                plan.full.metadata().is_some_and(|full| full.auth == Some(true))
            }
            Some(Credentials::Password) | None => false,
            Some(Credentials::Own) => {
                // The stewards switch authentication and add their own user, so neither danger exists.
                let before = match self.replaces {
                    Replaces::Serving(present) => Some(present),
                    Replaces::Nothing | Replaces::LostData => plan.newest_auth,
                };
                return Ok((before != Some(restored)).then_some(
                    "users and roles are restored from the full snapshot. Druid reapplies those that \
                     EtcdUsers define; repeat any later changes to other users and roles",
                ));
            }
        };
        if restored.enabled && is_locked_out {
            return Err(Refusal::CredentialsMissing);
        }
        if let Replaces::Serving(present) = self.replaces {
            if present.enabled && !restored.enabled {
                return Err(Refusal::AuthenticationLost {
                    cause: "it is on in the running cluster",
                    remedy: "Choose a later state, or set spec.etcd.authentication to true, so that Druid \
                         enables authentication in the restored data",
                });
            }
            return Ok((present != restored).then_some("users, roles and passwords are reverted too"));
        }
        let auth = RestoredAuth::of(restored, plan.newest_auth);
        // An Etcd with a password is meant to have authentication, which may have been enabled after the last snapshot.
        // Only a cluster that has never had a user or a role is assumed not to have done that.
        let is_never_used = auth == RestoredAuth::Current && restored == AuthState::INITIAL;
        let may_be_lost =
            !restored.enabled && !is_never_used && self.credentials == Some(Credentials::Password);
        if self.allows_auth_loss || !(auth == RestoredAuth::Lost || may_be_lost) {
            return Ok(auth.warning());
        }
        Err(Refusal::AuthenticationLost {
            cause: match auth {
                RestoredAuth::Lost => "the cluster enabled it after the full snapshot",
                _ => {
                    "the Etcd sets spec.etcd.authSecretRef, so authentication may have been enabled after \
                     the last snapshot"
                }
            },
            remedy: match self.credentials {
                Some(_) => {
                    "Set spec.etcd.authentication to true, so that the restored data is protected. To \
                     restore without authentication, set spec.backup.restoreWithoutAuthentication"
                }
                None => {
                    "To restore the data anyway, add --without-authentication, and enable authentication \
                     before clients can connect"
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
    /// Compares the restored state with the newest one that manifests record, [`Plan::newest_auth`].
    pub fn of(restored: AuthState, newest: Option<AuthState>) -> Self {
        match newest {
            None => Self::Unproven,
            Some(newest) if restored >= newest => Self::Current,
            Some(newest) if newest.enabled && !restored.enabled => Self::Lost,
            Some(_) => Self::Outdated,
        }
    }

    /// The warning for users, unless the state is current.
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::Unproven => Some(
                "users, roles and authentication are restored from the full snapshot, and the backups don't \
                 record whether they changed after that snapshot: check them, and repeat any later changes",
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
            // Authentication was disabled just as the full snapshot began.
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
