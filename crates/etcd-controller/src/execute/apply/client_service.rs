//! The one writer of the client Service.

use api::{gardener, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use operator::{apply::Change, children::is_controlled_by};
use serde_json::{Map, json};
use service::error_chain;
use tracing::warn;

use crate::{
    model::{cluster::ClientEndpoints, error::ChildError, ownership::is_applied},
    objects::{
        build::services::{NO_PODS, endpoints_of},
        context::StepContext,
        requests::patch,
        write::apply_child,
    },
};

/// Makes the Service lead to the `wanted` endpoints. The rest of it only changes if it could be `built`.
pub(crate) async fn write(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    wanted: ClientEndpoints,
    built: Option<&Service>,
) -> Result<Change, ChildError> {
    let existing = ctx.caches.client_service(etcd);
    let change = match built {
        Some(built) => apply_child(ctx.operator, &ctx.caches.services, built).await?.1,
        None => Change::None,
    };
    let Some(existing) = existing.filter(|own| is_controlled_by(own, etcd) && is_applied(own)) else {
        return Ok(change);
    };
    // An apply doesn't notice what a patch has added. If it writes, it replaces the selector, but removes no other field.
    let (mut spec, cuts_off) = (Map::new(), wanted == ClientEndpoints::None);
    let switches = change == Change::None && cuts_off != (endpoints_of(&existing) == ClientEndpoints::None);
    let mut metadata = json!({"uid": existing.uid()});
    if switches {
        let mark = |is_set: bool| json!({NO_PODS.0: (cuts_off && is_set).then_some(NO_PODS.1)});
        let keeps_selector = gardener::derives_policies(existing.annotations());
        metadata["labels"] = mark(keeps_selector);
        spec.insert("selector".to_owned(), mark(!keeps_selector));
    }
    let publishes = existing
        .spec
        .as_ref()
        .and_then(|spec| spec.publish_not_ready_addresses)
        == Some(true);
    let differs = match wanted {
        ClientEndpoints::None => false,
        ClientEndpoints::Ready => publishes,
        ClientEndpoints::All => !publishes && built.is_none(),
    };
    if differs {
        spec.insert(
            "publishNotReadyAddresses".to_owned(),
            json!((!publishes).then_some(true)),
        );
    }
    if !spec.is_empty() {
        let fields = json!({"metadata": metadata, "spec": spec});
        match patch(ctx.client(), &existing, &fields, "patch the client Service").await {
            // This failure must not hide the error of the spec.
            Err(error) if built.is_none() && !switches => {
                let error = error_chain(&error);
                warn!(error, "the client Service may not lead to the members that serve");
            }
            patched => patched?,
        }
    }
    Ok(change)
}
