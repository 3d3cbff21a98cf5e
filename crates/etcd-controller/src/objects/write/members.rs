//! Writes to the record of a single member.

use api::{
    OrderChange,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Patch, PatchParams};
use operator::{RequestError, request_error};

use crate::objects::{context::StepContext, requests::beside};

/// Changes the orders of a member in its EtcdMember, its Lease, or both, wherever it may report. `action` describes the
/// change in the message of an error.
pub(crate) async fn annotate_member(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    member: &str,
    change: &OrderChange,
    action: &str,
) -> Result<(), RequestError> {
    let (params, patch) = (PatchParams::default(), Patch::Merge(change.patch()));
    let objects = ctx.member_objects(etcd);
    if objects.include_etcd_members() {
        let api = beside::<EtcdMember>(ctx.client(), etcd);
        let patched = api.patch(member, &params, &patch).await;
        patched.map_err(request_error(action))?;
    }
    if objects.include_leases() {
        let api = beside::<Lease>(ctx.client(), etcd);
        let patched = api.patch(member, &params, &patch).await;
        patched.map_err(request_error(action))?;
    }
    Ok(())
}
