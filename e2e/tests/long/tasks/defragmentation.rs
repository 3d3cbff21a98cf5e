//! The tasks that Druid creates to defragment members, and a member that can't be defragmented.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Etcd, EtcdMember, EtcdOpsTask, MemberRole, TaskState};
use e2e::{
    TestNamespace,
    namespace::{etcd, run},
    quiet::run_quietly,
};
use etcd_client::{CompactionOptions, DeleteOptions};
use kube::{ResourceExt as _, api::ListParams};
use serde_json::json;

/// Leaves about 10 MB to reclaim.
async fn fragment(ns: &TestNamespace) -> anyhow::Result<()> {
    ns.fill("/large/", 1000, 10_000).await?;
    let mut client = ns.etcd_client().await?;
    client
        .delete("/large/", Some(DeleteOptions::new().with_prefix()))
        .await?;
    // etcd counts the free pages anew only in later commits, and a compaction forces one.
    for _ in 0..3 {
        let revision = ns.fill("/small/", 1, 10).await?;
        client
            .compact(revision, Some(CompactionOptions::new().with_physical()))
            .await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn one_task_defragments_by_size_and_by_schedule() -> anyhow::Result<()> {
    run_quietly("auto-defrag", |ns| async move {
        let mut manifest = etcd("t1", 1, &json!({}));
        for (settings, reason) in [
            (
                json!({"defragmentationSchedule": "0 0 1 1 *", "defragmentationThreshold": "5Mi"}),
                "ThresholdReached",
            ),
            (json!({"defragmentationSchedule": "* * * * *"}), "Scheduled"),
        ] {
            manifest["spec"]["etcd"] = settings;
            ns.start_etcd(&manifest).await?;
            fragment(&ns).await?;
            ns.wait_until("t1", reason, |etcd: &Etcd| {
                let record = &json!(etcd.status)["defragmentation"];
                record["reason"] == reason && record["state"] == "Succeeded"
            })
            .await?;
            ns.wait_until("t1-0", reason, |member: &EtcdMember| {
                json!(member.status)["lastDefragmentation"]["reason"] == reason
            })
            .await?;
            let tasks = ns.api::<EtcdOpsTask>().list(&ListParams::default()).await?.items;
            ensure!(tasks.len() == 1, "{tasks:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn only_the_member_that_fails_is_tried_again() -> anyhow::Result<()> {
    run("failing-defrag", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        let members = ns.members("t1").await?;
        let leads = |member: &&EtcdMember| {
            member
                .status
                .iter()
                .any(|status| status.role == Some(MemberRole::Leader))
        };
        // The others are done before it.
        let leader = members.iter().find(leads).context("a leader")?.name_any();
        let folder = ns.volume_folder(&leader).await?.join("new.etcd/member/snap");
        fs::set_permissions(folder, Permissions::from_mode(0o500))?;
        let config = json!({"onDemandMaintenance": {"maintenanceType": {"etcdDefragmentation": true}}});
        ns.start_task("failing", &config).await?;
        let status = ns
            .wait_for_task("failing", TaskState::Failed, "DefragmentationFailed")
            .await?;
        let done = status.result.on_demand_maintenance.unwrap_or_default().members;
        for name in members.iter().map(EtcdMember::name_any) {
            let log = ns.log(&name, "etcd").await?;
            let expected = if name == leader {
                3
            } else {
                done.iter().filter(|member| member.name == name).count()
            };
            let attempts = log.matches("\"starting defragment\"").count();
            ensure!(
                attempts == expected,
                "{attempts} attempts at {name}; done: {done:?}"
            );
        }
        Ok(())
    })
    .await
}
