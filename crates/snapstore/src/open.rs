//! Opens the store of a configuration.

use std::{path::PathBuf, sync::Arc};

use crate::{
    azure,
    bucket_store::BucketStore,
    config::{Provider, StoreConfig},
    deferred::DeferredStore,
    error::Result,
    gcs,
    local::LocalStore,
    manifest::{Keyring, Signing},
    s3,
    snapshot_store::SnapshotStore,
    store::ObjectStore,
    swift,
};

impl StoreConfig {
    /// Reads the credentials and the keys. Doesn't connect to the store.
    pub fn open(&self, signing: &Signing) -> Result<SnapshotStore> {
        let keyring = Keyring::open(signing)?;
        self.encryption.keys()?;
        Ok(SnapshotStore::new(self.open_objects()?, keyring).configured(self))
    }

    /// Opens a store whose snapshots get no manifests.
    pub fn open_without_manifests(&self) -> Result<SnapshotStore> {
        Ok(SnapshotStore::without_manifests(self.open_objects()?).configured(self))
    }

    /// Opens the store for a process that has other work too. If credentials or keys can't be used, calls of
    /// the store fail until they are corrected.
    pub fn open_deferred(&self, signing: &Signing) -> SnapshotStore {
        let objects = self
            .open_objects()
            .unwrap_or_else(|_| Arc::new(DeferredStore::new(self, Self::open_objects)));
        SnapshotStore::new(objects, Keyring::new(signing)).configured(self)
    }

    /// The files or folders with the credentials, as the environment names them.
    pub fn credential_files(&self) -> Vec<PathBuf> {
        match self.provider {
            Provider::Local => Vec::new(),
            Provider::S3 | Provider::Oss | Provider::Ecs | Provider::Ocs => {
                s3::Client::credential_files(self)
            }
            Provider::Gcs => gcs::Client::credential_files(self),
            Provider::Abs => azure::Client::credential_files(self),
            Provider::Swift => swift::Client::credential_files(self),
        }
    }

    fn open_objects(&self) -> Result<Arc<dyn ObjectStore>> {
        let files = self.credential_files();
        Ok(match self.provider {
            Provider::Local => Arc::new(LocalStore::open(self)?),
            Provider::S3 | Provider::Oss | Provider::Ecs | Provider::Ocs => {
                Arc::new(BucketStore::open(self, files, s3::Client::new)?)
            }
            Provider::Gcs => Arc::new(BucketStore::open(self, files, gcs::Client::new)?),
            Provider::Abs => Arc::new(BucketStore::open(self, files, azure::Client::new)?),
            Provider::Swift => Arc::new(BucketStore::open(self, files, swift::Client::new)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::Environment;

    /// Makes no request: `check_secrets` only reads files.
    #[test]
    fn no_other_identity_stands_in_for_a_secret() {
        let empty = tempfile::tempdir().unwrap();
        for (provider, variable) in [
            (Provider::S3, "AWS_APPLICATION_CREDENTIALS"),
            (Provider::Gcs, "GOOGLE_APPLICATION_CREDENTIALS"),
            (Provider::Abs, "AZURE_APPLICATION_CREDENTIALS"),
            (Provider::Swift, "OPENSTACK_APPLICATION_CREDENTIALS"),
        ] {
            // The Etcd or the pod names the Secret, which is either not mounted or missing.
            for (of_etcd, of_pod, mount) in [
                (Some("backups"), "", ""),
                (None, "backups", ""),
                (None, "backups", empty.path().to_str().unwrap()),
            ] {
                let config = StoreConfig {
                    secret: of_etcd.map(str::to_owned),
                    endpoint: Some("https://127.0.0.1:1".to_owned()),
                    environment: Environment::from_iter([
                        ("AWS_ACCESS_KEY_ID", "id"),
                        ("AWS_SECRET_ACCESS_KEY", "key"),
                        ("STORE_SECRET", of_pod),
                        (variable, mount),
                    ]),
                    ..StoreConfig::new(provider, "bucket", "")
                };
                let store = config.open(&Signing::default()).unwrap();
                let error = store.check_secrets().unwrap_err().to_string();
                assert!(error.contains("Secret backups"), "{provider}: {error}");
            }
        }
    }
}
