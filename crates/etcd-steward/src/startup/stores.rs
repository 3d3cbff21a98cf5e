//! Opens the object stores that the Etcd names. Faults of their Secrets show when they are used: etcd has to start
//! all the same.

use std::sync::Arc;

use anyhow::Context as _;
use api::{
    steward::RestoreSourceConfig,
    v1alpha1::{BackupSpec, StoreSpec},
};
use snapstore::{SnapshotStore, StoreConfig, StoreRole, manifest::Signing};
use tracing::warn;

use crate::{
    backup::SecondaryStore,
    bootstrap::{
        backup_source::{BackupSource, catalog_point},
        restore_source::RestoreSource,
    },
};

pub(super) fn primary(backup: &BackupSpec) -> anyhow::Result<Option<Arc<SnapshotStore>>> {
    match &backup.store {
        Some(spec) => open_store(spec, StoreRole::Primary),
        None => Ok(None),
    }
}

pub(super) fn secondary(backup: &BackupSpec) -> anyhow::Result<Option<SecondaryStore>> {
    let Some(spec) = &backup.secondary else {
        return Ok(None);
    };
    let store = open_store(&spec.store, StoreRole::Secondary).context("spec.backup.secondary.store")?;
    let interval = backup
        .secondary_sync_period()
        .context("spec.backup.secondary.syncPeriod")?;
    Ok(store.map(|store| SecondaryStore { store, interval }))
}

pub(super) fn restore_source(
    source: &RestoreSourceConfig,
    backup: &BackupSpec,
) -> anyhow::Result<RestoreSource> {
    let store = open_store(&source.store, StoreRole::Source).context("spec.restoreFrom.store")?;
    Ok(RestoreSource {
        backups: BackupSource {
            store: store.context("spec.restoreFrom.store has no provider")?,
            endpoint: source.store.endpoint_override.clone(),
            bump_revision: backup.raises_revision(),
            may_lose_auth: backup.restore_without_authentication == Some(true),
            point: catalog_point(&source.point),
        },
    })
}

fn open_store(spec: &StoreSpec, role: StoreRole) -> anyhow::Result<Option<Arc<SnapshotStore>>> {
    let Some(provider) = spec.provider()? else {
        return Ok(None);
    };
    let container = spec.container().unwrap_or_default();
    let mut config = StoreConfig::new(provider.as_str().parse()?, container, spec.prefix.clone());
    config.role = role;
    config.endpoint.clone_from(&spec.endpoint_override);
    config.allow_http = spec.is_plain_http();
    if config.allow_http {
        warn!(
            endpoint = config.endpoint,
            "backups travel unencrypted: the store's endpoint is plain http"
        );
    }
    let signing = match role {
        StoreRole::Source => Signing::of_source(&config.environment)?,
        _ => Signing::from_env(&config.environment)?,
    };
    Ok(Some(Arc::new(config.open_deferred(&signing))))
}
