//! Jobs that work on the backups of an Etcd, with the access that its members have. Pure.

use api::{
    gardener, labels, names,
    steward::path::CLIENT_TLS,
    v1alpha1::{Etcd, StoreProvider, UnknownStoreProvider},
};
use k8s_openapi::{
    api::core::v1::{Affinity, EnvVar, PodAffinity, PodAffinityTerm, PodSpec, WeightedPodAffinityTerm},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::ResourceExt as _;

use super::{StewardJob, command::Command, placement::member_selectors, store::JobStore};
use crate::{
    pod::env_var,
    store::{ENCRYPTION_FLAG, StoreMounts, StoreRole},
};

impl StewardJob {
    /// The Job runs the `default_image` unless the Etcd names its own image of the steward. Retention always runs the
    /// default one: it works on hibernated Etcds, whose pinned steward may be outdated and use other defaults for
    /// retention.
    pub fn of_etcd(
        command: &Command,
        etcd: &Etcd,
        store: &JobStore<'_>,
        default_image: &str,
    ) -> Result<Self, UnknownStoreProvider> {
        let backup = &etcd.spec.backup;
        let is_local = store.spec.provider()? == Some(StoreProvider::Local);
        let own_image = etcd
            .spec
            .steward_image()
            .filter(|_| !matches!(command, Command::Prune));
        let mut job = Self {
            image: own_image.unwrap_or(default_image).to_owned(),
            args: vec![command.name().to_owned()],
            scratch: backup.scratch_volume.clone(),
            stores: backup.signing.as_ref().map_or_default(StoreMounts::of_signing),
            resources: backup
                .snapshot_compaction
                .as_ref()
                .and_then(|own| own.resources.clone()),
            as_root: etcd.spec.runs_as_root(),
            // The platform may grant access to the store by the labels and annotations of the members.
            pod_labels: etcd.spec.labels.clone(),
            pod_annotations: etcd.spec.annotations.clone(),
            metadata: etcd.spec.jobs.clone().unwrap_or_default(),
            avoided_selectors: member_selectors(etcd),
            pod: PodSpec {
                tolerations: etcd
                    .spec
                    .scheduling_constraints
                    .as_ref()
                    .map(|own| own.tolerations.clone()),
                service_account_name: Some(names::service_account(&etcd.name_any())),
                affinity: is_local.then(|| near_members(etcd)),
                ..PodSpec::default()
            },
            ..Self::default()
        }
        .with_store(store, StoreRole::Primary)?;
        if let Some(encryption) = &backup.encryption {
            job.stores = job
                .stores
                .and(StoreMounts::of_encryption(encryption, StoreRole::Primary));
            job.args.push(ENCRYPTION_FLAG.to_owned());
        }
        if let Ok(quota) = etcd.quota() {
            job.stores.env.push(env_var(
                "SNAPSHOT_MAX_SIZE",
                &backup.max_snapshot_size(quota).to_string(),
            ));
        }
        job.pod_annotations.remove(labels::annotation::SAFE_TO_EVICT);
        job.args.extend(command.flags(etcd));
        match command {
            Command::Prune => job.scratch = None,
            Command::Prove { etcd_image, .. } => {
                job.stores.env.extend(destination(etcd));
                job.etcd_image = Some(etcd_image.clone());
                job.resources = backup.proof.as_ref().and_then(|proof| proof.resources.clone());
            }
            Command::Snapshot { tls, .. } => {
                job.pod_labels.extend(gardener::to_etcd(etcd));
                if *tls {
                    let secret = names::etcd_tls_secret(&etcd.name_any());
                    job.stores.add_secret(&secret, "etcd-tls", CLIENT_TLS);
                }
            }
            Command::Compact => {}
        }
        Ok(job)
    }
}

/// What a member would check the restored data against.
fn destination(etcd: &Etcd) -> Vec<EnvVar> {
    let config = &etcd.spec.etcd;
    let credentials = match (&config.auth_secret_ref, &config.client_url_tls) {
        _ if config.authentication.is_some() => "own",
        (Some(_), _) => "password",
        (None, Some(_)) => "certificate",
        (None, None) => "none",
    };
    let sizes = [
        ("RESTORE_QUOTA", etcd.quota().ok()),
        ("RESTORE_VOLUME_SIZE", etcd.spec.room_for_restore()),
    ];
    let sizes = sizes
        .into_iter()
        .filter_map(|(name, bytes)| Some(env_var(name, &bytes?.to_string())));
    sizes
        .chain([env_var("RESTORE_CREDENTIALS", credentials)])
        .collect()
}

/// A Local store is a folder of a node, so the Job keeps to the nodes that members may run on, and prefers those that they
/// do run on. This matters if the node with the newest backups isn't known.
fn near_members(etcd: &Etcd) -> Affinity {
    let members = labels::of_member_pods(&etcd.name_any());
    let constraints = etcd.spec.scheduling_constraints.as_ref();
    Affinity {
        node_affinity: constraints
            .and_then(|constraints| constraints.affinity.as_ref()?.node_affinity.clone()),
        pod_affinity: Some(PodAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![WeightedPodAffinityTerm {
                weight: 100,
                pod_affinity_term: PodAffinityTerm {
                    label_selector: Some(LabelSelector {
                        match_labels: Some(members),
                        ..LabelSelector::default()
                    }),
                    topology_key: "kubernetes.io/hostname".to_owned(),
                    ..PodAffinityTerm::default()
                },
            }]),
            ..PodAffinity::default()
        }),
        ..Affinity::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn job(command: &Command, image: Option<&str>) -> StewardJob {
        let backup = json!({"image": image, "store": {"provider": "S3", "prefix": "p"}});
        let etcd = json!({"metadata": {"uid": "u"}, "spec": {"replicas": 1, "backup": backup}});
        let etcd: Etcd = from_value(etcd).unwrap();
        let store = JobStore {
            spec: etcd.spec.backup.store.as_ref().unwrap(),
            host_path: None,
        };
        StewardJob::of_etcd(command, &etcd, &store, "default").unwrap()
    }

    #[test]
    fn a_compaction_runs_the_steward_that_the_etcd_names() {
        for (image, expected) in [
            (None, "default"),
            (Some(""), "default"),
            (Some("pinned"), "pinned"),
        ] {
            let job = job(&Command::Compact, image);
            let has = |flag: &str| job.args.iter().any(|arg| arg == flag);
            assert_eq!(job.image, expected);
            assert!(has("--etcd-uid=u") && has("--verify"), "{:?}", job.args);
        }
    }

    #[test]
    fn retention_runs_the_present_steward_whatever_the_etcd_names() {
        assert_eq!(job(&Command::Prune, Some("pinned")).image, "default");
    }

    #[test]
    fn a_proof_brings_the_steward_into_the_image_of_etcd() {
        let prove = Command::Prove {
            revision: None,
            etcd_image: "etcd".to_owned(),
        };
        let pod = json!(job(&prove, Some("pinned")).into_pod());
        assert_eq!(pod["initContainers"][0]["image"], "pinned");
        assert_eq!(pod["containers"][0]["image"], "etcd");
    }

    #[test]
    fn a_restore_needs_room_for_a_new_log_only() {
        for (capacity, expected) in [
            ("256Mi", Some(128 << 20)),
            ("1Gi", Some(896 << 20)),
            ("100Mi", None),
        ] {
            let etcd =
                serde_json::json!({"metadata": {}, "spec": {"replicas": 1, "storageCapacity": capacity}});
            let variables = destination(&serde_json::from_value(etcd).unwrap());
            let room = variables
                .into_iter()
                .find(|variable| variable.name == "RESTORE_VOLUME_SIZE");
            assert_eq!(
                room.and_then(|room| room.value?.parse::<u64>().ok()),
                expected,
                "{capacity}"
            );
        }
    }
}
