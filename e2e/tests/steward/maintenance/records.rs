//! What members record about their defragmentation.

use std::fs;

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Defragmentation, DefragmentationStatus, EtcdMember};
use serde_json::Value;
use testkit::{
    defragmentation::DEFRAGMENT,
    kube_api::KubeApi,
    rig::{Rig, Setup},
};

async fn record(
    api: &KubeApi,
    rig: &Rig,
    member: &str,
    status: DefragmentationStatus,
) -> anyhow::Result<Defragmentation> {
    rig.wait_until(
        &format!("{member} has a whole record that says {status}"),
        async || {
            let last = api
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
    let api = KubeApi::start().await?;
    let mut rig = Rig::new(Setup {
        backup: Value::Null,
        ..Setup::default()
    })?;
    for member in &rig.members {
        api.create::<EtcdMember>(&member.name);
        api.create_lease(&member.name);
    }
    api.connect(&mut rig)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    // etcd keeps its database open, but can't make the copy beside it.
    let folder = rig.members[1].data_dir().join("member/snap");
    fs::rename(&folder, folder.with_extension("away"))?;
    let (_, answer) = rig.members[0].call("POST", DEFRAGMENT).await?;
    fs::rename(folder.with_extension("away"), &folder)?;
    ensure!(answer.to_string().contains("DefragmentationFailed"), "{answer}");
    let last = record(&api, &rig, &rig.members[1].name, DefragmentationStatus::Failed).await?;
    ensure!(last.final_db_size.is_none(), "{last:?}");

    rig.fill("/large/", 2).await?;
    rig.compact(rig.fill("/large/", 2).await?).await?;
    rig.members[0].call("POST", DEFRAGMENT).await?;
    for member in &rig.members {
        let last = record(&api, &rig, &member.name, DefragmentationStatus::Succeeded).await?;
        ensure!(last.final_db_size.is_some(), "{last:?}");
    }
    Ok(())
}
