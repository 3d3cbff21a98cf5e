//! The logins that a steward can try: those that the spec gives, and earlier ones that its Secret or its volume has kept.

use std::path::Path;

use api::steward::{auth, tls};
pub use etcd_backup::etcd::Login;
use user_input::saved_text;
use x509_parser::pem::Pem;

use super::{Connector, EtcdError};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Logins {
    /// The stewards' own user, with `spec.etcd.authentication: true`.
    pub own: Option<Login>,
    /// The login of `spec.etcd.authSecretRef`.
    pub named: Option<Login>,
    /// The client certificate, if etcd serves with TLS.
    pub certificate: Option<Login>,
    /// Earlier values of `own` and `named` that the database has accepted.
    pub kept: Vec<Login>,
}

impl Logins {
    /// The logins that the spec gives now. The others last only until one of these works.
    pub fn of_spec(&self) -> impl Iterator<Item = &Login> {
        self.own.iter().chain(&self.named).chain(&self.certificate)
    }

    pub fn all(&self) -> impl Iterator<Item = &Login> {
        self.of_spec().chain(&self.kept)
    }
}

impl Connector {
    /// The logins for the etcd that runs.
    pub fn logins(&self) -> Logins {
        self.logins_at(&self.running_url())
    }

    /// The logins for an etcd that would start now.
    pub fn next_logins(&self) -> Logins {
        self.logins_at(&self.local_url)
    }

    fn logins_at(&self, url: &str) -> Logins {
        let has_tls = url.starts_with("https:");
        let user = has_tls.then(|| common_name(&self.client_tls.join(tls::CLIENT_CERT)));
        Logins {
            certificate: user.flatten().map(|user| Login::Certificate { user }),
            ..self.password_logins()
        }
    }

    fn password_logins(&self) -> Logins {
        let own = self.user.wanted_password();
        let kept = self.previous_login().into_iter().chain(self.user.kept_logins());
        Logins {
            own: own.map(|password| Login::password(auth::STEWARD, password)),
            named: self.named_login().ok().flatten(),
            certificate: None,
            kept: kept.collect(),
        }
    }

    /// The names and passwords to try, the more likely ones first. Each wrong one costs etcd a bcrypt hash.
    pub(super) fn passwords(&self) -> Vec<(String, String)> {
        let Logins { own, named, kept, .. } = self.password_logins();
        let mut passwords = Vec::new();
        for login in self.user.proven().into_iter().chain(kept).chain(own).chain(named) {
            if let Login::Password { user, password } = login {
                let pair = (user, password);
                if !passwords.contains(&pair) {
                    passwords.push(pair);
                }
            }
        }
        passwords
    }

    /// The login of `spec.etcd.authSecretRef`.
    pub fn named_login(&self) -> Result<Option<Login>, EtcdError> {
        self.login_in(auth::USERNAME, auth::PASSWORD)
    }

    /// The login that `spec.etcd.authSecretRef` had before its last change, until the present one is known to work.
    pub fn previous_login(&self) -> Option<Login> {
        self.login_in(auth::PREVIOUS_USERNAME, auth::PREVIOUS_PASSWORD)
            .ok()
            .flatten()
    }

    /// The ID by which the steward reports that it doesn't need the [previous login](Self::previous_login).
    pub fn previous_login_id(&self) -> Option<String> {
        std::fs::read_to_string(self.auth.as_ref()?.join(auth::PREVIOUS_ID)).ok()
    }

    /// The login under these keys of the Secret.
    fn login_in(&self, user: &str, password: &str) -> Result<Option<Login>, EtcdError> {
        let Some(folder) = self.auth.as_ref().filter(|folder| folder.join(user).exists()) else {
            return Ok(None);
        };
        let read = |key: &str| {
            let path = folder.join(key);
            let text = std::fs::read(&path).and_then(|bytes| saved_text::decode(&bytes));
            text.map_err(|source| EtcdError::Credentials { path, source })
        };
        let (user, password) = (read(user)?, read(password)?);
        // Spaces may be part of a password.
        let password = password.trim_matches(['\r', '\n']);
        Ok(Some(Login::password(saved_text::trim(&user), password)))
    }
}

/// The common name of the first certificate in a file.
fn common_name(file: &Path) -> Option<String> {
    let text = saved_text::decode(&std::fs::read(file).ok()?).ok()?;
    let mut blocks = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
    let block = blocks.find(|block| block.label == "CERTIFICATE")?;
    let certificate = block.parse_x509().ok()?;
    // Of several common names, Go takes the last.
    let name = certificate.subject().iter_common_name().last()?;
    name.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connector(folder: &Path, url: &str) -> Connector {
        Connector {
            auth: Some(folder.to_owned()),
            client_tls: folder.to_owned(),
            ..Connector::plain(url)
        }
    }

    #[test]
    fn the_named_login_is_read_without_the_line_end() {
        let dir = tempfile::tempdir().unwrap();
        let connector = connector(dir.path(), "http://127.0.0.1:1");
        assert_eq!(connector.named_login().unwrap(), None);
        std::fs::write(dir.path().join(auth::USERNAME), "root").unwrap();
        let missing = connector.named_login().unwrap_err();
        assert!(missing.to_string().contains(auth::PASSWORD));
        std::fs::write(dir.path().join(auth::PASSWORD), "a b\n").unwrap();
        assert_eq!(
            connector.named_login().unwrap(),
            Some(Login::password("root", "a b"))
        );
    }

    #[test]
    fn a_certificate_is_a_login_only_with_tls() {
        let dir = tempfile::tempdir().unwrap();
        let leaf = testkit::pki::Authority::new().unwrap().user("admin").unwrap();
        std::fs::write(dir.path().join(tls::CLIENT_CERT), leaf.certificate).unwrap();
        let certificate = |url| connector(dir.path(), url).logins().certificate;
        assert_eq!(certificate("https://127.0.0.1:1").unwrap().user(), "admin");
        assert_eq!(certificate("http://127.0.0.1:1"), None);
    }
}
