//! Applies Secrets without overwriting data that the caller hasn't seen.
//!
//! Other objects follow from the spec, so the next reconcile corrects a write that has lost a race. But a Secret holds
//! the only copy of its keys and passwords, and its wanted data depends on what was read: they are kept if they exist,
//! and generated otherwise.
//!
//! # Example
//!
//! A reconcile finds no Secret with the CAs of an Etcd, and generates new CAs. Meanwhile, an undelete brings the Secret
//! back. The write fails, and the next reconcile reads and keeps the restored CAs.

use api::Namespaced as _;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};

use super::{Applier, ApplyError, CONFLICT_RETRIES, Change, applied_state, change_between};

impl Applier {
    /// As [`Self::apply`], for a Secret that was derived from `read`, or from its absence. Fails with
    /// [`ApplyError::SecretChanged`] if the Secret was created since then, or has other data now.
    pub async fn apply_secret(&self, wanted: &Secret, read: Option<&Secret>) -> Result<Change, ApplyError> {
        match read {
            Some(read) => self.update_secret(wanted, read).await,
            None if self.create(wanted).await? => Ok(Change::Created),
            None => Err(ApplyError::SecretChanged(wanted.name_any())),
        }
    }

    async fn update_secret(&self, wanted: &Secret, read: &Secret) -> Result<Change, ApplyError> {
        let mut patch = applied_state(wanted)?;
        if self.is_up_to_date(read, &patch)? {
            return Ok(Change::None);
        }
        let api = Api::<Secret>::namespaced(self.client.clone(), &wanted.namespace_any());
        let (mut seen, mut retries) = (read.clone(), 0);
        loop {
            match self.patch_version(wanted, &mut patch, &seen).await {
                Err(error) if error.is_conflict() && retries < CONFLICT_RETRIES => retries += 1,
                result => return Ok(change_between(read, &result?)),
            }
            // A new finalizer, owner or annotation makes a new version too, and is no reason to fail. If the Secret is
            // gone, the next attempt creates it.
            let stored = api.get_opt(&wanted.name_any()).await;
            seen = stored
                .map_err(|source| ApplyError::request(wanted, source))?
                .unwrap_or(seen);
            if seen.uid() != read.uid() || seen.data != read.data {
                return Err(ApplyError::SecretChanged(wanted.name_any()));
            }
        }
    }
}
