//! Ends Jobs and their pods without deleting them, so that their logs stay.
//!
//! Kubernetes deletes the running pods of a Job that is suspended or past its deadline. A pod that is past its own deadline
//! is only stopped, and counts as failed.

use api::Namespaced;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};

use super::result::{STOP_DEADLINE, terminated_state};
use crate::{
    apply::Applicable,
    request::{RequestError, request_error},
};

/// Stops what runs, and keeps Kubernetes from starting another pod. `pod` is the Job's newest one.
pub(super) async fn stop(client: &Client, job: &Job, pod: Option<&Pod>) -> Result<(), RequestError> {
    if pod.is_some_and(|pod| has_succeeded(job, pod)) {
        return Ok(());
    }
    let Some(pod) = pod.filter(|pod| is_active(pod)) else {
        return expire(client, job).await;
    };
    // The limit is the number of failures so far, so the failure of this pod ends the Job. With a lower limit the Job
    // would fail at once, and its pod would be deleted.
    let failed = job.status.as_ref().and_then(|status| status.failed).unwrap_or(0);
    patch_spec(client, job, json!({"backoffLimit": failed})).await?;
    expire_pod(client, job, pod).await
}

/// Stops a pod whose command has ended, if a container that was injected would keep it running for ever. Returns whether it
/// did. The pod, and with it the result, may be gone afterwards.
pub(super) async fn stop_sidecars(client: &Client, job: &Job, pod: &Pod) -> Result<bool, RequestError> {
    let lingers =
        is_active(pod) && terminated_state(job, pod).is_some() && exit_codes(pod).any(|code| code.is_none());
    if lingers {
        expire_pod(client, job, pod).await?;
    }
    Ok(lingers)
}

/// Stops a pod by giving it a deadline. That puts the pod into the quota scope `Terminating`, whose quota may refuse
/// it. Then the Job gets the deadline instead, which deletes the pod and its log.
async fn expire_pod(client: &Client, job: &Job, pod: &Pod) -> Result<(), RequestError> {
    match expire(client, pod).await {
        Err(error) if error.is_refusal() => expire(client, job).await,
        result => result,
    }
}

/// Whether all containers have exited with 0. They show this a moment before the pod's phase does.
fn has_succeeded(job: &Job, pod: &Pod) -> bool {
    terminated_state(job, pod).is_some() && exit_codes(pod).all(|code| code == Some(0))
}

/// The exit codes of the containers, with `None` for each that hasn't ended.
fn exit_codes(pod: &Pod) -> impl Iterator<Item = Option<i32>> {
    let containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    containers.map(|container| Some(container.state.as_ref()?.terminated.as_ref()?.exit_code))
}

/// Whether a kubelet has taken the pod and not ended it. Only then does the pod's deadline have an effect.
fn is_active(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| {
        status.start_time.is_some() && !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
    })
}

async fn expire(client: &Client, object: &impl Applicable) -> Result<(), RequestError> {
    patch_spec(client, object, json!({"activeDeadlineSeconds": STOP_DEADLINE})).await
}

/// Patches the spec of exactly this object. The UID makes the patch fail for another object of the same name.
async fn patch_spec<K: Applicable>(client: &Client, object: &K, spec: Value) -> Result<(), RequestError> {
    let api = Api::<K>::namespaced(client.clone(), &object.namespace_any());
    let (name, patch) = (
        object.name_any(),
        json!({"metadata": {"uid": object.uid()}, "spec": spec}),
    );
    let patched = api
        .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
        .await;
    patched
        .map(drop)
        .map_err(request_error(format!("stop {} {name}", K::kind(&()))))
}
