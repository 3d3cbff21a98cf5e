//! The Jobs of the compaction-controller: when they start, why they fail, and retention during hibernation.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use api::{
    conditions::COMPACTION_SUCCEEDED,
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{
    TestNamespace,
    namespace::{has_no_errors, run},
    store::Store,
    store_gate::Gate,
    tasks::{running_pod, snapshot},
};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Pod, ResourceQuota},
};
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams};
use serde_json::{Value, json};
use testkit::proxy::LinkMode;

const JOB: &str = "t1-compactor";

/// Writes one revision for each 100 keys, and returns the name of the delta snapshot with them.
async fn write(ns: &TestNamespace, name: &str, keys: usize, bytes: usize) -> anyhow::Result<String> {
    ns.fill(name, keys, bytes).await?;
    let result = ns.run_task(name, &snapshot("delta")).await?.on_demand_snapshot;
    Ok(result
        .and_then(|result| result.snapshot)
        .context("no delta")?
        .name)
}

async fn set_backup(ns: &TestNamespace, backup: Value) -> anyhow::Result<()> {
    let patch = Patch::Merge(json!({"spec": {"backup": backup}}));
    ns.api::<Etcd>()
        .patch("t1", &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

/// Checks that there was exactly one more Job, and that its snapshot has what the chain up to `delta` has.
async fn check_compacted(ns: &TestNamespace, delta: &str, jobs: usize) -> anyhow::Result<()> {
    let revision = delta.parse::<snapstore::SnapshotName>()?.last_revision;
    let newest = |member: &EtcdMember| member.status.as_ref()?.snapshots.last_full.clone();
    let goes_on = |member: &EtcdMember| newest(member).is_some_and(|full| full.end_revision == revision);
    let full = newest(
        &ns.wait_until("t1-0", "go on from the Job's snapshot", goes_on)
            .await?,
    )
    .context("a snapshot")?;
    ensure!(
        ns.wait_for_events("SuccessfulCreate", JOB, jobs).await? == jobs,
        "there were more than {jobs} Jobs"
    );
    let of_chain = ns.restored_keys(Store::Local, Some(delta)).await?;
    ensure!(
        of_chain == ns.restored_keys(Store::Local, Some(&full.name)).await?,
        "{} has other keys",
        full.name
    );
    Ok(())
}

/// After a day of hibernation, a Job deletes what the policy doesn't keep.
async fn retention_goes_on_asleep(ns: &TestNamespace) -> anyhow::Result<()> {
    let (etcds, params) = (ns.api::<Etcd>(), PatchParams::default());
    etcds
        .patch("t1", &params, &Patch::Merge(json!({"spec": {"replicas": 0}})))
        .await?;
    ns.wait_until_deleted::<Pod>("t1-0").await?;
    set_backup(
        ns,
        json!({"maxBackupsLimitBasedGC": 1, "deltaSnapshotRetentionPeriod": "0s"}),
    )
    .await?;
    ns.wait_until("t1", "hibernate", has_no_errors).await?;
    let keys = ns.restored_keys(Store::Local, None).await?;
    ensure!(
        ns.list_store(Store::Local).await?.snapshots.len() > 3,
        "nothing is left to delete"
    );
    let long_ago = json!({"status": {"lastOperation": {"lastUpdateTime": "2020-01-01T00:00:00Z"}}});
    etcds.patch_status("t1", &params, &Patch::Merge(long_ago)).await?;
    ns.wait_until("t1-retention", "end", |job: &Job| !operator::job::is_running(job))
        .await?;
    let left = ns.list_store(Store::Local).await?.snapshots;
    // No scheduled snapshot has replaced the first one.
    ensure!(
        left.len() == 2 && keys == ns.restored_keys(Store::Local, None).await?,
        "{left:?}"
    );
    ns.run_task("asleep", &json!({"onDemandSnapshotCompaction": {}}))
        .await
        .map(drop)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn each_threshold_starts_one_job() -> anyhow::Result<()> {
    run("thresholds", |ns| async move {
        ns.start_with_store(1, &ns.store(Store::Local, "backup").await?)
            .await?;
        // The steward starts again for the change. A task that is under way then would never learn its snapshot's name.
        let delta = write(&ns, "revisions", 500, 1).await?;
        set_backup(
            &ns,
            json!({"snapshotCompaction": {"eventsThreshold": 5, "deltaSizeThreshold": "1Mi"}}),
        )
        .await?;
        check_compacted(&ns, &delta, 1).await?;
        check_compacted(&ns, &write(&ns, "size", 100, 11_000).await?, 2).await?;
        Box::pin(retention_goes_on_asleep(&ns)).await
    })
    .await
}

async fn expect_reason(ns: &TestNamespace, reason: &str) -> anyhow::Result<()> {
    let begun = Instant::now();
    let etcd = ns.wait_for_reason(COMPACTION_SUCCEEDED, reason).await?;
    let took = begun.elapsed();
    eprintln!(
        "{reason} after {took:.0?}: {}",
        etcd.condition(COMPACTION_SUCCEEDED)
            .context("a condition")?
            .message
    );
    Ok(())
}

/// Without the record on the Job, the next one doesn't wait.
async fn start_again(ns: &TestNamespace) -> anyhow::Result<()> {
    let old = ns.api::<Job>().get(JOB).await?.metadata.uid;
    ns.api::<Job>().delete(JOB, &DeleteParams::foreground()).await?;
    ns.wait_until(JOB, "be replaced", |job: &Job| job.metadata.uid != old)
        .await
        .map(drop)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn each_failure_of_a_job_has_its_reason() -> anyhow::Result<()> {
    run("job-failures", |ns| async move {
        let gate = Gate::open(&ns, Store::S3).await?;
        ns.start_with_store(1, &gate.store).await?;
        let delta = write(&ns, "keys", 500, 1).await?;
        gate.set(LinkMode::StallInbound);
        set_backup(&ns, json!({"snapshotCompaction": {"eventsThreshold": 5}})).await?;
        ns.api::<Pod>()
            .evict(&running_pod(&ns, JOB).await?, &EvictParams::default())
            .await?;
        expect_reason(&ns, "EvictionByEvictionAPI").await?;

        // Otherwise the steward may find the damage first, and mend it.
        ns.signal("t1-0", "etcd-steward", "STOP").await?;
        gate.set(LinkMode::Open);
        ns.flip_byte(Store::S3, &delta)?;
        start_again(&ns).await?;
        expect_reason(&ns, "ChainDamaged").await?;
        ns.flip_byte(Store::S3, &delta)?;
        ns.signal("t1-0", "etcd-steward", "CONT").await?;
        ns.wait_for_reason("BackupReady", "CompactionFailed").await?;

        gate.set(LinkMode::StallInbound);
        start_again(&ns).await?;
        // A deadline of one second would mean that Druid has stopped the Job.
        let soon = Patch::Merge(json!({"spec": {"activeDeadlineSeconds": 2}}));
        ns.api::<Job>().patch(JOB, &PatchParams::default(), &soon).await?;
        expect_reason(&ns, "DeadlineExceeded").await?;
        gate.set(LinkMode::Open);
        expect_reason(&ns, "FullSnapshotTakenSuccessfully").await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_job_that_cannot_start_is_reported_and_overtaken() -> anyhow::Result<()> {
    run("job-waits", |ns| async move {
        ns.start_with_store(1, &ns.store(Store::S3, "backup").await?).await?;
        write(&ns, "keys", 500, 1).await?;
        let huge = json!({"requests": {"cpu": "1000"}});
        set_backup(&ns, json!({"snapshotCompaction": {"eventsThreshold": 5, "triggerFullSnapshotThreshold": 10, "resources": huge}})).await?;
        expect_reason(&ns, "Unschedulable").await?;

        let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
        ns.apply::<ResourceQuota>(&quota).await?;
        ns.wait_until("q", "count", |quota: &ResourceQuota| quota.status.iter().any(|status| status.used.is_some())).await?;
        start_again(&ns).await?;
        expect_reason(&ns, "QuotaExceeded").await?;
        write(&ns, "more", 500, 1).await?;
        expect_reason(&ns, "FullSnapshotTakenSuccessfully").await?;
        ns.wait_until_deleted::<Job>(JOB).await
    })
    .await
}
