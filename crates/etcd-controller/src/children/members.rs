//! Writes to the record of a single member.

use api::{
    Namespaced, OrderChange,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use operator::{RequestError, request_error};

use crate::context::StepContext;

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
