//! The flags that name a running etcd.

use std::{
    cmp::Reverse,
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    sync::Arc,
};

use etcd_backup::{
    etcd::{self, CALL_TIMEOUT, Endpoint, Password, TlsFiles, Trust, answer::Answer, endpoints::Endpoints},
    full::{self, FullError, SpooledSnapshot},
};
use etcd_storage::compression::Compression;
use futures::future::join_all;
use tracing::warn;

use super::error::{CliError, failed};

/// Environment variables that change etcdctl's endpoints or user, each with the flag to use instead. Ignoring them
/// could back up, or write to, the wrong etcd.
const UNSUPPORTED_VARIABLES: [(&str, &str); 2] = [
    ("ETCDCTL_DISCOVERY_SRV", "--endpoints"),
    ("ETCDCTL_AUTH_JWT_TOKEN", "--user"),
];

/// The etcd to connect to, with etcdctl's flags and variables.
#[derive(clap::Args)]
pub(crate) struct EtcdArgs {
    /// Client URLs of etcd members. The command uses one that answers.
    #[arg(
        long,
        value_name = "URL",
        env = unless_empty("ETCDCTL_ENDPOINTS"),
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    pub(super) endpoints: Vec<String>,
    /// CA certificate for verifying etcd's certificate. By default the system's CAs.
    #[arg(long, value_name = "FILE", env = unless_empty("ETCDCTL_CACERT"))]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", env = unless_empty("ETCDCTL_CERT"))]
    cert: Option<PathBuf>,
    /// Key of the client certificate.
    #[arg(long, value_name = "FILE", env = unless_empty("ETCDCTL_KEY"))]
    key: Option<PathBuf>,
    /// A user of etcd, as NAME or NAME:PASSWORD. Snapshots need the role root.
    #[arg(long, value_name = "NAME", env = unless_empty("ETCDCTL_USER"), hide_env_values = true)]
    user: Option<String>,
    /// The user's password. Prefer the environment variable: other users of the machine can see flags.
    #[arg(long, env = unless_empty("ETCDCTL_PASSWORD"), hide_env_values = true)]
    password: Option<String>,
}

impl std::fmt::Debug for EtcdArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EtcdArgs")
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

impl EtcdArgs {
    /// Chooses one of the members that the flags name. Fails, with the cause for each, if none has a quorum.
    pub(super) async fn reach(&self) -> Result<(Arc<Endpoints>, Answer), CliError> {
        let endpoints = Endpoints::new(self.endpoints()?);
        let answer = endpoints.choose().await.map_err(failed)?;
        Ok((Arc::new(endpoints), answer))
    }

    /// The members that the flags name. There is at least one.
    pub(crate) fn endpoints(&self) -> Result<Vec<Endpoint>, CliError> {
        if let Some((name, flag)) = UNSUPPORTED_VARIABLES
            .iter()
            .find(|(name, _)| variable(name).is_some())
        {
            return Err(CliError::Usage(format!(
                "{name} isn't supported: unset it, and use {flag}"
            )));
        }
        // etcdctl reads the list as CSV, whose fields may be quoted.
        let urls = self.endpoints.iter().map(|url| url.trim().trim_matches('"'));
        let urls: Vec<_> = urls.filter(|url| !url.is_empty()).collect();
        let (tls, password) = (self.tls()?, self.password());
        let implied = implied_scheme(urls.first().ok_or_else(no_endpoint)?, &tls);
        let endpoint = |url: &str| {
            let (scheme, address) = url.split_once("://").unwrap_or((implied, url));
            let tls = match scheme {
                "http" => None,
                "https" => Some(tls.clone()),
                _ => {
                    return Err(CliError::Usage(format!(
                        "--endpoints: {url} is neither http nor https"
                    )));
                }
            };
            Ok(Endpoint {
                url: format!("{scheme}://{address}"),
                tls,
                password: password.clone(),
            })
        };
        urls.iter().copied().map(endpoint).collect()
    }

    pub(super) async fn most_current(&self) -> Result<Endpoint, CliError> {
        let endpoints = self.most_current_first().await?;
        endpoints.into_iter().next().ok_or_else(no_endpoint)
    }

    /// Takes the snapshot from the first member that delivers one.
    pub(super) async fn fetch(
        &self,
        compression: Compression,
        temp: &Path,
    ) -> Result<SpooledSnapshot, CliError> {
        let mut failure = None;
        for endpoint in self.most_current_first().await? {
            if let Some(error) = failure.take() {
                warn!(%error, "failed to get a snapshot from a member, trying the next one");
            }
            let fetch = async { full::fetch(endpoint.connect().await?, compression, temp, None).await };
            failure = Some(match fetch.await {
                Err(FullError::Etcd(error)) => CliError::from(endpoint.diagnose(error).await),
                Err(error @ FullError::Damaged(_)) => {
                    CliError::Other(format!("{}: {error}", endpoint.url).into())
                }
                result => return Ok(result?),
            });
        }
        Err(failure.unwrap_or_else(no_endpoint))
    }

    /// The endpoints by their revisions: a member that is cut off from its peers still serves snapshots, of an old state.
    async fn most_current_first(&self) -> Result<Vec<Endpoint>, CliError> {
        let endpoints = self.endpoints()?;
        if endpoints.len() < 2 {
            return Ok(endpoints);
        }
        let revisions = join_all(endpoints.iter().map(revision)).await;
        let mut members: Vec<_> = endpoints.into_iter().zip(revisions).collect();
        members.sort_by_key(|(_, revision)| Reverse(*revision));
        Ok(members.into_iter().map(|(endpoint, _)| endpoint).collect())
    }

    /// The certificates for `https`.
    fn tls(&self) -> Result<TlsFiles, CliError> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(CliError::Usage(
                "give both --cert and --key, or neither".to_owned(),
            ));
        }
        let trust = if switch("ETCDCTL_INSECURE_SKIP_TLS_VERIFY") == Some(true) {
            warn!("etcd's certificate isn't verified, because ETCDCTL_INSECURE_SKIP_TLS_VERIFY is set");
            Trust::Any
        } else {
            self.cacert.clone().map_or(Trust::System, Trust::File)
        };
        let client = self.cert.clone().zip(self.key.clone());
        Ok(TlsFiles { trust, client })
    }

    fn password(&self) -> Option<Password> {
        let user = self.user.as_deref().filter(|user| !user.is_empty())?;
        let given = self.password.as_deref().filter(|password| !password.is_empty());
        let (user, secret) = match given {
            Some(password) => (user, password),
            None => user.split_once(':').unwrap_or((user, "")),
        };
        if secret.is_empty() {
            warn!(
                user,
                "ignoring the user, because no password is given: set ETCDCTL_PASSWORD"
            );
            return None;
        }
        Some(Password {
            user: user.to_owned(),
            secret: secret.to_owned(),
        })
    }
}

/// The scheme of URLs that have none. As with etcdctl, it is that of the first URL, or else `https` if anything asks for TLS.
fn implied_scheme<'a>(first_url: &'a str, tls: &TlsFiles) -> &'a str {
    let has_tls_settings = tls.client.is_some() || !matches!(tls.trust, Trust::System);
    match first_url.split_once("://") {
        Some((scheme, _)) => scheme,
        None if has_tls_settings || switch("ETCDCTL_INSECURE_TRANSPORT") == Some(false) => "https",
        None => "http",
    }
}

/// The value of an environment variable. Like etcdctl, treats an empty value as unset.
fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Hides an empty environment variable from clap, which would treat it as a value. An unset variable isn't hidden, so
/// that `--help` still lists it.
fn unless_empty(name: &'static str) -> Option<&'static str> {
    env::var_os(name)
        .is_none_or(|value| !value.is_empty())
        .then_some(name)
}

/// A boolean variable. These are Go's spellings of true, and etcdctl takes all else as false.
fn switch(name: &str) -> Option<bool> {
    variable(name).map(|value| matches!(value.to_str(), Some("1" | "t" | "T" | "true" | "True" | "TRUE")))
}

fn no_endpoint() -> CliError {
    CliError::Usage("--endpoints must contain at least one URL".to_owned())
}

/// The revision of a member, if it answers.
async fn revision(endpoint: &Endpoint) -> Option<i64> {
    let mut client = endpoint.connect().await.ok()?;
    let status = etcd::call("read etcd's status", CALL_TIMEOUT, client.status())
        .await
        .ok()?;
    Some(status.header()?.revision())
}
