//! The volumes of the old pods, and the claims that their StatefulSet makes.

use std::path::Path;

use api::{quantity, v1alpha1::EtcdSpec};
use k8s_openapi::{api::core::v1::VolumeMount, apimachinery::pkg::api::resource::Quantity};
use serde_json::{Value, from_value, json};

use super::{Account, NO_FIELD};
use crate::adopt::{fields::entries, source::Source};

pub(super) fn account_for(account: &mut Account, source: &Source) {
    let claims = source.manifest["spec"]["volumeClaimTemplates"].as_array();
    let claims = claims.map_or_default(Vec::as_slice);
    let name_of = |claim: &Value| claim["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let data = data_mount(source).map(|mount| mount.name.clone());
    let data = data.or_else(|| claims.first().map(name_of));
    let mut requested = None;
    for claim in claims {
        if Some(name_of(claim)) == data {
            requested = data_claim(account, claim);
        } else {
            let name = format!("volumeClaimTemplate {}", name_of(claim));
            account.dropped(
                &name,
                "Each new member has only one persistent volume, for its data",
            );
        }
    }
    let advised = source.quota().map(EtcdSpec::advised_storage_capacity);
    if let Some(capacity) = requested.max(advised) {
        account.carry(
            "size of the volumes",
            &["storageCapacity"],
            quantity::from_bytes(capacity),
        );
    }
    for volume in source.pod.volumes.iter().flatten() {
        let name = format!("volume {}", volume.name);
        let mut mounts = mounts(source).filter(|mount| mount.name == volume.name);
        if Some(&volume.name) == data.as_ref() {
            account.dropped(
                &name,
                "Each new member keeps its data in a claim of spec.storageClass",
            );
        } else if volume.empty_dir.is_some() {
            account.needless(
                &name,
                "Not needed, because an emptyDir has no lasting data to carry over",
            );
        } else if mounts.any(|mount| source.reads_from(&mount.mount_path)) {
            account.needless(
                &name,
                "The new pods don't mount this volume. It provides files for etcd's command \
                 or options, and druidctl reports on each option separately",
            );
        } else {
            account.dropped(
                &name,
                "If etcd needs a volume, set spec.volumes and spec.etcd.volumeMounts",
            );
        }
    }
}

fn mounts(source: &Source) -> impl Iterator<Item = &VolumeMount> {
    source.container.volume_mounts.iter().flatten()
}

/// The innermost mount that has the data directory.
fn data_mount(source: &Source) -> Option<&VolumeMount> {
    let folder = Path::new(source.option("data-dir")?);
    mounts(source)
        .filter(|mount| folder.starts_with(&mount.mount_path))
        .max_by_key(|mount| mount.mount_path.len())
}

/// Returns the size that the claim asks for.
fn data_claim(account: &mut Account, claim: &Value) -> Option<u64> {
    let name = |key: &str| format!("volumeClaimTemplate's {key}");
    for key in ["annotations", "labels"] {
        for (entry, _) in entries(&claim["metadata"][key]) {
            account.dropped(&name(&format!("{key}.{entry}")), NO_FIELD);
        }
    }
    if claim["spec"]["storageClassName"] == "" {
        let effect = "The new members use the default StorageClass unless you set spec.storageClass (\"-\" means no \
             class)";
        account.dropped(&name("empty storageClassName"), effect);
    }
    for (key, value) in entries(&claim["spec"]) {
        match key {
            "resources" => {}
            "storageClassName" => account.carry(&name(key), &["storageClass"], value),
            _ if *value == json!(["ReadWriteOnce"]) || value == "Filesystem" => {
                account.needless(
                    &name(key),
                    "Not needed, because the new claims have the same value by default",
                );
            }
            _ => account.dropped(&name(key), NO_FIELD),
        }
    }
    let size: Quantity = from_value(claim["spec"]["resources"]["requests"]["storage"].clone()).ok()?;
    quantity::bytes(&size).ok()
}
