//! GitOps tools compare the chart's objects with the stored ones, and report each difference as drift.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    installation::{CHART, ControlPlane},
    namespace::etcd,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use testkit::{eventually::eventually, machine::execute, steps::expect_error};
use tokio::time::sleep;

/// Values that switch on all objects of Kubernetes' own kinds.
const EVERYTHING: &str = "profile=restricted,protection.children=true,keepCRDs=true,monitoring.dashboards.enabled=true,\
                          controllers.custodian.replicas=2";

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn the_objects_are_stored_as_the_chart_has_them() -> Result<()> {
    let (plane, file) = (ControlPlane::start().await?, NamedTempFile::new()?);
    let objects = async |dry_run: &str| {
        let line = format!("create --dry-run={dry_run} -o json -f {}", file.path().display());
        let output = plane.kubectl(&line).await?;
        let objects = serde_json::Deserializer::from_str(&output).into_iter::<Value>();
        anyhow::Ok(objects.collect::<Result<Vec<_>, _>>()?)
    };
    for values in [
        "profile=default",
        EVERYTHING,
        "profile=warn,scope.namespaces={default}",
    ] {
        let template = [
            "template",
            "druid",
            CHART,
            "--validate",
            "-n",
            "default",
            "--set",
            values,
        ];
        std::fs::write(&file, plane.execute("helm", &template).await?)?;
        let (rendered, stored) = (objects("client").await?, objects("server").await?);
        ensure!(
            rendered.len() > 20 && rendered.len() == stored.len(),
            "{values}: {stored:?}"
        );
        for (rendered, mut stored) in rendered.into_iter().zip(stored) {
            stored.as_object_mut().context("an object")?.remove("status");
            let metadata = stored["metadata"].as_object_mut().context("metadata")?;
            metadata.retain(|key, _| !["creationTimestamp", "generation", "uid"].contains(&key.as_str()));
            // Before 1.34, Kubernetes writes `creationTimestamp: null` into a pod template, which is no difference.
            if let Some(Value::Object(template)) = stored.pointer_mut("/spec/template/metadata") {
                template.retain(|_, value| !value.is_null());
            }
            ensure!(
                rendered == stored,
                "{values}:\n{rendered}\nis stored as\n{stored}"
            );
        }
    }
    let crds = Api::<CustomResourceDefinition>::all(plane.api.client().await?);
    for crd in api::crd::all() {
        let name = crd.name_any();
        ensure!(
            crds.get(&name).await?.spec == crd.spec,
            "the CRD {name} is stored differently"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn deleting_install_yaml_deletes_no_etcd_even_at_the_second_attempt() -> Result<()> {
    let (plane, file) = (ControlPlane::start().await?, NamedTempFile::new()?);
    std::fs::write(
        &file,
        execute(format!("{CHART}/../../install-yaml.sh"), &[CHART]).await?,
    )?;
    let of_file = async |verb: &str| {
        plane
            .kubectl(&format!("{verb} -f {}", file.path().display()))
            .await
    };
    // This namespace is a part of the file too.
    let ns = TestNamespace::create(&plane.api.client().await?, "druid-system").await?;
    of_file("apply").await?;
    ns.apply::<Etcd>(&etcd("t1", 1, &json!({}))).await?;
    let dry_run = "delete crd etcds.druid.gardener.cloud --dry-run=server";
    eventually(async || expect_error(plane.kubectl(dry_run).await, "is kept when Druid is removed")).await?;
    for _ in 0..2 {
        expect_error(
            of_file("delete --ignore-not-found").await,
            "is kept when Druid is removed",
        )?;
        // The API server reads its policies again each second.
        sleep(Duration::from_secs(3)).await;
        ensure!(
            ns.api::<Etcd>()
                .get("t1")
                .await?
                .metadata
                .deletion_timestamp
                .is_none()
        );
        ensure!(
            plane.kubectl("get deployments -A -o name").await?.is_empty(),
            "Druid wasn't removed"
        );
    }
    of_file("apply").await?;
    plane
        .kubectl("label crd etcds.druid.gardener.cloud druid.gardener.cloud/keep-")
        .await?;
    plane.kubectl(dry_run).await.map(drop)
}

/// Only a pod could run the hook: `e2e/helm.sh` does that, with Helm 3 and 4.
#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn the_hook_applies_the_crds_unless_they_are_current_or_later() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let has_hook = async || {
        let install = ["install", "druid", CHART, "--dry-run=server", "--skip-crds"];
        anyhow::Ok(
            plane
                .execute("helm", &install)
                .await?
                .contains("args: [apply-crds]"),
        )
    };
    let crds = format!("-f {CHART}/crds");
    ensure!(!has_hook().await?, "the CRDs are current");

    plane.kubectl(&format!("delete {crds}")).await?;
    ensure!(has_hook().await?, "there are no CRDs");

    let apply_as = async |manager: &str| {
        let apply = format!("apply --server-side --field-manager={manager} {crds}");
        plane.kubectl(&apply).await
    };
    apply_as("helm").await?;
    ensure!(
        has_hook().await?,
        "Helm 4 could overwrite the CRDs with older ones"
    );
    apply_as("druid").await?;
    ensure!(!has_hook().await?, "the hook has run");

    plane.kubectl("delete crd etcdusers.druid.gardener.cloud").await?;
    ensure!(has_hook().await?, "one CRD is missing");
    let later = "annotate --overwrite crd etcds.druid.gardener.cloud druid.gardener.cloud/version=99.0.0";
    plane.kubectl(later).await?;
    ensure!(!has_hook().await?, "a later release has written the CRDs");
    Ok(())
}
