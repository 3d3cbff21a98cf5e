//! Checks the Secrets of the backup stores.

use api::v1alpha1::{BackupSpec, StoreSpec};
use k8s_openapi::api::core::v1::Secret;
use operator::store::{StoreMounts, StoreRole};

use crate::{error::ValidateError, observe::dereference::Referenced};

/// What the members' pods need to use the stores of the backups.
pub(crate) fn store_mounts(
    backup: &BackupSpec,
    referenced: &Referenced,
) -> Result<StoreMounts, ValidateError> {
    let mounts = |store: &StoreSpec, role, field| {
        let secret = match store.provider()?.and_then(|_| store.secret_name()) {
            Some(name) => Some(referenced.secret(field, name)?),
            None => None,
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
        if let Some(name) = signing.secret_name() {
            referenced.secret("spec.backup.signing.secretRef", name)?;
        }
        all = all.and(StoreMounts::of_signing(signing));
    }
    Ok(all.with_optional_secrets())
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    let bytes = &secret.data.as_ref()?.get(key)?.0;
    service::text::decode(bytes)
        .ok()
        .map(|text| text.trim().to_owned())
}
