//! Checks offline whether a login can administer a database, against the users that are stored in that database.

use std::fmt;

use etcd_storage::auth::{Accounts, ROOT};

/// The credentials that a client presents to an etcd with authentication enabled.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// A client certificate. etcd takes its common name for the user.
    Certificate {
        user: String,
    },
}

/// Why a login can't administer a database. The message continues a sentence that begins with the user's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoginFault {
    #[error("doesn't exist")]
    NoUser,
    #[error("has a different password")]
    WrongPassword,
    #[error("lacks the role root")]
    NotRoot,
}

impl Login {
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        let (user, password) = (user.into(), password.into());
        Self::Password { user, password }
    }

    pub fn user(&self) -> &str {
        match self {
            Self::Password { user, .. } | Self::Certificate { user } => user,
        }
    }

    /// Checks that the user exists, that a password matches, and that the user has the role `root`, which snapshots and
    /// membership changes need. Checking a password with bcrypt blocks for about a tenth of a second.
    pub fn check(&self, accounts: &Accounts) -> Result<(), LoginFault> {
        let user = accounts.users.get(self.user()).ok_or(LoginFault::NoUser)?;
        if let Self::Password { password, .. } = self
            && !bcrypt::verify(password, &user.password).unwrap_or(false)
        {
            return Err(LoginFault::WrongPassword);
        }
        let is_root = user.roles.iter().any(|role| role == ROOT);
        is_root.then_some(()).ok_or(LoginFault::NotRoot)
    }
}

/// Omits the password, which must not get into logs.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self::Password { .. } => "Password",
            Self::Certificate { .. } => "Certificate",
        };
        f.debug_tuple(kind).field(&self.user()).finish()
    }
}
