//! Gives running pods the labels of Gardener's network policies as soon as the template has them.
//!
//! Gardener adds these labels and further members in one change. Without them, the first member can't send its data to
//! the new ones, and its pod is only replaced when those serve.

use std::collections::BTreeMap;

use api::{gardener, v1alpha1::Etcd};
use k8s_openapi::api::apps::v1::StatefulSet;
use operator::RequestError;
use serde_json::json;

use crate::{context::StepContext, observe::pods::list_pods, requests::patch};

/// Has to succeed before `wanted` is applied: afterwards, nothing shows which labels are new.
pub(super) async fn add(ctx: StepContext<'_>, etcd: &Etcd, wanted: &StatefulSet) -> Result<(), RequestError> {
    let Some(existing) = ctx.caches.stateful_set(etcd) else {
        return Ok(());
    };
    let (before, mut added) = (pod_labels(&existing), pod_labels(wanted));
    added.retain(|key, _| gardener::is_network_key(key) && !before.contains_key(key));
    if added.is_empty() {
        return Ok(());
    }
    let fields = json!({"metadata": {"labels": added}});
    for pod in list_pods(ctx.client(), etcd).await? {
        patch(ctx.client(), &pod, &fields, "add network labels to a pod").await?;
    }
    Ok(())
}

fn pod_labels(set: &StatefulSet) -> BTreeMap<String, String> {
    let metadata = set.spec.as_ref().and_then(|spec| spec.template.metadata.as_ref());
    metadata
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default()
}
