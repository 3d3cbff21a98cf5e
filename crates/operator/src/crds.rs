//! Installs Druid's CRDs: once with the command `apply-crds`, which the chart runs before an upgrade because helm only
//! creates missing ones, or whenever a tool has replaced them.

pub(crate) mod pruned;

use std::time::Duration;

use anyhow::Context as _;
use api::crd::foreign::{is_complete, keep_foreign};
use futures::{StreamExt as _, future::join_all};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
    runtime::{WatchStreamExt as _, watcher::watch_object},
};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::Context;

pub(crate) const COMMAND: &str = "apply-crds";

/// Nobody can write an Etcd while its CRD is incomplete, so this doesn't grow.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Applies the CRDs of this version, whoever has installed them before.
pub(crate) async fn apply() -> anyhow::Result<()> {
    let config = kube_access::config::infer().context("failed to find the Kubernetes API server")?;
    let client = Client::try_from(config).context("failed to create a Kubernetes client")?;
    let crds = Api::all(client);
    for crd in api::crd::all() {
        let applied = replace(&crds, &crd, |_| true).await;
        applied.with_context(|| format!("failed to apply the CRD {}", crd.name_any()))?;
    }
    Ok(())
}

/// Completes the CRDs whenever etcd-druid's are put in their place. Never returns.
pub async fn keep(context: Context) {
    let shared = api::crd::all().into_iter().filter(is_complete);
    join_all(shared.map(|crd| keep_one(&context, crd))).await;
}

async fn keep_one(context: &Context, own: CustomResourceDefinition) {
    let (name, crds) = (own.name_any(), Api::all(context.client.clone()));
    let watched = Api::<CustomResourceDefinition>::all(context.watch_client.clone());
    let mut changes = watch_object(watched, &name).default_backoff().boxed();
    // A CRD that is gone stays so: it is deleted with the cluster's last Etcd.
    let is_foreign = |crd: Option<&CustomResourceDefinition>| crd.is_some_and(|crd| !is_complete(crd));
    while let Some(change) = changes.next().await {
        match change {
            Ok(installed) if is_foreign(installed.as_ref()) => {
                while let Err(error) = replace(&crds, &own, is_foreign).await {
                    warn!(name, %error, "failed to add Druid's fields to a CRD, retrying");
                    sleep(RETRY_AFTER).await;
                }
            }
            Ok(_) => {}
            Err(error) => warn!(name, %error, "the watch of a CRD failed, retrying"),
        }
    }
}

/// Applies a CRD if the installed one `is_outdated`. Its labels stay, and what only its schema has.
async fn replace(
    crds: &Api<CustomResourceDefinition>,
    own: &CustomResourceDefinition,
    is_outdated: impl Fn(Option<&CustomResourceDefinition>) -> bool,
) -> kube::Result<()> {
    let (name, params) = (own.name_any(), PatchParams::apply("druid").force());
    loop {
        let installed = crds.get_opt(&name).await?;
        if !is_outdated(installed.as_ref()) {
            return Ok(());
        }
        let (mut wanted, mut ignored) = (own.clone(), Vec::new());
        if let Some(installed) = installed {
            wanted.metadata.resource_version = installed.resource_version();
            ignored = keep_foreign(&mut wanted, installed);
        }
        match crds.patch(&name, &params, &Patch::Apply(&wanted)).await {
            Ok(_) if ignored.is_empty() => info!(name, "applied a CRD"),
            Ok(_) => warn!(
                name,
                ?ignored,
                "applied a CRD, and kept fields that Druid ignores"
            ),
            // The API server updates the status of a CRD right after each change.
            Err(kube::Error::Api(status)) if status.is_conflict() => continue,
            Err(error) => return Err(error),
        }
        return Ok(());
    }
}
