//! The examples that need nothing but a cluster work.

use api::v1alpha1::{Etcd, EtcdOpsTask};
use e2e::{
    namespace::{example, has},
    quiet::run_quietly,
    store::Store,
};
use serde_json::json;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_smallest_example_runs() -> anyhow::Result<()> {
    run_quietly("single", |ns| async move {
        let took = ns.start_etcd(&example("etcd-single.yaml", "Etcd")?).await?;
        eprintln!("one member without backups ready after {took:.1?}");
        ns.check_cluster("etcd-single", 1).await
    })
    .await
}

/// The folder on the node and the name of the Etcd are changed, everything else is as in the example.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_example_of_a_local_store_is_backed_up() -> anyhow::Result<()> {
    run_quietly("local", |ns| async move {
        let own = ns.backup(Store::Local).await?;
        let mut manifest = example("etcd-local-store.yaml", "Etcd")?;
        manifest["spec"]["backup"]["store"]["secretRef"] = own["store"]["secretRef"].clone();
        ns.start_etcd(&manifest).await?;
        ns.wait_until("etcd-local", "be backed up", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;

        let mut task = example("task-snapshot.yaml", "EtcdOpsTask")?;
        task["spec"]["etcdName"] = json!("etcd-local");
        ns.wait_until_ready("etcd-local").await?;
        ns.apply::<EtcdOpsTask>(&task).await?;
        ns.task_result("snapshot-now").await.map(drop)
    })
    .await
}
