//! How soon the controllers react.

use std::time::Duration;

use anyhow::Context as _;
use api::{conditions::COMPACTION_SUCCEEDED, v1alpha1::Etcd};
use e2e::{
    namespace::{has, run},
    store::Store,
    tasks::snapshot,
};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::{ResourceExt as _, api::DeleteParams};
use serde_json::json;
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(30);

#[tokio::test]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn controllers_react_within_seconds() -> anyhow::Result<()> {
    run("reactions", |ns| async move {
        let mut manifest = ns
            .start_with_store(3, &ns.store(Store::S3, "backup").await?)
            .await?;
        ns.fill("/keys/", 500, 1).await?;
        ns.run_task("delta", &snapshot("delta")).await?;
        let huge = json!({"requests": {"cpu": "1000"}});
        manifest["spec"]["backup"]["snapshotCompaction"] = json!({"eventsThreshold": 5, "resources": huge});
        ns.apply::<Etcd>(&manifest).await?;
        let reported = ns.wait_for_reason(COMPACTION_SUCCEEDED, "Unschedulable");
        timeout(LIMIT * 2, reported)
            .await
            .context("the waiting Job is reported too late")??;

        let uid = ns.api::<Service>().get("t1-client").await?.uid();
        ns.api::<Service>()
            .delete("t1-client", &DeleteParams::default())
            .await?;
        ns.wait_long_until("t1-client", "come back", LIMIT, |service: &Service| {
            service.uid() != uid
        })
        .await?;

        ns.wait_until_ready("t1").await?;
        ns.api::<Pod>().delete("t1-1", &DeleteParams::default()).await?;
        ns.wait_long_until("t1", "miss the member", LIMIT, |etcd: &Etcd| {
            !has(etcd, "AllMembersReady")
        })
        .await?;
        Ok(())
    })
    .await
}
