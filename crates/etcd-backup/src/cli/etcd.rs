//! The flags that name a running etcd.

use std::{
    cmp::Reverse,
    path::{Path, PathBuf},
};

use etcd_client::Client;
use etcd_storage::compression::Compression;
use futures::future::join_all;
use tracing::warn;

use super::error::CliError;
use crate::{
    etcd::{self, CALL_TIMEOUT, Endpoint, Password, TlsFiles},
    full::{self, FullError, SpooledSnapshot},
};

/// The etcd to connect to, with etcdctl's flags and variables.
#[derive(clap::Args)]
pub struct EtcdArgs {
    /// Client URLs of members. One that answers is used.
    #[arg(
        long,
        value_name = "URL",
        env = "ETCDCTL_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379"
    )]
    pub(super) endpoints: Vec<String>,
    /// Certificate of the authority that has signed etcd's certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires = "key")]
    cert: Option<PathBuf>,
    /// Key of the client certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// A user of etcd, as NAME or NAME:PASSWORD. Snapshots need the role root.
    #[arg(long, value_name = "NAME", env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// The user's password. Prefer the variable: other users of the machine can see flags.
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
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
    /// The members that the flags name. There is at least one.
    pub fn endpoints(&self) -> Result<Vec<Endpoint>, CliError> {
        let password = self.password();
        let urls = self.endpoints.iter().map(|url| url.trim());
        let endpoints = urls.filter(|url| !url.is_empty()).map(|url| {
            let (url, tls) = self.address(url)?;
            let password = password.clone();
            Ok(Endpoint { url, tls, password })
        });
        let endpoints: Vec<_> = endpoints.collect::<Result<_, CliError>>()?;
        if endpoints.is_empty() {
            return Err(no_endpoint());
        }
        Ok(endpoints)
    }

    /// Connects to the most current member.
    pub(super) async fn connect(&self) -> Result<Client, CliError> {
        let endpoints = self.most_current_first().await?;
        Ok(endpoints.first().ok_or_else(no_endpoint)?.connect().await?)
    }

    /// Takes the snapshot from the first member that delivers one.
    pub(super) async fn fetch(
        &self,
        compression: Compression,
        temp: &Path,
    ) -> Result<SpooledSnapshot, CliError> {
        let mut failure = no_endpoint();
        for endpoint in self.most_current_first().await? {
            let fetch = async { full::fetch(endpoint.connect().await?, compression, temp, None).await };
            match fetch.await {
                Err(error @ (FullError::Etcd(_) | FullError::Damaged(_))) => {
                    warn!(url = endpoint.url, %error, "this member gave no snapshot");
                    failure = error.into();
                }
                result => return Ok(result?),
            }
        }
        Err(failure)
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

    /// The URL with its scheme, and its certificates. As with etcdctl, certificates imply `https` for a URL without a scheme.
    fn address(&self, url: &str) -> Result<(String, Option<TlsFiles>), CliError> {
        let has_certificates = self.cacert.is_some() || self.cert.is_some();
        let implied = if has_certificates { "https" } else { "http" };
        let (scheme, rest) = url.split_once("://").unwrap_or((implied, url));
        let tls = match (scheme, &self.cacert) {
            ("http", _) => None,
            ("https", Some(ca)) => Some(TlsFiles {
                ca: ca.clone(),
                client: self.cert.clone().zip(self.key.clone()),
            }),
            ("https", None) => return Err(CliError::Usage("https needs --cacert".to_owned())),
            _ => {
                return Err(CliError::Usage(format!(
                    "--endpoints: {url} is neither http nor https"
                )));
            }
        };
        Ok((format!("{scheme}://{rest}"), tls))
    }

    fn password(&self) -> Option<Password> {
        let user = self.user.as_deref()?;
        let given = self.password.as_deref().map(|password| (user, password));
        let Some((user, secret)) = given.or_else(|| user.split_once(':')) else {
            warn!(
                user,
                "the user has no password, and isn't used: set ETCDCTL_PASSWORD"
            );
            return None;
        };
        Some(Password {
            user: user.to_owned(),
            secret: secret.to_owned(),
        })
    }
}

fn no_endpoint() -> CliError {
    CliError::Usage("--endpoints names no URL".to_owned())
}

/// The revision of a member, if it answers.
async fn revision(endpoint: &Endpoint) -> Option<i64> {
    let mut client = endpoint.connect().await.ok()?;
    let status = etcd::call("read the status", CALL_TIMEOUT, client.status())
        .await
        .ok()?;
    Some(status.header()?.revision())
}
