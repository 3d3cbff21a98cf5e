//! Maintenance of three members.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::{
    quantity,
    v1alpha1::TaskState::{InProgress, Rejected},
};
use e2e::{
    TestNamespace,
    namespace::{etcd, run},
    tasks::config_of,
};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, DeleteOptions};
use serde_json::{Value, json};
use tokio::time::sleep;

fn defragmentation() -> Value {
    json!({"onDemandMaintenance": {"etcdDefragmentation": true}})
}

async fn thresholds_skip_members(ns: &TestNamespace) -> anyhow::Result<()> {
    let by_quota = json!({"onDemandMaintenance": {"etcdDefragmentation": true, "minQuotaPercent": 50}});
    for (name, config) in [
        ("by-bytes", config_of("task-maintenance.yaml")?),
        ("by-quota", by_quota),
    ] {
        ns.wait_until_ready("t1").await?;
        let result = ns
            .run_task(name, &config)
            .await?
            .on_demand_maintenance
            .context("a result")?;
        let skipped = result.members.iter().filter(|member| member.message.is_some());
        ensure!(skipped.count() == 3, "{result:?}");
    }
    Ok(())
}

/// With a member that hangs, a task can't finish before that is noticed.
async fn start_hanging(ns: &TestNamespace, name: &str) -> anyhow::Result<String> {
    ns.wait_until_ready("t1").await?;
    ns.signal("t1-2", "etcd", "STOP").await?;
    ns.start_task(name, &defragmentation()).await?;
    let id = ns
        .wait_for_task(name, InProgress, "operationID")
        .await?
        .operation_id;
    Ok(id.unwrap_or_default().chars().take_while(|c| *c != '/').collect())
}

async fn interruptions(ns: &TestNamespace) -> anyhow::Result<()> {
    start_hanging(ns, "deleted").await?;
    ns.delete_task("deleted").await?;
    ns.wait_for_reason("AllMembersReady", "NotAllMembersReady")
        .await?;
    ns.wait_for_reason("Ready", "Quorate").await?;
    ns.expect_rejection("incomplete", &defragmentation(), &["NotAllMembersReady"])
        .await?;
    ns.signal("t1-2", "etcd", "CONT").await?;

    let steward = start_hanging(ns, "killed").await?;
    ns.signal(&steward, "etcd-steward", "KILL").await?;
    ns.signal("t1-2", "etcd", "CONT").await?;
    let result = ns.task_result("killed").await?.on_demand_maintenance;
    ensure!(
        result.iter().any(|result| result.members.len() == 3),
        "{result:?}"
    );
    Ok(())
}

async fn corruption_is_refused(ns: &TestNamespace) -> anyhow::Result<()> {
    ns.wait_until_ready("t1").await?;
    let (mut client, mut options) = (ns.etcd_client().await?, AlarmOptions::new());
    options.with_member(client.status().await?.leader());
    // The leader's steward finds that the members agree, and clears the alarm.
    let keep_raising = async {
        loop {
            let raising = client.alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(options.clone()));
            let _ = raising.await;
            sleep(Duration::from_millis(100)).await;
        }
    };
    let is_refused = async {
        ns.wait_for_reason("NoAlarms", "Corrupt").await?;
        ns.start_task("corrupt", &defragmentation()).await?;
        ns.wait_for_task("corrupt", Rejected, "AlarmCorrupt").await
    };
    tokio::select! {
        refused = is_refused => refused.map(drop),
        never = keep_raising => never,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn maintenance_reclaims_space_without_an_outage() -> anyhow::Result<()> {
    run("maintenance", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        ns.fill("/large/", 400, 10_000).await?;
        ns.etcd_client()
            .await?
            .delete("/large/", Some(DeleteOptions::new().with_prefix()))
            .await?;
        ns.fill("/kept/", 200, 10).await?;
        thresholds_skip_members(&ns).await?;
        let writer = ns.start_writer("t1").await?;
        let result = ns
            .run_task("all", &defragmentation())
            .await?
            .on_demand_maintenance
            .context("a result")?;
        writer.stop_and_check().await?;
        let reclaimed = quantity::bytes(result.reclaimed.as_ref().context("a size")?)?;
        ensure!(
            result.members.len() == 3 && reclaimed > 3 * 3_500_000,
            "{result:?}"
        );
        ns.check_quiet().await?;
        Box::pin(interruptions(&ns)).await?;
        Box::pin(corruption_is_refused(&ns)).await
    })
    .await
}
