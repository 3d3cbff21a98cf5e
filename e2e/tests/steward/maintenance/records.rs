//! What members record about their defragmentation, and about alarms.

use std::fs;

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Alarm, Defragmentation, DefragmentationStatus};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use serde_json::Value;
use testkit::{
    defragmentation::DEFRAGMENT,
    rig::{Rig, Setup},
};

async fn record(rig: &Rig, member: &str, status: DefragmentationStatus) -> anyhow::Result<Defragmentation> {
    rig.wait_until(
        &format!("{member} has a whole record that says {status}"),
        async || {
            let last = rig
                .api
                .member(member)
                .and_then(|member| member.status?.last_defragmentation)
                .context("no record")?;
            ensure!(
                last.status == status && last.reason.as_deref() == Some("Requested"),
                "{last:?}"
            );
            ensure!(
                last.start_time.is_some() && last.start_time <= last.end_time,
                "{last:?}"
            );
            ensure!(
                last.initial_db_size.is_some() && last.message.is_some(),
                "{last:?}"
            );
            Ok(last)
        },
    )
    .await
}

#[tokio::test]
async fn each_member_records_its_own_defragmentation_and_its_failure() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: Value::Null,
        ..Setup::default()
    })
    .await?;
    // etcd keeps its database open, but can't make the copy beside it.
    let folder = rig.members[1].data_dir().join("member/snap");
    fs::rename(&folder, folder.with_extension("away"))?;
    let (_, answer) = rig.members[0].call("POST", DEFRAGMENT).await?;
    fs::rename(folder.with_extension("away"), &folder)?;
    ensure!(answer.to_string().contains("DefragmentationFailed"), "{answer}");
    let last = record(&rig, &rig.members[1].name, DefragmentationStatus::Failed).await?;
    ensure!(last.final_db_size.is_none(), "{last:?}");

    rig.fill("/large/", 2).await?;
    rig.compact(rig.fill("/large/", 2).await?).await?;
    rig.members[0].call("POST", DEFRAGMENT).await?;
    for member in &rig.members {
        let last = record(&rig, &member.name, DefragmentationStatus::Succeeded).await?;
        ensure!(last.final_db_size.is_some(), "{last:?}");
    }
    Ok(())
}

/// An only member has nobody to compare its data with, so it doesn't clear this alarm.
#[tokio::test]
async fn the_leader_records_the_alarm_of_a_member_that_is_gone() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    let mut of_removed = AlarmOptions::new();
    of_removed.with_member(7);
    let mut client = rig.client().await?;
    client
        .alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(of_removed))
        .await?;
    rig.wait_until("the alarm is recorded", async || {
        let status = rig
            .api
            .member("t1-0")
            .and_then(|member| member.status)
            .context("no record")?;
        ensure!(
            status.alarms.is_empty() && status.other_alarms == [Alarm::Corrupt],
            "{status:?}"
        );
        Ok(())
    })
    .await
}
