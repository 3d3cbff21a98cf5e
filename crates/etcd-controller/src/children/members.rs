//! Writes to the pod and the record of a single member.

use api::{
    Namespaced, OrderChange,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams, Preconditions},
};
use operator::{RequestError, request_error};

use crate::context::StepContext;

/// Deletes the pod, unless it has changed since it was read: a broken one may serve by now. Returns whether it was
/// deleted.
pub(crate) async fn delete_pod(client: &Client, pod: &Pod) -> Result<bool, RequestError> {
    let (namespace, name) = (pod.namespace_any(), pod.name_any());
    let api = Api::<Pod>::namespaced(client.clone(), &namespace);
    let params = DeleteParams {
        preconditions: Some(Preconditions {
            uid: pod.uid(),
            resource_version: pod.resource_version(),
        }),
        ..DeleteParams::default()
    };
    match api.delete(&name, &params).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(false),
        Err(error) => Err(request_error(format!("delete pod {name}"))(error)),
    }
}

/// Changes the orders of a member, in each object that may be its record. `action` completes the message of an error.
pub(crate) async fn annotate_member(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    member: &str,
    change: &OrderChange,
    action: &str,
) -> Result<(), RequestError> {
    let (client, namespace) = (ctx.client(), etcd.namespace_any());
    let (params, patch) = (PatchParams::default(), Patch::Merge(change.patch()));
    let objects = ctx.member_objects(etcd);
    if objects.include_etcd_members() {
        let api = Api::<EtcdMember>::namespaced(client.clone(), &namespace);
        let patched = api.patch(member, &params, &patch).await;
        patched.map_err(request_error(action))?;
    }
    if objects.include_leases() {
        let api = Api::<Lease>::namespaced(client.clone(), &namespace);
        let patched = api.patch(member, &params, &patch).await;
        patched.map_err(request_error(action))?;
    }
    Ok(())
}
