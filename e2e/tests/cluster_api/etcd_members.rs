//! Members with EtcdMembers in a real API server, but without controllers and kubelet: what EtcdMembers show,
//! and how they help members that lost their data.

mod outdated_config;
mod recovery;
mod support;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdMember, find_condition};
use e2e::namespace::{self, TestNamespace};
use k8s_openapi::api::core::v1::Event;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;
use testkit::{member::Member, proxy::Proxy, steps::kill_and_remove_third};
use tokio::time::sleep;

use self::support::{create_etcd_members, start_with_etcd_members, status, wait_until_shown};

/// All volumes are lost. Waiting members show that. When all have reported that they have no
/// data, the backups are restored, and the number of lost revisions is reported.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_cluster_without_data_is_restored() -> anyhow::Result<()> {
    namespace::run("quo-07", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        rig.kill_all();
        rig.unblock_store()?;
        rig.members.iter().try_for_each(Member::wipe_volume)?;
        rig.members[0].start()?;
        rig.members[1].start()?;
        for ordinal in 0..2 {
            wait_until_shown(&rig, &ns, ordinal, "PeersUnreachable").await?;
        }
        sleep(Duration::from_secs(8)).await;
        ensure!(!rig.members[0].data_dir().exists(), "it started without t1-2");
        rig.members[2].start()?;
        rig.wait_until_ready().await?;
        for member in &rig.members {
            ensure!(
                member.count_keys("/kept/").await? == 10,
                "{} lacks keys",
                member.name
            );
        }
        rig.wait_until("the loss is reported", async || {
            let restoration = status(&ns, 0).await?.last_restoration.context("no restoration")?;
            ensure!(
                restoration.reason.as_deref() == Some("AllDataLost"),
                "{restoration:?}"
            );
            let message = restoration.message.unwrap_or_default();
            ensure!(message.contains("at the last report, "), "{message}");
            ensure!(restoration.cluster_id == status(&ns, 0).await?.cluster_id);
            let events = ns.api::<Event>().list(&ListParams::default()).await?;
            // `kubectl describe etcd` shows it too.
            for (reason, about) in [("AllDataLost", "t1-0"), ("Restored", "t1-0"), ("Restored", "t1")] {
                let has_event = events.items.iter().any(|event| {
                    event.reason.as_deref() == Some(reason)
                        && event.involved_object.name.as_deref() == Some(about)
                });
                ensure!(has_event, "no Event {reason} of {about}");
            }
            Ok(())
        })
        .await?;
        rig.wait_until_all_vote().await
    })
    .await
}

/// The Etcd is created again, without its old EtcdMembers and its first volume claim. The first
/// member joins the other two, which have more keys than the backups.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_recreated_etcd_without_its_first_claim() -> anyhow::Result<()> {
    namespace::run("boot-10", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        let cluster = rig.members[0].cluster_id().await?;
        rig.kill_all();
        rig.unblock_store()?;
        for ordinal in 0..3 {
            let members = ns.api::<EtcdMember>();
            members
                .delete(&format!("t1-{ordinal}"), &DeleteParams::default())
                .await?;
        }
        create_etcd_members(&ns).await?;
        rig.recreate_etcd("u-2")?;
        rig.members[0].wipe_volume()?;
        rig.members[0].start()?;
        wait_until_shown(&rig, &ns, 0, "MembersUnknown").await?;
        rig.start_all()?;
        rig.wait_until_ready().await?;
        ensure!(
            rig.members[0].cluster_id().await? == cluster,
            "it is another cluster"
        );
        ensure!(
            rig.members[0].count_keys("/late/").await? == 5,
            "keys are missing"
        );
        rig.wait_until_all_vote().await
    })
    .await
}

/// A volume from before a restore returns. The EtcdMembers name the restored cluster, which counts more than
/// what the volume records.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_volume_from_before_a_restore_rejoins() -> anyhow::Result<()> {
    namespace::run("restored", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        let old = rig.members[0].cluster_id().await?;
        rig.kill_all();
        rig.unblock_store()?;
        let aside = rig.members[1].volume().with_file_name("older");
        std::fs::rename(rig.members[1].volume(), &aside)?;
        std::fs::create_dir(rig.members[1].volume())?;
        rig.members[0].wipe_volume()?;
        rig.members[2].wipe_volume()?;
        rig.start_all()?;
        rig.wait_until_ready().await?;
        rig.wait_until_all_vote().await?;
        let restored = rig.members[0].cluster_id().await?;
        ensure!(restored != old, "the restored cluster has the old ID");
        rig.put("/kept/after/", 3).await?;
        rig.kill_all();
        std::fs::remove_dir_all(rig.members[1].volume())?;
        std::fs::rename(&aside, rig.members[1].volume())?;
        // Before the others start, only the EtcdMembers show that its data is old.
        rig.members[1].start()?;
        wait_until_shown(&rig, &ns, 1, "DataOfOtherCluster").await?;
        ensure!(rig.members[1].etcd_pid().is_none(), "etcd runs");
        rig.start_all()?;
        rig.wait_until_ready().await?;
        ensure!(
            rig.members[1].cluster_id().await? == restored,
            "it is another cluster"
        );
        ensure!(
            rig.members[1].count_keys("/kept/after/").await? == 3,
            "keys are missing"
        );
        Ok(())
    })
    .await
}

/// The EtcdMember of a member without a quorum doesn't stay ready.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_lost_quorum_is_in_the_status() -> anyhow::Result<()> {
    namespace::run("quo-09", |ns| async move {
        let rig = start_with_etcd_members(&ns).await?;
        let has_reason = async |wanted: &[&str]| {
            let status = status(&ns, 0).await?;
            let ready = find_condition(&status.conditions, "Ready").context("no condition")?;
            ensure!(wanted.contains(&ready.reason.as_str()), "{ready:?}");
            Ok(())
        };
        rig.wait_until("it serves", || has_reason(&["Serving"])).await?;
        let (_frozen, begun) = (
            [1, 2].map(|other| rig.members[other].pause_etcd()),
            Instant::now(),
        );
        rig.wait_until("it has no quorum", || has_reason(&["NoQuorum", "NoLeader"]))
            .await?;
        let took = begun.elapsed();
        println!("the EtcdMember isn't ready after {took:.1?}");
        ensure!(took < Duration::from_mins(1), "after {took:?}");
        Ok(())
    })
    .await
}

/// A busy API server was seen to keep a condition that belonged to no manager. Server-side apply doesn't remove such a one,
/// and the other members would wait for this one for ever.
async fn leave_condition_to_nobody(ns: &TestNamespace, member: &str) -> anyhow::Result<()> {
    let members = ns.api::<EtcdMember>();
    let restarting = json!({
        "type": "Restarting", "status": "True", "reason": "ConfigurationChanged", "message": "left over",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let left = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember", "status": {"conditions": [restarting]},
    });
    let params = PatchParams::apply("somebody");
    let left = members
        .patch_status(member, &params, &Patch::Apply(&left))
        .await?;
    let mut managers = left.metadata.managed_fields.unwrap_or_default();
    managers.retain(|manager| manager.manager.as_deref() != Some("somebody"));
    let nobody = json!({"metadata": {"managedFields": managers}});
    members
        .patch(member, &PatchParams::default(), &Patch::Merge(&nobody))
        .await?;
    Ok(())
}

/// The EtcdMember shows whose volume is mounted, how often the member was started with it, and when its own was
/// back.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_wrong_volume_is_in_the_status() -> anyhow::Result<()> {
    namespace::run("wrong-volume", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        rig.kill_all();
        rig.exchange_volumes(1, 2)?;
        for restarts in 0..2 {
            rig.members[1].start()?;
            rig.wait_until("the volume is reported", async || {
                let status = status(&ns, 1).await?;
                let mismatch = status.volume_mismatches.first().context("no mismatch")?;
                let expected = format!("member t1-2 of Etcd {}/t1", ns.name);
                ensure!(mismatch.volume_id == expected, "{mismatch:?}");
                ensure!(
                    mismatch.num_restarts == restarts && mismatch.fixed_at.is_none(),
                    "{mismatch:?}"
                );
                Ok(())
            })
            .await?;
            rig.kill_all();
        }
        rig.exchange_volumes(1, 2)?;
        rig.start_all()?;
        rig.wait_until_ready().await?;
        leave_condition_to_nobody(&ns, "t1-1").await?;
        // The next status is written soon.
        rig.members[1].kill_etcd()?;
        rig.wait_until("the right volume is reported", async || {
            let status = status(&ns, 1).await?;
            ensure!(
                find_condition(&status.conditions, "Restarting").is_none(),
                "a condition was left over"
            );
            let fixed = status
                .volume_mismatches
                .iter()
                .all(|mismatch| mismatch.fixed_at.is_some());
            ensure!(
                fixed && status.volume_mismatches.len() == 1,
                "{:?}",
                status.volume_mismatches
            );
            Ok(())
        })
        .await
    })
    .await
}

/// The records confirm its data, so it doesn't wait long for the others. Only they know that it was removed.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_removed_member_rejoins_others_that_answer_late() -> anyhow::Result<()> {
    namespace::run("scl-04-late", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        let removed = kill_and_remove_third(&mut rig).await?;
        let mut proxies = Vec::new();
        for member in &mut rig.members[..2] {
            proxies.push(Proxy::answering_late_for(member).await?);
        }
        rig.reconfigure()?;
        rig.restart_stewards()?;
        rig.wait_until_rejoined(2, removed, 10).await?;
        rig.wait_until_all_vote().await
    })
    .await
}
