//! Opens the object stores that the Etcd names. A fault in their Secrets shows only when a store is used, because etcd
//! has to start in spite of it.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::Context as _;
use api::{
    backup_access::SecretRole,
    steward::RestoreSourceConfig,
    v1alpha1::{BackupSpec, SecretReference, StoreSpec},
};
use etcd_backup::continuous::SecondaryStore;
use process_basics::error_chain;
use snapstore::{
    Encryption, Environment, SizeLimit, SnapshotStore, StoreConfig, StoreRole, manifest::Signing,
};
use tracing::warn;

use super::Setup;
use crate::{
    backup::Mounts,
    bootstrap::{
        backup_source::{BackupSource, catalog_point},
        restore_source::RestoreSource,
    },
    config::Args,
    etcd_config,
};

pub(super) fn primary(setup: &Setup) -> anyhow::Result<Option<Arc<SnapshotStore>>> {
    match &setup.config.backup.store {
        Some(spec) => open_store(setup, spec, StoreRole::Primary, None),
        None => Ok(None),
    }
}

pub(super) fn secondary(setup: &Setup) -> anyhow::Result<Option<SecondaryStore>> {
    let backup = &setup.config.backup;
    let Some(spec) = &backup.secondary else {
        return Ok(None);
    };
    let store =
        open_store(setup, &spec.store, StoreRole::Secondary, None).context("spec.backup.secondary.store")?;
    let interval = backup
        .secondary_sync_period()
        .context("spec.backup.secondary.syncPeriod")?;
    Ok(store.map(|store| SecondaryStore { store, interval }))
}

pub(super) fn restore_source(setup: &Setup, source: &RestoreSourceConfig) -> anyhow::Result<RestoreSource> {
    let backup = &setup.config.backup;
    let store = open_store(setup, &source.store, StoreRole::Source, source.file.clone())
        .context("spec.restoreFrom.store")?;
    Ok(RestoreSource {
        backups: BackupSource {
            store: store.context("spec.restoreFrom.store has no provider")?,
            endpoint: source.store.endpoint_override.clone(),
            bump_revision: backup.raises_revision(),
            may_lose_auth: backup.restore_without_authentication == Some(true),
            point: catalog_point(&source.point),
            timeline: source.point.timeline.clone(),
        },
        file: source.file.clone(),
    })
}

/// Which Secrets the pod has, and where.
pub(super) fn mounts(args: &Args, spec: &BackupSpec) -> anyhow::Result<Mounts> {
    let (mut spec, mut paths) = (spec.clone(), BTreeMap::new());
    let signing = Signing::from_env(&Environment::of_process())?;
    paths.extend(signing.keys.map(|path| (SecretRole::Signing, path)));
    paths.extend(
        args.encryption_keys
            .clone()
            .map(|path| (SecretRole::Encryption, path)),
    );
    let secondary = spec.secondary.as_mut().map(|secondary| &mut secondary.store);
    for (store, role, secret_role, flag) in [
        (
            spec.store.as_mut(),
            StoreRole::Primary,
            SecretRole::Store,
            args.store_secret.as_deref(),
        ),
        (secondary, StoreRole::Secondary, SecretRole::SecondaryStore, None),
    ] {
        if let Some(store) = store
            && let Some(config) = store_config(store, role)?
        {
            store.secret_ref = flag
                .or_else(|| config.mounted_secret())
                .map(|name| SecretReference {
                    name: Some(name.to_owned()),
                    namespace: None,
                });
            paths.extend(
                config
                    .credential_files()
                    .into_iter()
                    .next()
                    .map(|path| (secret_role, path)),
            );
        }
    }
    Ok(Mounts { spec, paths })
}

/// `None` if the store has no provider.
fn store_config(spec: &StoreSpec, role: StoreRole) -> anyhow::Result<Option<StoreConfig>> {
    let Some(provider) = spec.provider()? else {
        return Ok(None);
    };
    let container = spec.container().unwrap_or_default();
    Ok(Some(StoreConfig {
        role,
        ..StoreConfig::new(provider, container, spec.prefix.clone())
    }))
}

fn open_store(
    setup: &Setup,
    spec: &StoreSpec,
    role: StoreRole,
    file: Option<String>,
) -> anyhow::Result<Option<Arc<SnapshotStore>>> {
    let Some(mut config) = store_config(spec, role)? else {
        return Ok(None);
    };
    config.secret = spec.secret_name().map(str::to_owned);
    config.file = file;
    config.encryption = encryption(setup, role);
    let (folder, member) = (setup.args.config_folder(), setup.member.name.clone());
    config.size_limit = SizeLimit::new(size_limit(
        move || folder.etcd_file(&member),
        setup.config.backup.clone(),
        setup.args.strict_restores,
    ));
    config.endpoint.clone_from(&spec.endpoint_override);
    config.allow_http = spec.is_plain_http();
    if config.allow_http && !config.encryption.is_on() {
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

fn encryption(setup: &Setup, role: StoreRole) -> Encryption {
    let awaits_keys = setup.config.backup.encryption.is_some() && setup.args.encryption_keys.is_none();
    let keys = match role {
        StoreRole::Source => &setup.args.source_encryption_keys,
        _ if awaits_keys => return Encryption::KeysPending,
        _ => &setup.args.encryption_keys,
    };
    keys.clone().map_or(Encryption::Off, Encryption::Keys)
}

/// Returns a function for the size limit of snapshots. It reads the quota from etcd's configuration at each call,
/// because that changes without a restart of the steward. While the file is unreadable, the last known quota applies,
/// or else etcd's default.
fn size_limit(file: impl Fn() -> PathBuf, backup: BackupSpec, is_strict: bool) -> impl Fn() -> u64 {
    let read_quota = move || {
        etcd_config::read(&file()).map(|config| {
            config
                .get("quota-backend-bytes")
                .and_then(serde_json::Value::as_u64)
                .unwrap_or(0)
        })
    };
    let known = AtomicU64::new(read_quota().unwrap_or(0));
    move || {
        match read_quota() {
            Ok(quota) => known.store(quota, Ordering::Relaxed),
            Err(error) => warn!(
                error = error_chain(&error),
                "failed to read etcd's quota, so the size limit of snapshots isn't updated"
            ),
        }
        let quota = known.load(Ordering::Relaxed);
        if is_strict {
            backup.strict_max_snapshot_size(quota)
        } else {
            backup.max_snapshot_size(quota)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_strict_limit_follows_a_cut_of_the_quota_and_it_outlasts_the_file() {
        let (folder, backup) = (tempfile::tempdir().unwrap(), BackupSpec::default());
        let file = folder.path().join("etcd.yaml");
        let limits = [true, false].map(|is_strict| size_limit(|| file.clone(), backup.clone(), is_strict));
        let assert_quota = |quota: u64| {
            assert_eq!(limits[0](), backup.strict_max_snapshot_size(quota));
            assert_eq!(limits[1](), SizeLimit::DEFAULT_BYTES);
        };
        assert_quota(2 << 30);
        fs::write(&file, "quota-backend-bytes: 1000\n").unwrap();
        assert_quota(1000);
        fs::remove_file(&file).unwrap();
        assert_quota(1000);
    }
}
