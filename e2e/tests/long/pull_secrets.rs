//! The pull secrets of an Etcd reach the pods that Druid makes for it.

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask};
use e2e::{
    TestNamespace,
    namespace::{etcd, run},
    store::Store,
    tasks,
};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt as _, api::ListParams};
use serde_json::json;

fn has_secret(pod: &Pod) -> bool {
    let mut secrets = pod
        .spec
        .iter()
        .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    secrets.any(|secret| secret.name == "team")
}

/// Applies the manifest, and returns the member's pod when it was replaced.
async fn replaced_pod(ns: &TestNamespace, manifest: &serde_json::Value) -> Result<Pod> {
    let before = ns.api::<Pod>().get("t1-0").await?.uid();
    ns.apply::<Etcd>(manifest).await?;
    ns.wait_until_replaced("t1-0", before).await?;
    ns.wait_until_ready("t1").await?;
    Ok(ns.api::<Pod>().get("t1-0").await?)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn members_and_jobs_get_the_secrets_of_the_spec() -> Result<()> {
    run("pull", |ns| async move {
        let backup = ns.backup(Store::S3).await?;
        let plain = etcd("t1", 1, &backup);
        ns.start_etcd(&plain).await?;
        let mut private = plain.clone();
        private["spec"]["imagePullSecrets"] = json!([{"name": "team"}]);
        ensure!(has_secret(&replaced_pod(&ns, &private).await?));

        ns.wait_for_reason("BackupReady", "BackupSucceeded").await?;
        let mut target = backup["store"].clone();
        target["prefix"] = json!(format!("{}/copy", target["prefix"].as_str().context("a prefix")?));
        let copy = json!({"sourceStore": backup["store"], "targetStore": target});
        for (task, config) in [
            ("proof", json!({"verifyBackups": {}})),
            ("copy", json!({"etcdCopyBackups": copy})),
        ] {
            // A copy gets the secrets of an Etcd only if it names one.
            let mut manifest = tasks::task(task, &config);
            manifest["spec"]["etcdName"] = json!("t1");
            ns.apply::<EtcdOpsTask>(&manifest).await?;
            ns.task_result(task).await?;
            let of_job = ListParams::default().labels(&format!("job-name={task}-worker"));
            let pods = ns.api::<Pod>().list(&of_job).await?.items;
            ensure!(
                !pods.is_empty() && pods.iter().all(has_secret),
                "{task}: {pods:?}"
            );
        }

        ensure!(!has_secret(&replaced_pod(&ns, &plain).await?));
        Ok(())
    })
    .await
}
