//! Long chains of delta snapshots are compacted.

use anyhow::{Context as _, ensure};
use api::{
    conditions::COMPACTION_SUCCEEDED,
    names,
    v1alpha1::{Etcd, EtcdMember, find_condition},
};
use e2e::{
    TestNamespace,
    client::{client_address, connect_when_served},
    namespace::{etcd, has, run},
    store::Store,
};
use k8s_openapi::api::batch::v1::Job;
use serde_json::json;

/// Writes so many revisions, and returns the last one when it is stored.
async fn write(ns: &TestNamespace, count: usize) -> anyhow::Result<i64> {
    let url = format!("http://{}:2379", client_address(ns, "t1").await?);
    let (mut client, mut revision) = (connect_when_served(&[url], None).await?, 0);
    for number in 0..count {
        let put = client.put("/key", number.to_string(), None).await?;
        revision = put.header().context("a header")?.revision();
    }
    ns.wait_until("t1-0", "have stored them", move |member: &EtcdMember| {
        stored(member).is_some_and(|stored| stored >= revision)
    })
    .await?;
    Ok(revision)
}

fn stored(member: &EtcdMember) -> Option<i64> {
    let snapshots = &member.status.as_ref()?.snapshots;
    let ends =
        [&snapshots.last_full, &snapshots.last_delta].map(|last| last.as_ref().map(|last| last.end_revision));
    ends.into_iter().flatten().max()
}

/// Below the threshold nothing happens. At the threshold a Job compacts, and the backup owner goes on from its snapshot. Where
/// that would take long, it takes a full snapshot itself.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn long_chains_are_compacted() -> anyhow::Result<()> {
    run("compaction", |ns| async move {
        let mut backup = ns.backup(Store::S3).await?;
        backup["deltaSnapshotPeriod"] = json!("1s");
        backup["fullSnapshotSchedule"] = json!("0 0 1 1 *");
        backup["snapshotCompaction"] = json!({
            "eventsThreshold": 15, "triggerFullSnapshotThreshold": 45,
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
        });
        ns.start_etcd(&etcd("t1", 1, &backup)).await?;
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        write(&ns, 14).await?;
        let job = names::compaction_job("t1");
        ensure!(ns.api::<Job>().get_opt(&job).await?.is_none(), "there is a Job");

        let last = write(&ns, 1).await?;
        let is_compacted = |etcd: &Etcd| {
            let conditions = etcd.status.as_ref().map(|status| &status.conditions[..]);
            find_condition(conditions.unwrap_or_default(), COMPACTION_SUCCEEDED)
                .is_some_and(api::v1alpha1::Condition::is_true)
        };
        ns.wait_until("t1", "be compacted", is_compacted).await?;
        ns.wait_for_events("SnapshotsCompacted", "t1", 1).await?;
        let full =
            |member: &EtcdMember| Some(member.status.as_ref()?.snapshots.last_full.as_ref()?.end_revision);
        ns.wait_until(
            "t1-0",
            "go on from the Job's snapshot",
            move |member: &EtcdMember| full(member) == Some(last),
        )
        .await?;

        // Fewer would be compacted by a Job.
        backup["snapshotCompaction"]["eventsThreshold"] = json!(45);
        ns.apply::<Etcd>(&etcd("t1", 1, &backup)).await?;
        write(&ns, 44).await?;
        let last = write(&ns, 1).await?;
        ns.wait_until("t1-0", "have a full snapshot", move |member: &EtcdMember| {
            full(member).is_some_and(|full| full >= last)
        })
        .await?;
        ns.wait_for_events("FullSnapshotTakenSuccessfully", "t1", 1)
            .await?;
        Ok(())
    })
    .await
}
