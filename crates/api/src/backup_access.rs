//! The [`BackupAccess`] that a restore would have with an Etcd's spec and Secrets.

mod secrets;
#[cfg(test)]
mod tests;

pub use backup_basics::{BackupAccess, Mismatch};

pub use self::secrets::{SecretData, SecretRole};
use crate::{
    steward::store_location,
    v1alpha1::{BackupKeys, BackupSecrets, BackupSpec, ChainIdentity, Etcd, SignaturePolicy, StoreSpec},
};

impl BackupSpec {
    /// The access to `spec.backup.store`. `None` without a store.
    pub fn access(&self, secrets: Option<&BackupSecrets>) -> Option<BackupAccess> {
        let address = secrets.and_then(|secrets| secrets.address.clone());
        self.access_to(self.store.as_ref()?, address, secrets)
    }

    /// The access to `spec.backup.secondary.store`. `None` without a second store.
    pub fn secondary_access(&self, secrets: Option<&BackupSecrets>) -> Option<BackupAccess> {
        let address = secrets.and_then(|secrets| secrets.secondary_address.clone());
        self.access_to(&self.secondary.as_ref()?.store, address, secrets)
    }

    fn access_to(
        &self,
        store: &StoreSpec,
        address: Option<String>,
        secrets: Option<&BackupSecrets>,
    ) -> Option<BackupAccess> {
        let policy = self.signing.as_ref().and_then(|signing| signing.policy.clone());
        let default_policy = match SecretRole::Signing.secret_name(self) {
            Some(_) => SignaturePolicy::Required,
            None => SignaturePolicy::IfPresent,
        };
        let signatures = policy.unwrap_or(default_policy);
        let keys = secrets.map(|secrets| secrets.keys.clone());
        let mut missing = secrets.iter().flat_map(|secrets| &secrets.missing);
        Some(BackupAccess {
            store: store_location(store, store.secret_name())?,
            address,
            missing_secret: missing
                .find(|name| store.secret_name() == Some(name.as_str()))
                .cloned(),
            keys: keys.or_else(|| (!self.has_keys()).then(BackupKeys::default)),
            encrypts: self.encryption.is_some(),
            checks_signatures: signatures != SignaturePolicy::Ignore,
            requires_signatures: signatures == SignaturePolicy::Required,
        })
    }
}

impl Etcd {
    /// The access to the Etcd's store, with the Secrets as its status has them. `None` without a store.
    pub fn backup_access(&self) -> Option<BackupAccess> {
        self.spec.backup.access(self.backup_secrets())
    }

    /// What the etcd-controller has read in the Secrets of the backups. `None` if it hasn't read them, or if the spec
    /// has since been changed to name other Secrets.
    pub fn backup_secrets(&self) -> Option<&BackupSecrets> {
        let secrets = self.status.as_ref()?.backup_secrets.as_ref()?;
        let wanted = self.spec.backup.compared_secrets();
        wanted
            .eq(secrets.names.iter().map(String::as_str))
            .then_some(secrets)
    }

    /// The newest chain, as the custodian has reported it.
    pub fn newest_chain(&self) -> Option<&ChainIdentity> {
        self.status.as_ref()?.newest_backups.as_ref()?.chain.as_ref()
    }
}
