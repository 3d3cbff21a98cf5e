//! The Job that copies backups from one store to another. Pure.

use api::v1alpha1::{EtcdCopyBackupsConfig, OnFinalSnapshotTimeout, UnknownStoreProvider};
use k8s_openapi::api::core::v1::PodSpec;

use super::{StewardJob, store::JobStore};
use crate::store::StoreRole;

impl StewardJob {
    pub(super) fn of_copy(
        config: &EtcdCopyBackupsConfig,
        source: &JobStore<'_>,
        target: &JobStore<'_>,
        image: &str,
    ) -> Result<Self, UnknownStoreProvider> {
        let mut job = Self {
            image: image.to_owned(),
            args: args(config),
            resources: config.resources.clone(),
            pod_labels: config.pod_labels.clone(),
            pod_annotations: config.pod_annotations.clone(),
            pod: PodSpec {
                node_selector: Some(config.node_selector.clone()),
                tolerations: Some(config.tolerations.clone()),
                ..PodSpec::default()
            },
            ..Self::default()
        }
        .with_store(target, StoreRole::Primary)?;
        // The source is added afterwards, so that its folder keeps its owner.
        let change_owner = job.stores.change_owner(image, job.resources());
        job.pod.init_containers = change_owner.map(|init| vec![init]);
        job.with_store(source, StoreRole::Source)
    }
}

fn args(config: &EtcdCopyBackupsConfig) -> Vec<String> {
    let mut args = vec!["copy".to_owned(), "--replace".to_owned()];
    args.extend((config.verify != Some(false)).then(|| "--verify".to_owned()));
    args.extend(
        config
            .max_backups
            .map(|count| format!("--max-backups-to-copy={count}")),
    );
    args.extend(
        config
            .max_backup_age
            .map(|days| format!("--max-backup-age={days}")),
    );
    if let Some(wait) = config
        .wait_for_final_snapshot
        .as_ref()
        .filter(|wait| wait.enabled)
    {
        args.push("--wait-for-final-snapshot".to_owned());
        args.extend(
            wait.timeout
                .iter()
                .map(|timeout| format!("--wait-for-final-snapshot-timeout={}", timeout.as_str())),
        );
        if wait.on_timeout == Some(OnFinalSnapshotTimeout::Copy) {
            args.push("--on-expiry=copy".to_owned());
        }
    }
    args
}
