//! An Etcd in a namespace as platforms hand them out: with assigned IDs, a quota, and a prepared ServiceAccount.

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{etcd, has, run},
    store::Store,
};
use k8s_openapi::api::core::v1::{Namespace, Pod, ResourceQuota, ServiceAccount};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::json;

const USER: i64 = 1_000_660_000;

async fn restrict(ns: &TestNamespace) -> anyhow::Result<()> {
    let ids =
        json!({"metadata": {"annotations": {"openshift.io/sa.scc.uid-range": format!("{USER}/10000")}}});
    Api::<Namespace>::all(ns.client.clone())
        .patch(&ns.name, &PatchParams::default(), &Patch::Merge(ids))
        .await?;
    ns.apply::<ResourceQuota>(&json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "all"},
        "spec": {"hard": {"limits.cpu": "2", "limits.memory": "4Gi"}},
    }))
    .await?;
    ns.apply::<ServiceAccount>(&json!({
        "apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": "t1", "annotations": {"eks.amazonaws.com/role-arn": "backups"}},
    }))
    .await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn members_and_jobs_run_in_a_restricted_namespace() -> anyhow::Result<()> {
    run("restricted", |ns| async move {
        restrict(&ns).await?;
        let mut manifest = etcd("t1", 1, &ns.backup(Store::S3).await?);
        let toleration = json!({"key": "dedicated", "operator": "Exists"});
        manifest["spec"]["schedulingConstraints"] = json!({"tolerations": [toleration]});
        ns.start_etcd(&manifest).await?;
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        ns.run_task("compact", &json!({"onDemandSnapshotCompaction": {}}))
            .await?;

        let pods = ns.api::<Pod>().list(&ListParams::default()).await?.items;
        ensure!(
            pods.len() == 2,
            "{} pods instead of a member and a Job",
            pods.len()
        );
        for spec in pods.iter().map(|pod| json!(pod.spec)) {
            ensure!(spec["securityContext"]["runAsUser"] == USER, "{spec}");
            ensure!(spec["tolerations"][0] == toleration, "{spec}");
            ensure!(spec["serviceAccountName"] == "t1", "{spec}");
        }
        let account = ns.api::<ServiceAccount>().get("t1").await?;
        ensure!(
            account.owner_references().is_empty(),
            "it would be deleted with the Etcd"
        );
        Ok(())
    })
    .await
}
