//! Requests with untyped manifests.

use std::{env, time::Duration};

use anyhow::{Context, Result};
use k8s_openapi::{
    api::core::v1::Namespace, apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use kube::{
    Api, Client, ResourceExt,
    api::{
        ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams,
        ValidationDirective,
    },
    discovery::pinned_kind,
    runtime::{conditions::is_crd_established, wait::await_condition},
};
use serde_json::{Value, json};

/// The API server loads a changed CRD in the background, and must have done so within this time.
pub(crate) const CRD_UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of the API server that `KUBECONFIG` names, which must have the CRDs.
pub(crate) async fn client() -> Result<Client> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    env::var_os("KUBECONFIG")
        .context("KUBECONFIG must name an API server with the CRDs that may be written to")?;
    Client::try_default()
        .await
        .context("connect to the API server of KUBECONFIG")
}

/// Applies CRDs and waits until they are served.
pub(crate) async fn apply_crds(client: &Client, crds: &[CustomResourceDefinition]) -> Result<()> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    for crd in crds {
        let name = crd.name_any();
        api.patch(&name, &apply(false), &Patch::Apply(crd))
            .await
            .with_context(|| format!("apply CRD {name}"))?;
        let established = async {
            // A busy API server may break off a watch, which begins again.
            while await_condition(api.clone(), &name, is_crd_established())
                .await
                .is_err()
            {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(2), established)
            .await
            .with_context(|| format!("CRD {name} isn't established"))?;
    }
    Ok(())
}

/// Server-side apply that refuses unknown fields.
pub(crate) fn apply(dry_run: bool) -> PatchParams {
    PatchParams {
        dry_run,
        force: true,
        field_manager: Some("api-tests".to_owned()),
        field_validation: Some(ValidationDirective::Strict),
    }
}

/// A new namespace, for one test.
pub(crate) async fn create_namespace(client: &Client) -> Result<String> {
    let api: Api<Namespace> = Api::all(client.clone());
    let namespace = serde_json::from_value(json!({"metadata": {"generateName": "api-test-"}}))?;
    Ok(api
        .create(&PostParams::default(), &namespace)
        .await
        .context("create a namespace")?
        .name_any())
}

/// The API for the kind of a manifest.
pub(crate) async fn api_of(client: &Client, namespace: &str, manifest: &Value) -> Result<Api<DynamicObject>> {
    let text = |field: &str| {
        manifest[field]
            .as_str()
            .with_context(|| format!("a manifest has no {field}"))
    };
    let (group, version) = text("apiVersion")?
        .split_once('/')
        .unwrap_or(("", text("apiVersion")?));
    let kind = GroupVersionKind::gvk(group, version, text("kind")?);
    // Discovery has a CRD a moment after it is established.
    let mut looked_up = pinned_kind(client, &kind).await;
    for _ in 0..150 {
        if looked_up.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        looked_up = pinned_kind(client, &kind).await;
    }
    let (resource, _): (ApiResource, _) = looked_up.with_context(|| format!("look up kind {}", kind.kind))?;
    Ok(Api::namespaced_with(client.clone(), namespace, &resource))
}

/// Merges a patch into a value, as RFC 7396 says.
pub(crate) fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        if !patch.is_null() {
            *target = patch.clone();
        }
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    let Value::Object(fields) = target else { return };
    for (name, change) in changes {
        if change.is_null() {
            fields.remove(name);
        } else {
            merge(fields.entry(name.clone()).or_insert(Value::Null), change);
        }
    }
}

/// Gives a manifest another name than `main`, also where it refers to its members.
pub(crate) fn renamed(manifest: &Value, name: &str) -> Result<Value> {
    let text = manifest.to_string().replace("main", name);
    Ok(serde_json::from_str(
        &text.replace(&format!("{name}tenance"), "maintenance"),
    )?)
}

/// Runs `body` in a namespace of its own.
pub(crate) async fn in_namespace(body: impl AsyncFnOnce(Client, String) -> Result<()>) -> Result<()> {
    let client = client().await?;
    let namespace = create_namespace(&client).await?;
    let result = body(client.clone(), namespace.clone()).await;
    Api::<Namespace>::all(client)
        .delete(&namespace, &DeleteParams::default())
        .await?;
    result
}
