//! The flags that name a store. Credentials come from files that the environment names, never from flags.

use std::{env, path::PathBuf, sync::Arc};

use snapstore::{
    Encryption, Provider, SizeLimit, SnapshotStore, StoreConfig, StoreRole,
    manifest::{SignaturePolicy, Signing},
};

use super::{error::CliError, output::Output};

/// The flags of every command that works on one store.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct StoreArgs {
    #[arg(long = "store-provider", value_name = "PROVIDER")]
    #[arg(help = format!("{}. By default $STORAGE_PROVIDER. Required, unless the command reads a file instead of a store", Provider::choices()))]
    provider: Option<Provider>,
    /// Bucket or container; for the provider Local, a folder (absolute, or relative to $HOME). By default
    /// $STORAGE_CONTAINER.
    #[arg(long = "store-container", value_name = "NAME", default_value = "", hide_default_value = true)]
    container: String,
    /// Folder within the container. By default $STORAGE_PREFIX. If the prefix is empty, the folder v2/ is at the top
    /// of the container.
    #[arg(long = "store-prefix", value_name = "PREFIX")]
    prefix: Option<String>,
    /// Endpoint of the store, if it isn't the provider's own. By default $STORAGE_ENDPOINT.
    #[arg(long = "store-endpoint", value_name = "URL")]
    endpoint: Option<String>,
    /// Allow plain http: others on the network can read and change what is sent.
    #[arg(long, env = "STORAGE_ALLOW_HTTP", value_parser = clap::builder::BoolishValueParser::new())]
    allow_http: bool,
    #[command(flatten)]
    signing: SigningArgs,
    /// File with age secret keys, or a folder of such files. All keys are used to decrypt, and the last one by name
    /// encrypts new snapshots. `copy` doesn't encrypt or re-encrypt snapshots.
    #[arg(long, value_name = "PATH", env = "SNAPSHOT_ENCRYPTION_KEYS")]
    encryption_keys: Option<PathBuf>,
    /// Refuse snapshots that decompress to more than this size.
    #[arg(long, value_name = "BYTES", env = "SNAPSHOT_MAX_SIZE", default_value_t = SizeLimit::DEFAULT_BYTES)]
    max_snapshot_size: u64,
}

#[derive(Debug, Clone, clap::Args)]
struct SigningArgs {
    /// Folder with the snapshot signing keys, one per file. The last key by name signs new snapshots.
    #[arg(long, value_name = "FOLDER", env = "SNAPSHOT_SIGNING_KEYS")]
    signing_keys: Option<PathBuf>,
    /// How to check signatures: Required uses only signed snapshots, IfPresent rejects wrong signatures, and Ignore
    /// checks none. By default Required with --signing-keys, and IfPresent without.
    #[arg(long, value_name = "WHICH", env = "SNAPSHOT_SIGNATURES")]
    signatures: Option<SignaturePolicy>,
}

impl SigningArgs {
    fn signing(&self) -> Signing {
        Signing {
            keys: self.signing_keys.clone(),
            signatures: self.signatures,
        }
    }
}

/// The store to copy from.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct SourceArgs {
    #[arg(id = "source-store-provider", long, env = "SOURCE_STORAGE_PROVIDER", value_name = "PROVIDER", help = Provider::choices())]
    provider: Provider,
    /// Bucket or container. By default $SOURCE_STORAGE_CONTAINER.
    #[arg(
        id = "source-store-container",
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    container: String,
    /// Folder within the container.
    #[arg(
        id = "source-store-prefix",
        long,
        env = "SOURCE_STORAGE_PREFIX",
        value_name = "PREFIX",
        default_value = "",
        hide_default_value = true
    )]
    prefix: String,
    /// Endpoint of the store, if it isn't the provider's own.
    #[arg(id = "source-store-endpoint", long, env = "SOURCE_STORAGE_ENDPOINT", value_name = "URL")]
    endpoint: Option<String>,
}

impl StoreArgs {
    pub(crate) fn open(&self) -> Result<Arc<SnapshotStore>, CliError> {
        self.open_as(StoreRole::Primary)
    }

    /// Opens the store without the variables for its provider, prefix and endpoint. They name the store of the
    /// running etcd, which must not become the target of a copy by accident.
    pub(super) fn open_by_flags(&self) -> Result<Arc<SnapshotStore>, CliError> {
        self.open_with(StoreRole::Primary, |_| None)
    }

    /// Opens the store with the credentials that the environment has for this role.
    pub(super) fn open_as(&self, role: StoreRole) -> Result<Arc<SnapshotStore>, CliError> {
        // These variables are read here instead of by clap, because they must not conflict with the flags that name a
        // file instead of a store.
        self.open_with(role, |name| {
            env::var(format!("{}{name}", role.env_prefix()))
                .ok()
                .filter(|value| !value.is_empty())
        })
    }

    fn open_with(
        &self,
        role: StoreRole,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Arc<SnapshotStore>, CliError> {
        let provider = match (self.provider, variable("STORAGE_PROVIDER")) {
            (Some(provider), _) => Ok(provider),
            (None, Some(name)) => name.parse().map_err(|error| format!("STORAGE_PROVIDER: {error}")),
            (None, None) => Err("no backup store is given: set --store-provider".to_owned()),
        };
        let prefix = self.prefix.clone().or_else(|| variable("STORAGE_PREFIX"));
        let config = StoreConfig {
            endpoint: self.endpoint.clone().or_else(|| variable("STORAGE_ENDPOINT")),
            role,
            ..StoreConfig::new(
                provider.map_err(CliError::Usage)?,
                &self.container,
                prefix.unwrap_or_default(),
            )
        };
        self.open_with_settings(config)
    }

    pub(super) fn encryption(&self) -> Encryption {
        self.encryption_keys
            .clone()
            .map_or(Encryption::Off, Encryption::Keys)
    }

    fn open_with_settings(&self, place: StoreConfig) -> Result<Arc<SnapshotStore>, CliError> {
        let max_size = self.max_snapshot_size;
        let config = StoreConfig {
            allow_http: self.allow_http,
            encryption: self.encryption(),
            size_limit: SizeLimit::new(move || max_size),
            ..place
        };
        Ok(Arc::new(config.open(&self.signing.signing())?))
    }
}

impl SourceArgs {
    /// Opens the store with the settings of `target` for plain http, keys and sizes.
    pub(super) fn open(&self, target: &StoreArgs) -> Result<Arc<SnapshotStore>, CliError> {
        let config = StoreConfig {
            endpoint: self.endpoint.clone(),
            role: StoreRole::Source,
            ..StoreConfig::new(self.provider, &self.container, &self.prefix)
        };
        target.open_with_settings(config)
    }
}
