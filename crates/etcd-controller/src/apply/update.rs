//! Records on the StatefulSet whether its new pod template waits for the maintenance window.

use api::v1alpha1::Etcd;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{Api, ResourceExt as _};
use operator::request_error;

use crate::{
    context::StepContext,
    error::ReconcileError,
    pending_update::{self, RequestedUpdate},
};

/// Marks a template that only Druid has changed. The cache may lack what the last change of the spec has
/// brought, so the StatefulSet is read if it seems to differ.
pub(crate) async fn mark_pending_update(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    wanted: &mut StatefulSet,
    request: &RequestedUpdate,
) -> Result<(), ReconcileError> {
    let mut existing = ctx.caches.stateful_set(etcd);
    let is_applied = existing
        .as_ref()
        .is_some_and(|set| pending_update::is_applied(wanted, set));
    if !is_applied && pending_update::is_pending(wanted, existing.as_ref(), request) {
        let namespace = etcd.namespace().unwrap_or_default();
        let api = Api::<StatefulSet>::namespaced(ctx.client().clone(), &namespace);
        let live = api.get_opt(&wanted.name_any()).await;
        existing = live.map_err(request_error("read the StatefulSet"))?;
    }
    pending_update::mark(wanted, existing.as_ref(), request);
    Ok(())
}
