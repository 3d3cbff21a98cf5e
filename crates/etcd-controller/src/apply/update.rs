//! Keeps an update of Druid from restarting anything before the maintenance window.

use api::{
    Namespaced,
    steward::{FILE, StewardConfig},
    v1alpha1::Etcd,
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};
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
        let namespace = etcd.namespace_any();
        let api = Api::<StatefulSet>::namespaced(ctx.client().clone(), &namespace);
        let live = api.get_opt(&wanted.name_any()).await;
        existing = live.map_err(request_error("read the StatefulSet"))?;
    }
    pending_update::mark(wanted, existing.as_ref(), request);
    Ok(())
}

/// Keeps the text of the stewards' file while it means the same. Releases write it differently, and all stewards of a
/// cluster start again when a byte of it changes.
pub(crate) fn keep_steward_file(wanted: &mut ConfigMap, applied: Option<ConfigMap>) {
    let meaning = |text: &str| {
        let mut config: StewardConfig = serde_saphyr::from_str(text).ok()?;
        // Release 304eeaf lacks this key. It only matters during a switch of TLS, which changes the file anyway.
        config.cluster.mixed_peer_schemes |= config.cluster.peer_tls;
        Some(config)
    };
    if let Some(wanted) = wanted.data.as_mut().and_then(|data| data.get_mut(FILE))
        && let Some(applied) = applied.and_then(|applied| applied.data?.remove(FILE))
        && applied != *wanted
        && meaning(&applied) == meaning(wanted)
    {
        *wanted = applied;
    }
}
