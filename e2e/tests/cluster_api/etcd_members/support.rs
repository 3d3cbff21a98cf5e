//! Starts a rig with EtcdMembers, and reads them.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdMember, EtcdMemberStatus, MemberState, find_condition};
use e2e::namespace::TestNamespace;
use testkit::{
    kube_api::member_objects,
    rig::{Rig, Setup},
};

/// Creates the EtcdMembers, as the etcd-controller does.
pub(crate) async fn create_etcd_members(ns: &TestNamespace) -> anyhow::Result<()> {
    for ordinal in 0..3 {
        let [member, _] = member_objects(&format!("t1-{ordinal}"), false);
        ns.apply::<EtcdMember>(&member).await?;
    }
    Ok(())
}

pub(crate) async fn status(ns: &TestNamespace, ordinal: usize) -> anyhow::Result<EtcdMemberStatus> {
    let member = ns.api::<EtcdMember>().get(&format!("t1-{ordinal}")).await?;
    Ok(member.status.unwrap_or_default())
}

/// The largest number of uncovered revisions that a member reports.
async fn uncovered(ns: &TestNamespace) -> anyhow::Result<Option<i64>> {
    let mut most = None;
    for ordinal in 0..3 {
        most = most.max(status(ns, ordinal).await?.snapshots.uncovered_revisions);
    }
    Ok(most)
}

/// Starts three members with ten keys that are stored and five that aren't, and waits until the EtcdMembers
/// show that.
pub(crate) async fn start_with_etcd_members(ns: &TestNamespace) -> anyhow::Result<Rig> {
    create_etcd_members(ns).await?;
    let mut rig = Rig::new(Setup::default())?;
    rig.use_kubernetes(&ns.name)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.wait_until("no revision is uncovered", async || {
        let uncovered = uncovered(ns).await?;
        ensure!(uncovered == Some(0), "{uncovered:?}");
        Ok(())
    })
    .await?;
    rig.block_store()?;
    rig.put("/late/", 5).await?;
    rig.wait_until("the EtcdMembers are current", async || {
        for ordinal in 0..3 {
            let status = status(ns, ordinal).await?;
            ensure!(status.cluster_id.is_some(), "t1-{ordinal} records no cluster");
            ensure!(status.state == Some(MemberState::Started), "{:?}", status.state);
        }
        let uncovered = uncovered(ns).await?;
        ensure!(uncovered > Some(0), "{uncovered:?}");
        Ok(())
    })
    .await?;
    Ok(rig)
}

/// Waits until an EtcdMember shows what its member waits for.
pub(crate) async fn wait_until_shown(
    rig: &Rig,
    ns: &TestNamespace,
    ordinal: usize,
    reason: &str,
) -> anyhow::Result<()> {
    rig.wait_until(&format!("t1-{ordinal} shows {reason}"), async || {
        let status = status(ns, ordinal).await?;
        let ready = find_condition(&status.conditions, "Ready").context("no condition")?;
        ensure!(ready.is_false() && ready.reason == reason, "{ready:?}");
        ensure!(
            status.state != Some(MemberState::Started),
            "it is shown as started"
        );
        Ok(())
    })
    .await
}
