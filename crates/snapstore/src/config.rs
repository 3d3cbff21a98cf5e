//! The configuration of a store, except its credentials, which each provider reads itself.

pub use user_input::store_provider::StoreProvider as Provider;

use crate::{
    content::SizeLimit,
    encryption::Encryption,
    environment::Environment,
    error::{Result, invalid},
    retry::RetryPolicy,
};

/// What a process uses a store for. Decides the prefix of the store's environment variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum StoreRole {
    #[default]
    Primary,
    /// The store that a copy reads from.
    Source,
    /// The store with the second copy of the backups.
    Secondary,
}

impl StoreRole {
    pub fn env_prefix(self) -> &'static str {
        match self {
            Self::Primary => "",
            Self::Source => "SOURCE_",
            Self::Secondary => "SECONDARY_",
        }
    }
}

/// Which store to open, and how to connect to it.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    pub provider: Provider,
    /// Bucket, container or folder. If empty, the value of `STORAGE_CONTAINER`.
    pub container: String,
    /// Folder within the container; may be empty. The snapshots are in its folder `v2`.
    pub prefix: String,
    /// The path below the prefix of a plain snapshot file. The store then lists only that, as a full snapshot.
    pub file: Option<String>,
    /// URL of the store, if it isn't the provider's own.
    pub endpoint: Option<String>,
    pub role: StoreRole,
    /// Name of the Secret that has to provide the credentials, so that the identity of the pod or its node doesn't stand in.
    /// By default [`StoreConfig::mounted_secret`].
    pub secret: Option<String>,
    /// Allows plain http: others can read and change what is sent.
    pub allow_http: bool,
    pub retry: RetryPolicy,
    pub environment: Environment,
    pub encryption: Encryption,
    pub size_limit: SizeLimit,
}

impl StoreConfig {
    pub fn new(provider: Provider, container: impl Into<String>, prefix: impl Into<String>) -> Self {
        Self {
            provider,
            container: container.into(),
            prefix: prefix.into(),
            file: None,
            endpoint: None,
            role: StoreRole::Primary,
            secret: None,
            allow_http: false,
            retry: RetryPolicy::default(),
            environment: Environment::of_process(),
            encryption: Encryption::Off,
            size_limit: SizeLimit::default(),
        }
    }

    /// The name of the Secret that this pod has for the store.
    pub fn mounted_secret(&self) -> Option<&str> {
        self.env("STORE_SECRET")
    }

    /// The value of a variable, whose name gets the role's prefix.
    pub(crate) fn env(&self, name: &str) -> Option<&str> {
        self.environment.get(&format!("{}{name}", self.role.env_prefix()))
    }

    pub(crate) fn check_scheme(&self, endpoint: &str) -> Result<()> {
        check_scheme(endpoint, self.allow_http)
    }

    pub(crate) fn container(&self) -> Result<&str> {
        Some(self.container.as_str())
            .filter(|container| !container.is_empty())
            .or_else(|| self.env("STORAGE_CONTAINER"))
            .ok_or_else(|| {
                let variable = format!("{}STORAGE_CONTAINER", self.role.env_prefix());
                invalid(format!(
                    "no bucket or container is given: set one, or set the variable {variable}"
                ))
            })
    }

    /// The prefix of keys: empty, or with one slash at its end and none at its start.
    pub(crate) fn key_prefix(&self) -> Result<String> {
        let parts: Vec<_> = self.prefix.split('/').filter(|part| !part.is_empty()).collect();
        if parts.iter().any(|part| matches!(*part, "." | "..")) {
            return Err(invalid(format!(
                "store prefix {:?} must not contain a relative path segment (. or ..)",
                self.prefix
            )));
        }
        Ok(parts.iter().flat_map(|part| [*part, "/"]).collect())
    }
}

/// Fails for plain http unless it is allowed.
pub(crate) fn check_scheme(endpoint: &str, allow_http: bool) -> Result<()> {
    // Signers parse the URL in both ways, and panic if they can't.
    let url = endpoint
        .parse::<reqwest::Url>()
        .ok()
        .filter(|_| endpoint.parse::<http::Uri>().is_ok());
    match url.as_ref().map(reqwest::Url::scheme) {
        Some("http") if !allow_http => Err(invalid(
            "the endpoint is plain http, which needs to be allowed explicitly: pass --allow-http, or set the \
             store's endpointOverride in the Etcd to the http:// URL",
        )),
        Some("http" | "https") => Ok(()),
        _ => Err(invalid("the endpoint isn't an http or https URL")),
    }
}
