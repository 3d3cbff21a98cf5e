//! EtcdOpsTasks in a cluster.

use anyhow::ensure;
use api::v1alpha1::{Etcd, EtcdOpsTask, TaskState};
use e2e::{
    namespace::{etcd, has, run},
    store::Store,
    tasks::{snapshot, task},
};
use serde_json::json;

/// Takes a full and a delta snapshot on demand. Without a store the task is rejected.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn snapshots_on_demand() -> anyhow::Result<()> {
    run("snapshots", |ns| async move {
        let mut backup = ns.backup(Store::S3).await?;
        backup["deltaSnapshotPeriod"] = json!("0s");
        ns.apply::<Etcd>(&etcd("t1", 1, &backup)).await?;
        ns.apply::<Etcd>(&etcd("t2", 1, &json!({}))).await?;
        ns.wait_until_ready("t1").await?;
        // The first full snapshot must not have the keys.
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        ns.put_keys("t1-0", "/tasks/", 3).await?;
        for kind in ["delta", "full"] {
            ns.wait_until_ready("t1").await?;
            ns.run_task(kind, &snapshot(kind)).await?;
            // The next full snapshot replaces the delta snapshot.
            if kind == "delta" {
                let stored = ns.list_store(Store::S3).await?.snapshots;
                let mut names = stored.iter().map(|snapshot| snapshot.name.to_string());
                ensure!(
                    names.any(|name| name.starts_with("Incr-")),
                    "no delta: {stored:?}"
                );
            }
        }

        ns.wait_until_ready("t2").await?;
        let mut of_t2 = task("no-store", &snapshot("full"));
        of_t2["spec"]["etcdName"] = json!("t2");
        ns.apply::<EtcdOpsTask>(&of_t2).await?;
        ns.wait_for_task("no-store", TaskState::Rejected, "BackupNotEnabled")
            .await?;
        Ok(())
    })
    .await
}
