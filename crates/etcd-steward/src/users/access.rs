//! Decides which login the steward uses for its etcd. The functions are pure.
//! See docs/design/0052-users.md#logins-are-checked-against-the-database.
//!
//! # Invariants
//!
//! - Only the users in the database decide whether a login works. The spec, a manifest or TLS can't tell, because users
//!   also come with restored data, and change with `etcdctl`.
//! - A login that has worked stays in use until one of the spec works. Otherwise a wrong edit would stop the backups.
//!
//! # Example
//!
//! The steward logs in as `root`. Somebody points `spec.etcd.authSecretRef` at the user `app`, which lacks the role
//! `root`. The stewards' Secret keeps the previous login, so the result is [`Access::Fallback`]: the steward goes on as
//! `root`, and reports what is wrong with `app`. Once `app` has the role, the result is [`Access::Granted`].

use etcd_storage::auth::Accounts;

use crate::etcd::logins::{Login, Logins};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Access {
    /// Authentication is off.
    Open,
    /// The login that the spec asks for works.
    Granted(Login),
    /// Only another login works. The text says what is wrong with those of the spec.
    Fallback(Login, String),
    /// No login works. The text says what is wrong with those of the spec.
    LockedOut(String),
}

impl Access {
    /// Tries the logins of the spec, and then the fallbacks. This is slow: each password costs a bcrypt hash.
    pub(super) fn evaluate(accounts: &Accounts, logins: &Logins) -> Self {
        if !accounts.state.enabled {
            return Self::Open;
        }
        // If the spec names a login, the certificate counts only as a fallback, so that a broken named login is
        // reported.
        let certificate = logins.certificate.as_ref().filter(|_| logins.named.is_none());
        let mut faults = Vec::new();
        for (login, source) in [
            (logins.own.as_ref(), "spec.etcd.authentication"),
            (logins.named.as_ref(), "spec.etcd.authSecretRef"),
            (certificate, "the client certificate"),
        ] {
            let Some(login) = login else { continue };
            match login.check(accounts) {
                Ok(()) => return Self::Granted(login.clone()),
                Err(fault) => faults.push(format!("user {} of {source} {fault}", login.user())),
            }
        }
        if logins.own.is_none() && logins.named.is_none() {
            faults.push("spec.etcd.authSecretRef isn't set".to_owned());
        }
        let mut others = logins.kept.iter().chain(&logins.certificate);
        match others.find(|login| login.check(accounts).is_ok()) {
            Some(login) => Self::Fallback(login.clone(), faults.join(", and ")),
            None => Self::LockedOut(faults.join(", and ")),
        }
    }

    pub(super) fn login(&self) -> Option<&Login> {
        match self {
            Self::Granted(login) | Self::Fallback(login, _) => Some(login),
            Self::Open | Self::LockedOut(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_storage::auth::User;

    use super::*;

    #[test]
    fn an_old_login_stays_until_the_new_one_works() {
        let mut accounts = Accounts::default();
        accounts.state.enabled = true;
        for (name, role) in [("root", "root"), ("admin", "root"), ("app", "app")] {
            let user = User {
                password: bcrypt::hash("right", 4).unwrap(),
                roles: vec![role.to_owned()],
                ..User::default()
            };
            accounts.users.insert(name.to_owned(), user);
        }
        let right = |user| Some(Login::password(user, "right"));
        let wrong = || Some(Login::password("root", "wrong"));
        for (named, kept, certificate, expected) in [
            (right("admin"), right("root"), None, "granted to admin"),
            (
                wrong(),
                right("root"),
                None,
                "root, since user root of spec.etcd.authSecretRef has a different password",
            ),
            (
                right("app"),
                right("root"),
                None,
                "root, since user app of spec.etcd.authSecretRef lacks the role root",
            ),
            (
                None,
                right("root"),
                None,
                "root, since spec.etcd.authSecretRef isn't set",
            ),
            (None, right("root"), Some("admin"), "granted to admin"),
            (
                right("nobody"),
                None,
                Some("admin"),
                "admin, since user nobody of spec.etcd.authSecretRef doesn't exist",
            ),
            (
                None,
                None,
                Some("app"),
                "locked out, since user app of the client certificate lacks the role root",
            ),
            (wrong(), wrong(), None, "locked out, since user root of"),
        ] {
            let logins = Logins {
                own: None,
                named,
                certificate: certificate.map(|user: &str| Login::Certificate {
                    user: user.to_owned(),
                }),
                kept: Vec::from_iter(kept),
            };
            let found = match Access::evaluate(&accounts, &logins) {
                Access::Open => "open".to_owned(),
                Access::Granted(login) => format!("granted to {}", login.user()),
                Access::Fallback(login, why) => format!("{}, since {why}", login.user()),
                Access::LockedOut(why) => format!("locked out, since {why}"),
            };
            assert!(found.starts_with(expected), "{logins:?}: {found}");
            assert_eq!(Access::evaluate(&Accounts::default(), &logins), Access::Open);
        }
    }
}
