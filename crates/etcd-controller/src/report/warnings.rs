//! Finds settings that are most likely mistakes. They only get a warning, because all releases have accepted them.
//! Pure.

use std::time::Duration;

use api::{
    quantity::from_bytes,
    v1alpha1::{ClientServiceConfig, EtcdSpec},
};

/// One sentence for each such setting.
pub(super) fn unwise_settings(spec: &EtcdSpec) -> Vec<String> {
    // With a quota of 0, etcd takes its own default.
    let quota = spec
        .etcd
        .quota()
        .ok()
        .filter(|quota| spec.etcd.quota.is_some() && *quota > 0);
    let capacity = spec.storage_capacity().ok();
    let delta_limit = spec.backup.delta_snapshot_memory_limit().ok();
    let sizes = [
        (
            "etcd.quota",
            quota,
            16 << 20,
            "at its quota, etcd refuses all writes",
        ),
        (
            "storageCapacity",
            capacity,
            EtcdSpec::LOG_SIZE,
            "etcd's write-ahead log alone grows to that size",
        ),
        (
            "backup.deltaSnapshotMemoryLimit",
            delta_limit,
            64 << 10,
            "each delta snapshot is an object in the store",
        ),
    ];
    let mut warnings = Vec::new();
    for (field, size, least, why) in sizes {
        if size.is_some_and(|size| size < least) {
            let least = from_bytes(least).0;
            warnings.push(format!(
                "spec.{field} should be at least {least}, since {why}: is the unit missing?"
            ));
        }
    }
    let room = spec.room_for_database().ok();
    if let Some((quota, _)) = quota.zip(room).filter(|(quota, room)| quota > room) {
        let advised = from_bytes(EtcdSpec::advised_storage_capacity(quota)).0;
        warnings.push(format!(
            "spec.etcd.quota doesn't fit the volumes beside etcd's write-ahead log: set spec.storageCapacity to {advised}"
        ));
    }
    if spec
        .backup
        .snapshot_timeout()
        .is_ok_and(|timeout| timeout < Duration::from_secs(1))
    {
        warnings
            .push("spec.backup.etcdSnapshotTimeout should be at least 1s, or snapshots time out".to_owned());
    }
    let service = spec.etcd.client_service.as_ref();
    if service.and_then(ClientServiceConfig::external_type).is_some() && spec.etcd.client_url_tls.is_none() {
        warnings.push(
            "spec.etcd.clientService.type opens etcd to the outside without TLS: set spec.etcd.clientUrlTls"
                .to_owned(),
        );
    }
    if spec.etcd.authentication == Some(true) && spec.etcd.peer_url_tls.is_none() {
        warnings.push(
            "spec.etcd.authentication doesn't protect the port for peers: set spec.etcd.peerUrlTls"
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_unwise_setting_has_one_warning() {
        for (mut spec, field) in [
            (json!({}), None),
            (
                json!({"storageCapacity": "512Mi", "backup": {"deltaSnapshotMemoryLimit": 0}}),
                None,
            ),
            (json!({"etcd": {"quota": "20Gi"}}), Some("spec.etcd.quota")),
            (
                json!({"storageCapacity": "1Gi", "etcd": {"quota": "512Mi"}}),
                None,
            ),
            (
                json!({"storageCapacity": "512Mi", "etcd": {"quota": "256Mi"}}),
                Some("spec.etcd.quota"),
            ),
            (json!({"etcd": {"quota": "8Mi"}}), Some("spec.etcd.quota")),
            (
                json!({"etcd": {"authentication": true}}),
                Some("spec.etcd.authentication"),
            ),
            (
                json!({"etcd": {"clientService": {"type": "NodePort"}}}),
                Some("spec.etcd.clientService.type"),
            ),
            (json!({"storageCapacity": "200Mi"}), Some("spec.storageCapacity")),
            (
                json!({"backup": {"deltaSnapshotMemoryLimit": 100}}),
                Some("spec.backup.deltaSnapshotMemoryLimit"),
            ),
            (
                json!({"backup": {"etcdSnapshotTimeout": "500ms"}}),
                Some("spec.backup.etcdSnapshotTimeout"),
            ),
        ] {
            spec["replicas"] = json!(1);
            let warnings = unwise_settings(&serde_json::from_value(spec).unwrap());
            let fields = warnings.iter().filter_map(|warning| warning.split(' ').next());
            assert!(fields.eq(field), "{field:?}: {warnings:?}");
        }
    }
}
