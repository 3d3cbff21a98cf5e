//! The StatefulSet of the members.

use std::collections::BTreeMap;

use api::{
    AppliedState,
    labels::{self, annotation, component},
    names, quantity,
    steward::POD_TEMPLATE_ENV,
};
use k8s_openapi::{
    api::{
        apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy},
        core::v1::{
            PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, VolumeResourceRequirements,
        },
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::api::ObjectMeta;
use operator::{
    apply::hash,
    pod::{containers_mut, env_var},
};
use serde_json::json;

use super::{config::initial_cluster, meta, pod, pod_defaults, rbac::pull_secrets_annotation};
use crate::{
    model::cluster::{Layout, Storage, ValidatedCluster},
    objects::read::stateful_set::storage,
};

/// The StatefulSet. Its pods start in parallel: the members of a new cluster need each other to become ready.
pub fn stateful_set(cluster: &ValidatedCluster, layout: &Layout) -> StatefulSet {
    let name = names::stateful_set(&cluster.name);
    let template = template(cluster, layout, &name);
    let template_hash = hash(&template);
    let mut set = StatefulSet {
        metadata: meta(cluster, component::STATEFUL_SET, |_| name),
        spec: Some(StatefulSetSpec {
            replicas: i32::try_from(layout.replicas).ok(),
            service_name: Some(names::peer_service(&cluster.name)),
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                // Rolling updates would ignore which members serve. `rollout` replaces the pods.
                type_: Some("OnDelete".to_owned()),
                ..StatefulSetUpdateStrategy::default()
            }),
            // The selector of etcd-druid: it can't be changed.
            selector: LabelSelector {
                match_labels: Some(labels::of_etcd(&cluster.name)),
                ..LabelSelector::default()
            },
            template,
            volume_claim_templates: Some(vec![claim(cluster, layout)]),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    };
    AppliedState::edit(&mut set, |state| {
        state.template_hash = Some(template_hash);
        state.storage = Some(json!(applied_storage(cluster)));
        state.initial_cluster = Some(initial_cluster(cluster, layout.replicas));
    });
    set
}

/// An edit of the volumes counts as applied only once the StatefulSet has been seen with them. Until then it may create claims as
/// before, which have to be recognized as outdated.
fn applied_storage(cluster: &ValidatedCluster) -> &Storage {
    let (wanted, observed) = (
        &cluster.volume.storage,
        cluster.applied.as_ref().and_then(storage),
    );
    let before = cluster.volume.before.as_ref();
    before
        .filter(|_| observed.as_ref() != Some(wanted))
        .unwrap_or(wanted)
}

/// The steward finds the files for this template by its ID, which is the hash of the rest.
fn template(cluster: &ValidatedCluster, layout: &Layout, name: &str) -> PodTemplateSpec {
    let mut template = PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(pod_labels(cluster, name)),
            annotations: Some(pod_annotations(cluster)),
            ..ObjectMeta::default()
        }),
        spec: Some(pod_defaults::apply(cluster, pod::spec(cluster, layout))),
    };
    let id = env_var(POD_TEMPLATE_ENV, &hash(&template));
    let mut containers = template.spec.iter_mut().flat_map(containers_mut);
    if let Some(steward) = containers.find(|container| container.name == names::STEWARD_CONTAINER) {
        steward.env.get_or_insert_default().push(id);
    }
    drop(containers);
    template
}

/// A pod gets its cloud identity and its pull secrets from the ServiceAccount when it is created, so the template changes with
/// them.
fn pod_annotations(cluster: &ValidatedCluster) -> BTreeMap<String, String> {
    let (mut annotations, of_account) = (cluster.pod.annotations.clone(), &cluster.pod.account_annotations);
    if !of_account.is_empty() {
        annotations.insert(annotation::ACCOUNT_HASH.to_owned(), hash(of_account));
    }
    annotations.extend(pull_secrets_annotation(cluster));
    annotations
}

/// The user's labels; Druid's own replace those of the same key.
fn pod_labels(cluster: &ValidatedCluster, name: &str) -> BTreeMap<String, String> {
    let mut labels = cluster.pod.labels.clone();
    labels.extend(labels::of_component(&cluster.name, component::STATEFUL_SET, name));
    labels
}

fn claim(cluster: &ValidatedCluster, layout: &Layout) -> PersistentVolumeClaim {
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(cluster.volume.claim_template.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
            storage_class_name: layout.storage.class.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some(BTreeMap::from([(
                    "storage".to_owned(),
                    quantity::from_bytes(layout.storage.capacity),
                )])),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        ..PersistentVolumeClaim::default()
    }
}
