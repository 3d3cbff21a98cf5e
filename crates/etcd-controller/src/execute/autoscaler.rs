//! Lets cluster-autoscaler remove the node of a member that a disruption budget protects.
//!
//! The autoscaler keeps each node with a pod that has an `emptyDir` on disk or a `hostPath`, unless an annotation of
//! the pod lists those volumes. This module calls that annotation a *permit*. A single member must not have one, and
//! the pod template must not depend on the number of members, so running pods are annotated. See
//! docs/design/0004-disruption-budget.md.

use api::{labels::annotation, v1alpha1::Etcd};
use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{Pod, Volume},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{Client, ResourceExt as _};
use operator::RequestError;
use serde_json::json;
use service::error_chain;
use tracing::warn;

use crate::{
    model::per_etcd::PerEtcd,
    objects::{
        build::pod::{BIN_VOLUME, TEMP_VOLUME},
        context::StepContext,
        read::{
            pods::{list_pods, read_pods},
            stateful_set::replicas,
        },
        requests::patch,
    },
};

/// For each Etcd, the resource version of its StatefulSet when all pods were last found annotated. Pods aren't cached,
/// but a new one changes the status of the StatefulSet, so they are only read after such a change.
#[derive(Default)]
pub(crate) struct EvictionPermits(PerEtcd<Option<String>>);

impl EvictionPermits {
    /// Annotates the pods while their budget allows an eviction. A failure is only logged: at worst, a node stays.
    pub(crate) async fn give(&self, ctx: StepContext<'_>, etcd: &Etcd) {
        let (Some(set), Some(budget)) = (ctx.caches.stateful_set(etcd), ctx.caches.disruption_budget(etcd))
        else {
            return;
        };
        let (uid, version) = (etcd.uid().unwrap_or_default(), set.resource_version());
        if !may_lose_a_pod(etcd, &set, &budget) || self.0.get(&uid).as_ref() == Some(&version) {
            return;
        }
        match annotate_pods(ctx.client(), etcd, &set).await {
            Ok(()) => self.0.set(&uid, version),
            Err(error) => {
                let error = error_chain(&error);
                warn!(error, "cluster-autoscaler may keep the nodes of the members");
            }
        }
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.0.forget(uid);
    }
}

/// Removes the permits. This has to succeed before the budget is deleted: afterwards, nothing else protects the last
/// member.
pub(crate) async fn withdraw_permits(client: &Client, etcd: &Etcd) -> Result<(), RequestError> {
    for pod in list_pods(client, etcd).await? {
        if has_permit(etcd, &pod) {
            annotate(client, &pod, None).await?;
        }
    }
    Ok(())
}

async fn annotate_pods(client: &Client, etcd: &Etcd, set: &StatefulSet) -> Result<(), RequestError> {
    let counted = set.status.as_ref().map_or(0, |status| status.replicas);
    for pod in read_pods(client, etcd, replicas(set), counted).await? {
        if let Some(volumes) = missing_permit(&pod) {
            annotate(client, &pod, Some(&volumes)).await?;
        }
    }
    Ok(())
}

/// A pod that is gone meanwhile needs nothing.
async fn annotate(client: &Client, pod: &Pod, volumes: Option<&str>) -> Result<(), RequestError> {
    let annotations = json!({annotation::SAFE_TO_EVICT_LOCAL_VOLUMES: volumes});
    let fields = json!({"metadata": {"annotations": annotations}});
    match patch(client, pod, &fields, "annotate a pod for cluster-autoscaler").await {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Whether the budget allows an eviction, and can be trusted to protect the quorum.
///
/// It can't while a cluster is scaled to one member, because the cache may still have the budget that was just deleted.
/// Nor can it during a join, because it doesn't count foreign voters.
fn may_lose_a_pod(etcd: &Etcd, set: &StatefulSet, budget: &PodDisruptionBudget) -> bool {
    let ready = set.status.as_ref().and_then(|status| status.ready_replicas);
    let needed = budget.spec.as_ref().and_then(|spec| spec.min_available.as_ref());
    let joins = etcd.spec.etcd.bootstrap_with_existing_cluster.is_some();
    etcd.spec.replicas > 1
        && !joins
        && matches!(needed, Some(IntOrString::Int(needed)) if ready > Some(*needed))
}

/// The value of the permit for a pod that has none of the autoscaler's annotations yet.
fn missing_permit(pod: &Pod) -> Option<String> {
    let keys = [annotation::SAFE_TO_EVICT, annotation::SAFE_TO_EVICT_LOCAL_VOLUMES];
    let is_decided = keys.iter().any(|key| pod.annotations().contains_key(*key));
    disposable_volumes(pod).filter(|_| !is_decided)
}

/// Whether the annotation of a pod is Druid's, and not one of the spec or of somebody else.
fn has_permit(etcd: &Etcd, pod: &Pod) -> bool {
    let key = annotation::SAFE_TO_EVICT_LOCAL_VOLUMES;
    let found = pod.annotations().get(key);
    found.is_some() && found == disposable_volumes(pod).as_ref() && found != etcd.spec.annotations.get(key)
}

/// The names of Druid's own volumes on the node's disk, which a new pod fills again. Other volumes still keep the node:
/// the folder of a Local store has backups, and only users know what is in their own volumes.
fn disposable_volumes(pod: &Pod) -> Option<String> {
    let is_disposable =
        |volume: &&Volume| volume.empty_dir.is_some() && [BIN_VOLUME, TEMP_VOLUME].contains(&&*volume.name);
    let volumes = pod.spec.as_ref()?.volumes.iter().flatten().filter(is_disposable);
    let names: Vec<_> = volumes.map(|volume| volume.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;

    #[test]
    fn no_pod_may_go_while_the_etcd_joins_another_cluster() {
        let set = from_value(json!({"status": {"replicas": 3, "readyReplicas": 3}})).unwrap();
        let budget = from_value(json!({"spec": {"minAvailable": 2}})).unwrap();
        let may_lose = |config: Value| {
            let etcd = json!({"metadata": {}, "spec": {"replicas": 3, "etcd": config}});
            may_lose_a_pod(&from_value(etcd).unwrap(), &set, &budget)
        };
        let existing = json!({"members": [], "clientEndpoints": []});
        assert!(may_lose(json!({})));
        assert!(!may_lose(json!({"bootstrapWithExistingCluster": existing})));
    }
}
