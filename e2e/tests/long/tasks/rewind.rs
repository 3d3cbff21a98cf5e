//! A running cluster goes back in time, and returns.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    Etcd, RewindResult,
    TaskState::{Failed, InProgress},
};
use e2e::{
    TestNamespace,
    api_server::ApiServer,
    client::client_address,
    namespace::{WAIT_TIMEOUT, etcd, has, run},
    store::Store,
    tasks::snapshot,
    writer::Endpoint,
};
use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use kube::{
    ResourceExt as _,
    api::DeleteParams,
    runtime::{WatchStreamExt as _, reflector, watcher},
};
use serde_json::{Value, json};
use testkit::writer::{Writer, WriterOptions};
use tokio::time::{sleep, timeout};

/// Starts `t1`. Its deltas are so rare that a rewind has to ask for one.
async fn start(ns: &TestNamespace, replicas: u32) -> anyhow::Result<()> {
    let store = ns.store(Store::S3, "backup").await?;
    let backup = json!({"store": store, "deltaSnapshotPeriod": "1h", "deltaSnapshotRetentionPeriod": "1h"});
    ns.start_etcd(&etcd("t1", replicas, &backup)).await?;
    ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
        has(etcd, "BackupReady")
    })
    .await
    .map(drop)
}

async fn result(ns: &TestNamespace, name: &str) -> anyhow::Result<RewindResult> {
    ns.task_result(name).await?.rewind.context("a result")
}

async fn expect_failure(ns: &TestNamespace, name: &str, config: &Value, reason: &str) -> anyhow::Result<()> {
    ns.start_task(name, config).await?;
    ns.wait_for_task(name, Failed, reason).await.map(drop)
}

/// Runs the rewind `back` under a writer. Returns the stopped writer too, with the writes of the abandoned cluster.
async fn rewind_under_writer(ns: &TestNamespace, config: &Value) -> anyhow::Result<(RewindResult, Writer)> {
    let options = WriterOptions {
        pause: Duration::from_millis(50),
        ..WriterOptions::KEEP_CONNECTION
    };
    let writer = ns.start_writer_with(Endpoint::Service("t1"), options).await?;
    writer.wait_for_writes(20).await?;
    ns.start_task("back", config).await?;
    let back = result(ns, "back").await?;
    writer.stop().await?;
    let writes = writer.acknowledged();
    let abandoned = writes
        .iter()
        .take_while(|write| write.cluster_id == writes[0].cluster_id);
    writer.forget_after(abandoned.count());
    Ok((back, writer))
}

async fn create(guest: &TestNamespace, name: &str) -> anyhow::Result<()> {
    let manifest = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    guest.apply::<ConfigMap>(&manifest).await.map(drop)
}

async fn wait_for_cache(cache: &reflector::Store<ConfigMap>, wanted: &[&str]) -> anyhow::Result<()> {
    let names = || {
        cache
            .state()
            .iter()
            .map(|map| map.name_any())
            .collect::<BTreeSet<_>>()
    };
    let wait = async {
        while !names().iter().eq(wanted) {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(WAIT_TIMEOUT, wait)
        .await
        .with_context(|| format!("the watcher has {:?}, not {wanted:?}", names()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn a_kube_apiserver_and_its_watchers_follow_a_rewind_and_its_undoing() -> anyhow::Result<()> {
    run("rewind", |ns| async move {
        start(&ns, 3).await?;
        let server =
            ApiServer::start_on(format!("http://{}:2379", client_address(&ns, "t1").await?), &[]).await?;
        let guest = TestNamespace::create(&server.client().await?, "guest").await?;
        let (cache, writer) = reflector::store();
        let events = watcher(guest.api::<ConfigMap>(), watcher::Config::default());
        tokio::spawn(events.default_backoff().reflect(writer).count());
        create(&guest, "precious").await?;
        // The time of a write is when the steward gets it, which it has by the end of a snapshot. Times are whole seconds.
        ns.run_task("delta", &snapshot("delta")).await?;
        sleep(Duration::from_secs(1)).await;
        let before = Timestamp::now();
        guest
            .api::<ConfigMap>()
            .delete("precious", &DeleteParams::default())
            .await?;
        create(&guest, "later").await?;
        wait_for_cache(&cache, &["later"]).await?;

        let config = ns.rehearse_rewind("look", json!({"time": before})).await?;
        let (back, writer) = Box::pin(rewind_under_writer(&ns, &config)).await?;
        wait_for_cache(&cache, &["precious"]).await?;
        create(&guest, "new").await?;
        wait_for_cache(&cache, &["new", "precious"]).await?;
        ns.check_quiet().await?;
        expect_failure(&ns, "again", &config, "ConsentMismatch").await?;

        // The revisions of the abandoned history can still be chosen.
        let same = ns
            .rehearse_rewind(
                "look-again",
                json!({"revision": config["rewind"]["consent"]["lastRevision"]}),
            )
            .await?;
        ensure!(same["rewind"]["consent"]["afterRevision"] == config["rewind"]["consent"]["lastRevision"]);

        let undo = ns
            .rehearse_rewind("look-undo", json!({"snapshot": back.undo_snapshot}))
            .await?;
        ns.run_task("undo", &undo).await?;
        wait_for_cache(&cache, &["later"]).await?;
        writer.check_durability().await?;
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// The member can't mark its volume, so the task doesn't get beyond the step `Stop` before it is deleted.
async fn abort(ns: &TestNamespace, config: &Value) -> anyhow::Result<()> {
    let obstacle = ns.volume_folder("t1-0").await?.join("recovery");
    fs::create_dir(&obstacle)?;
    ns.start_task("aborted", config).await?;
    ns.wait_for_task("aborted", InProgress, "VolumeUnwritable")
        .await?;
    ns.delete_task("aborted").await?;
    ns.etcd_client().await?;
    ensure!(ns.count_keys("t1-0", "/abandoned/").await? == 501);
    Ok(())
}

/// etcd seems to have been killed while it stopped, and the steward is killed.
async fn interrupt(ns: &TestNamespace, config: &Value) -> anyhow::Result<RewindResult> {
    let volume = ns.volume_folder("t1-0").await?;
    fs::create_dir(volume.join("recovery"))?;
    ns.start_task("back", config).await?;
    ns.wait_for_task("back", InProgress, "VolumeUnwritable").await?;
    for record in ["exit-record.json", "exit_code"] {
        fs::remove_file(volume.join(record))?;
    }
    ns.signal("t1-0", "etcd-steward", "KILL").await?;
    fs::remove_dir(volume.join("recovery"))?;
    result(ns, "back").await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_interrupted_rewind_of_one_member_outlasts_its_volume() -> anyhow::Result<()> {
    run("rewind-one", |ns| async move {
        start(&ns, 1).await?;
        let revision = ns.fill("/kept/", 10, 16).await?;
        ns.fill("/abandoned/", 500, 16).await?;
        expect_failure(
            &ns,
            "missing",
            &json!({"rewind": {"to": {"revision": 999}}}),
            "PointNotRestorable",
        )
        .await?;
        let future = json!({"rewind": {"to": {"time": "2999-01-01T00:00:00Z"}}});
        ns.expect_rejection("future", &future, &["PointNotRestorable"])
            .await?;
        let config = ns.rehearse_rewind("look", json!({"revision": revision})).await?;
        let last = ns.fill("/abandoned/unseen", 1, 16).await?;
        let mut strict = config.clone();
        strict["rewind"]["discardLaterWrites"] = json!(false);
        expect_failure(&ns, "strict", &strict, "NewerDataFound").await?;

        Box::pin(abort(&ns, &config)).await?;
        let back = Box::pin(interrupt(&ns, &config)).await?;
        let lost = back
            .loss
            .as_ref()
            .map(|loss| (loss.after_revision, loss.last_revision));
        ensure!(
            lost == Some((revision, last)) && back.keys == Some(10),
            "{back:?}"
        );
        ensure!(
            ns.restored_keys(Store::S3, back.undo_snapshot.as_deref())
                .await?
                .len()
                == 511
        );

        ns.fill("/new/", 5, 16).await?;
        ns.wait_until_ready("t1").await?;
        ns.run_task("delta", &snapshot("delta")).await?;
        ns.run_task("compaction", &json!({"onDemandSnapshotCompaction": {}}))
            .await?;
        let (pod, params) = (ns.pod_uids("t1").await?.remove(0), DeleteParams::default());
        ns.api::<PersistentVolumeClaim>()
            .delete("t1-t1-0", &params)
            .await?;
        ns.api::<Pod>().delete("t1-0", &params).await?;
        ns.wait_until_replaced("t1-0", pod).await?;
        ensure!(
            ns.count_keys("t1-0", "/").await? == 15,
            "the restore has another history"
        );
        Ok(())
    })
    .await
}
