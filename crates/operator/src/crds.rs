//! The command `apply-crds`, which the chart runs before an upgrade: helm itself only creates CRDs that are missing.

use anyhow::Context as _;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};

pub(crate) const COMMAND: &str = "apply-crds";

/// Applies the CRDs of this version, whoever has installed them before.
pub(crate) async fn apply() -> anyhow::Result<()> {
    let config = kube_access::config::infer().context("find the Kubernetes API server")?;
    let client = Client::try_from(config).context("make a Kubernetes client")?;
    let crds = Api::<CustomResourceDefinition>::all(client);
    let params = PatchParams::apply("druid").force();
    for crd in api::crd::all() {
        let name = crd.name_any();
        let applied = crds.patch(&name, &params, &Patch::Apply(&crd)).await;
        applied.with_context(|| format!("apply the CRD {name}"))?;
    }
    Ok(())
}
