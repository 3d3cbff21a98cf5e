//! After a scale-out, the new members may vote before the kubelet has updated the configuration of the first one.

use std::fs;

use anyhow::ensure;
use api::{labels::annotation::WANTED_MEMBERS, v1alpha1::EtcdMember};
use e2e::namespace::{self, TestNamespace};
use serde_json::json;
use testkit::{
    kube_api::member_objects,
    rig::{Rig, Setup},
};

/// Applies the EtcdMembers of a cluster that began with one member.
async fn apply_members(ns: &TestNamespace, wanted: usize) -> anyhow::Result<()> {
    for ordinal in 0..wanted {
        let [mut member, _] = member_objects(&format!("t1-{ordinal}"), ordinal > 0);
        member["metadata"]["annotations"][WANTED_MEMBERS] = json!(wanted.to_string());
        ns.apply::<EtcdMember>(&member).await?;
    }
    Ok(())
}

async fn start_single(ns: &TestNamespace) -> anyhow::Result<Rig> {
    apply_members(ns, 1).await?;
    let mut rig = Rig::new(Setup::single())?;
    rig.use_kubernetes(&ns.name)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    Ok(rig)
}

#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn nothing_is_restored_beside_members_that_the_configuration_lacks() -> anyhow::Result<()> {
    namespace::run("outdated-config", |ns| async move {
        let mut rig = start_single(&ns).await?;
        rig.wait_until_stored(rig.put("/kept/", 10).await?).await?;
        let id = rig.members[0].cluster_id().await?;

        rig.members[0].keeps_config = true;
        apply_members(&ns, 3).await?;
        rig.resize(3)?;
        rig.use_kubernetes(&ns.name)?;
        rig.start_all()?;
        rig.wait_until_all_vote().await?;
        rig.members[0].kill();
        fs::write(rig.members[0].data_dir().join("member/snap/db"), "damaged")?;
        rig.members[0].start()?;
        let first = &rig.members[0];
        rig.wait_until("it has decided", async || {
            let (_, status) = first.call("GET", "/member").await?;
            let waits = status["conditions"].to_string().contains("ConfigOutdated");
            ensure!(waits || first.etcd_pid().is_some(), "{status}");
            Ok(())
        })
        .await?;
        ensure!(first.etcd_pid().is_none(), "it has started a second cluster");

        rig.members[0].keeps_config = false;
        rig.reconfigure()?;
        rig.wait_until_ready().await?;
        ensure!(rig.members[0].cluster_id().await? == id);
        ensure!(rig.members[0].count_keys("/kept/").await? == 10);
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn no_restart_without_asking_members_that_the_configuration_lacks() -> anyhow::Result<()> {
    namespace::run("outdated-restart", |ns| async move {
        let mut rig = start_single(&ns).await?;
        apply_members(&ns, 3).await?;
        rig.change_options(json!({"snapshot-count": 777}))?;
        let first = &rig.members[0];
        rig.wait_until("it has decided", async || {
            ensure!(rig.runs_options(first)? || first.condition("Restarting").await?.1.contains("outdated"));
            Ok(())
        })
        .await?;
        ensure!(!rig.runs_options(first)?, "it has restarted");
        apply_members(&ns, 1).await?;
        rig.wait_until("it has restarted", async || {
            ensure!(rig.runs_options(first)?);
            Ok(())
        })
        .await
    })
    .await
}
