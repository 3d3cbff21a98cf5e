//! Deleted keys come back into a cluster that goes on serving.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::{
    Etcd, EtcdOpsTask,
    TaskState::{Failed, InProgress},
};
use e2e::{
    TestNamespace,
    api_server::{ADMIN, ApiServer},
    client::client_address,
    namespace::{etcd, has, run},
    store::Store,
    tasks::snapshot,
};
use etcd_client::DeleteOptions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Event};
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};
use testkit::{age, machine::execute};
use tokio::time::sleep;

use crate::druidctl::Druidctl;

const VALUE: &str = "a-value-that-nobody-may-see";

async fn create(guest: &TestNamespace, name: &str) -> Result<()> {
    let manifest =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": VALUE}});
    guest.apply::<ConfigMap>(&manifest).await.map(drop)
}

/// Fails with the first write that does.
async fn write(guest: &TestNamespace, acknowledged: &mut usize) -> Result<Infallible> {
    loop {
        create(guest, &format!("written-{acknowledged}")).await?;
        *acknowledged += 1;
        sleep(Duration::from_millis(50)).await;
    }
}

async fn delete_find_and_restore(ns: &TestNamespace, shop: &TestNamespace) -> Result<()> {
    let (ctl, prefix) = (Druidctl(ns), format!("/registry/configmaps/{}/", shop.name));
    let began = Timestamp::now();
    shop.api::<ConfigMap>()
        .delete_collection(&DeleteParams::default(), &ListParams::default())
        .await?;
    let ended = Timestamp::now();
    ns.run_task("delta", &snapshot("delta")).await?;
    let log = ctl
        .prints(&format!("keys log t1 {prefix} --deleted -o json"), "delete")
        .await?;
    let mut deletions: Vec<Value> = log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    deletions.retain(|item| item["type"] == "delete");
    let first = deletions.last().context("a deletion")?;
    let time: Timestamp = first["time"].as_str().context("a time")?.parse()?;
    ensure!(deletions.len() == 150, "{log}");
    ensure!(
        (began.as_second()..=ended.as_second() + 1).contains(&time.as_second()),
        "{time}, not {began}"
    );
    let before = first["revision"].as_i64().context("a revision")? - 1;
    let line = format!("keys restore t1 {prefix} --at {before}");
    ctl.converse(&line, "n\n", 2, "Missing, to be created: 150")
        .await?;
    ctl.converse(&line, "y\n", 0, "wrote 150 keys").await?;
    ctl.prints(&line, "nothing to write").await?;
    undelete_objects(ns, shop).await
}

async fn undelete_objects(ns: &TestNamespace, shop: &TestNamespace) -> Result<()> {
    let (ctl, name) = (Druidctl(ns), &shop.name);
    // For an object of the first deletion, two deletions could be meant.
    create(shop, "later").await?;
    shop.api::<ConfigMap>()
        .delete("later", &DeleteParams::default())
        .await?;
    ctl.prints(
        &format!("objects log t1 cm/later --in {name}"),
        "delete     ConfigMap",
    )
    .await?;
    let line = format!("objects restore t1 cm/later --in {name}");
    ctl.converse(&line, "n\n", 2, &format!("ConfigMap {name}/later"))
        .await?;
    ctl.converse(&line, "y\n", 0, "wrote 1 object from before the deletion")
        .await?;
    ctl.prints(&format!("objects get t1 cm/later --in {name}"), "kind: ConfigMap")
        .await?;
    let line = format!(
        "keys restore t1 /registry/configmaps/{name}/later --single --at {}",
        Timestamp::now()
    );
    ctl.prints(&line, "Already identical: 1\n").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn deleted_objects_of_a_kube_apiserver_come_back_while_others_are_written() -> Result<()> {
    run("keys", |ns| async move {
        let mut backup = ns.backup(Store::S3).await?;
        backup["encryption"] = ns.set_keys(&[("key", &age::new_key()?)]).await?;
        ns.start_etcd(&etcd("t1", 3, &backup)).await?;
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        let server =
            ApiServer::start_on(format!("http://{}:2379", client_address(&ns, "t1").await?), &[]).await?;
        let client = server.client().await?;
        let (shop, other) = (
            TestNamespace::create(&client, "shop").await?,
            TestNamespace::create(&client, "other").await?,
        );
        for number in 0..150 {
            create(&shop, &format!("precious-{number}")).await?;
        }
        let mut acknowledged = 0;
        tokio::select! {
            restored = Box::pin(delete_find_and_restore(&ns, &shop)) => restored?,
            Err(error) = Box::pin(write(&other, &mut acknowledged)) => return Err(error),
        }
        let folder = tempfile::tempdir()?;
        let kubeconfig = folder.path().join("kubeconfig");
        server.write_kubeconfig(ADMIN, server.port, &kubeconfig)?;
        let flag = format!("--kubeconfig={}", kubeconfig.display());
        let shown = execute(
            "kubectl",
            &[
                &flag,
                "-n",
                &shop.name,
                "get",
                "configmaps",
                "-o",
                "jsonpath={.items[*].data.a}",
            ],
        )
        .await?;
        ensure!(shown.matches(VALUE).count() == 151, "{shown}");
        let found = other
            .api::<ConfigMap>()
            .list(&ListParams::default())
            .await?
            .items
            .len();
        ensure!(
            acknowledged > 0 && found >= acknowledged,
            "{found} of {acknowledged} writes are left"
        );

        let tasks = ns.api::<EtcdOpsTask>().list(&ListParams::default()).await?;
        let events = ns.api::<Event>().list(&ListParams::default()).await?;
        let mut told = json!([tasks.items, events.items]).to_string();
        for pod in ["t1-0", "t1-1", "t1-2"] {
            told += &ns.log(pod, "etcd-steward").await?;
        }
        ensure!(!told.contains(VALUE), "a value has got out");
        Ok(())
    })
    .await
}

/// The config of a task that consents to a new preview.
async fn preview(ns: &TestNamespace, name: &str, revision: i64) -> Result<Value> {
    let mut config = json!({"restoreKeys": {"prefix": "/lost/", "at": {"revision": revision}}});
    let result = ns
        .run_task(name, &config)
        .await?
        .restore_keys
        .context("a result")?;
    config["restoreKeys"]["consent"] = json!(result.preview);
    Ok(config)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_restore_of_keys_outlasts_its_steward_but_no_rewind() -> Result<()> {
    const KEYS: u32 = 30_000;
    run("keys-resume", |ns| async move {
        ns.start_with_store(1, &ns.store(Store::S3, "backup").await?)
            .await?;
        let revision = ns.fill("/lost/", KEYS as usize, 16).await?;
        let mut client = ns.etcd_client().await?;
        client
            .delete("/lost/", Some(DeleteOptions::new().with_prefix()))
            .await?;
        let outdated = preview(&ns, "look", revision).await?;
        ns.abandon_a_write("rewind").await?;
        ns.wait_until_ready("t1").await?;
        ns.start_task("outdated", &outdated).await?;
        ns.wait_for_task("outdated", Failed, "ConsentMismatch").await?;

        ns.start_task("back", &preview(&ns, "look-again", revision).await?)
            .await?;
        ns.wait_for_task("back", InProgress, "writing the keys").await?;
        ns.signal("t1-0", "etcd-steward", "KILL").await?;
        let result = ns.task_result("back").await?.restore_keys.context("a result")?;
        ensure!(result.created.count == i64::from(KEYS), "{result:?}");
        ensure!(ns.count_keys("t1-0", "/lost/").await? == KEYS);
        let undo = result.undo_snapshot.context("a snapshot from before")?;
        let before = ns.restored_keys(Store::S3, Some(&undo)).await?;
        // Its one key is that of `abandon_a_write`.
        ensure!(before.len() == 1, "{} keys", before.len());
        Ok(())
    })
    .await
}
