//! The kinds of object stores, and how people spell them.

use std::{fmt, str::FromStr};

/// A kind of object store.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum StoreProvider {
    S3,
    /// Azure Blob Storage.
    Abs,
    Gcs,
    Swift,
    Oss,
    /// Dell EMC ECS, with its S3 API.
    Ecs,
    /// OpenShift Container Storage, with its S3 API.
    Ocs,
    Local,
}

/// The provider isn't supported.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unsupported storage provider {0:?}: use {choices}", choices = StoreProvider::choices())]
pub struct UnknownStoreProvider(pub String);

/// Every spelling that a manifest may have. The first is the canonical one, as in etcd-backup-restore.
const PROVIDERS: [(StoreProvider, &[&str]); 8] = [
    (StoreProvider::S3, &["S3", "s3", "aws", "stackit"]),
    (StoreProvider::Abs, &["ABS", "abs", "azure"]),
    (StoreProvider::Gcs, &["GCS", "gcs", "gcp"]),
    (StoreProvider::Swift, &["Swift", "swift", "openstack"]),
    (StoreProvider::Oss, &["OSS", "oss", "alicloud"]),
    (StoreProvider::Ecs, &["ECS", "ecs", "dell"]),
    (StoreProvider::Ocs, &["OCS", "ocs", "openshift"]),
    (StoreProvider::Local, &["Local", "local"]),
];

impl StoreProvider {
    /// The canonical spelling.
    pub fn as_str(self) -> &'static str {
        let own = PROVIDERS.iter().find(|(provider, _)| *provider == self);
        own.map_or("", |(_, spellings)| spellings[0])
    }

    pub fn spellings() -> impl Iterator<Item = &'static str> {
        PROVIDERS
            .iter()
            .flat_map(|(_, spellings)| spellings.iter().copied())
    }

    /// The canonical spellings, for a sentence.
    pub fn choices() -> String {
        let [others @ .., last] = PROVIDERS.map(|(provider, _)| provider.as_str());
        format!("{} or {last}", others.join(", "))
    }
}

/// Ignores the case, as etcd-backup-restore's flags do.
impl FromStr for StoreProvider {
    type Err = UnknownStoreProvider;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_meant = |spellings: &[&str]| {
            spellings
                .iter()
                .any(|spelling| spelling.eq_ignore_ascii_case(text))
        };
        let known = PROVIDERS.iter().find(|(_, spellings)| is_meant(spellings));
        known
            .map(|(provider, _)| *provider)
            .ok_or_else(|| UnknownStoreProvider(text.to_owned()))
    }
}

impl fmt::Display for StoreProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
