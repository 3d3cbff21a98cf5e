//! Checks the Secrets of the backup stores.

use api::{
    capability::Capability,
    v1alpha1::{Etcd, StoreProvider, StoreSpec},
};
use k8s_openapi::api::core::v1::Secret;
use operator::store::{StoreMounts, StoreRole};
use user_input::saved_text;

use crate::{
    model::error::ValidateError,
    objects::read::{dereference::Referenced, stateful_set::replicas},
};

/// What the members' pods need to use the stores of the backups.
pub(crate) fn store_mounts(etcd: &Etcd, referenced: &Referenced) -> Result<StoreMounts, ValidateError> {
    let backup = &etcd.spec.backup;
    let mounts = |store: &StoreSpec, role, field| {
        let secret = match store.provider()?.zip(store.secret_name()) {
            // These Secrets must exist even at a wake-up: a pod that starts without them never gets their content.
            Some((StoreProvider::Local | StoreProvider::Ecs, name)) => Some(referenced.secret(field, name)?),
            Some((_, name)) if !wakes_up_with(etcd, referenced, name) => {
                Some(referenced.secret(field, name)?)
            }
            _ => None,
        };
        let host_path = secret.and_then(|secret| text(secret, "hostPath"));
        Ok::<_, ValidateError>(StoreMounts::of_store(store, role, host_path.as_deref())?)
    };
    let Some(store) = &backup.store else {
        return Ok(StoreMounts::default());
    };
    let mut all = mounts(store, StoreRole::Primary, "spec.backup.store.secretRef")?;
    if let Some(secondary) = &backup.secondary {
        let field = "spec.backup.secondary.store.secretRef";
        all = all.and(mounts(&secondary.store, StoreRole::Secondary, field)?);
    }
    if let Some(signing) = &backup.signing {
        if let Some(name) = signing.secret_name()
            && !wakes_up_with(etcd, referenced, name)
        {
            referenced.secret("spec.backup.signing.secretRef", name)?;
        }
        all = all.and(StoreMounts::of_signing(signing));
    }
    if let Some(encryption) = &backup.encryption {
        if etcd.spec.steward_image().is_some()
            && Capability::Encrypt
                .lacked_by(&referenced.formed_members)
                .is_some()
        {
            return Err(ValidateError::StewardCannotEncrypt);
        }
        if !wakes_up_with(etcd, referenced, encryption.secret_name()) {
            referenced.secret("spec.backup.encryption.secretRef", encryption.secret_name())?;
        }
        all = all.and(StoreMounts::of_encryption(encryption, StoreRole::Primary));
    }
    Ok(all.with_optional_secrets())
}

/// Whether the cluster wakes up, and has mounted this Secret before. The Secret may be missing then: etcd serves
/// without it, and the next reconcile reports it.
fn wakes_up_with(etcd: &Etcd, referenced: &Referenced, secret: &str) -> bool {
    let hibernated = referenced.stateful_set.as_ref().filter(|set| replicas(set) == 0);
    let volumes = hibernated.and_then(|set| set.spec.as_ref()?.template.spec.as_ref()?.volumes.as_ref());
    let mut mounted = volumes
        .into_iter()
        .flatten()
        .filter_map(|volume| volume.secret.as_ref()?.secret_name.as_deref());
    etcd.spec.replicas > 0 && referenced.has_formed(etcd) && mounted.any(|name| name == secret)
}

pub(super) fn text(secret: &Secret, key: &str) -> Option<String> {
    let bytes = &secret.data.as_ref()?.get(key)?.0;
    saved_text::decode(bytes).ok().map(|text| text.trim().to_owned())
}
