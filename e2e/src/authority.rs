//! Requests operations on the CA of the installation.

use api::{labels::annotation, names};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;

pub async fn request(secrets: &Api<Secret>, operation: &str) -> anyhow::Result<()> {
    let annotation = json!({"metadata": {"annotations": {annotation::OPERATION: operation}}});
    let params = PatchParams::default();
    secrets
        .patch(names::DRUID_CA_SECRET, &params, &Patch::Merge(annotation))
        .await?;
    Ok(())
}
