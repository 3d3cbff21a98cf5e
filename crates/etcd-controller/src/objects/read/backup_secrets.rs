//! Reads the Secrets with the addresses of the stores and the keys of the backups. Only their fingerprints stay in
//! memory.

use std::collections::BTreeMap;

use api::{
    backup_access::SecretData,
    v1alpha1::{BackupSecrets, Etcd, StoreProvider},
};
use k8s_openapi::api::core::v1::Secret;
use kube::Client;
use operator::RequestError;

use crate::objects::requests::get;

/// Reads the Secrets from the API server, never from a cache: a step that stops members or deletes data may come right
/// after a Secret was edited.
pub(crate) async fn read_backup_secrets(client: &Client, etcd: &Etcd) -> Result<BackupSecrets, RequestError> {
    let spec = &etcd.spec.backup;
    let mut secrets: BTreeMap<_, _> = spec
        .compared_secrets()
        .map(|name| (name, SecretData::new()))
        .collect();
    for (name, data) in &mut secrets {
        let secret: Option<Secret> = get(client, etcd, name).await?;
        let entries = secret.and_then(|secret| secret.data).unwrap_or_default();
        data.extend(entries.into_iter().map(|(key, value)| (key, value.0)));
    }
    Ok(BackupSecrets::new(spec, |role| {
        let data = role.secret_name(spec).and_then(|name| secrets.get(name));
        data.cloned().unwrap_or_default()
    }))
}

/// The names of the Secrets without which a store doesn't open, and that are missing or empty.
pub(crate) async fn missing_store_secrets(client: &Client, etcd: &Etcd) -> Result<Vec<String>, RequestError> {
    let spec = &etcd.spec.backup;
    let mut missing = Vec::new();
    for store in spec
        .store
        .iter()
        .chain(spec.secondary.iter().map(|secondary| &secondary.store))
    {
        let (Ok(Some(provider)), Some(name)) = (store.provider(), store.secret_name()) else {
            continue;
        };
        let secret: Option<Secret> = get(client, etcd, name).await?;
        let entries = secret.map(|secret| secret.data.unwrap_or_default());
        // A Local store needs no credentials.
        if entries.is_none_or(|entries| entries.is_empty() && provider != StoreProvider::Local) {
            missing.push(name.to_owned());
        }
    }
    Ok(missing)
}
