//! With the feature gate `EtcdMember` off, members report in their Leases. They still restart one at a time, and take what
//! they have recorded with them when the gate is switched.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::{
    names,
    v1alpha1::{EtcdMemberStatus, find_condition},
};
use serde_json::json;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
    writer::Writer,
};

/// The statuses of all members, if each reports in one kind of objects only.
fn statuses(rig: &Rig, in_leases: bool) -> anyhow::Result<Vec<EtcdMemberStatus>> {
    let status = |member: &Member| {
        let in_lease = rig.api.status_in_lease(&member.name)?;
        ensure!(in_lease.is_some() == in_leases, "{}: {in_lease:?}", member.name);
        let in_member = rig.api.member(&member.name).and_then(|member| member.status);
        in_lease.or(in_member).context("no status")
    };
    rig.members.iter().map(status).collect()
}

/// Waits until all members have reported which configuration they run with, and that they serve.
async fn wait_until_reported(rig: &Rig, in_leases: bool) -> anyhow::Result<Vec<EtcdMemberStatus>> {
    let what = format!("all members have reported, in Leases: {in_leases}");
    rig.wait_until(&what, async || {
        let statuses = statuses(rig, in_leases)?;
        for status in &statuses {
            let ready = find_condition(&status.conditions, "Ready").context("no condition")?;
            ensure!(
                ready.is_true() && status.observed_config_hash.is_some(),
                "{status:?}"
            );
        }
        Ok(statuses)
    })
    .await
}

/// As the etcd-controller does.
fn create_snapshot_leases(rig: &Rig) {
    rig.api.reset_lease(&names::full_snapshot_lease("t1"));
    rig.api.reset_lease(&names::delta_snapshot_lease("t1"));
}

/// Waits until the Leases of the snapshots have these revisions.
async fn wait_until_renewed(rig: &Rig, revision: i64) -> anyhow::Result<()> {
    rig.wait_until("the Leases have the newest revision", async || {
        let full = rig
            .api
            .holder(&names::full_snapshot_lease("t1"))
            .context("no full")?;
        let delta = rig
            .api
            .holder(&names::delta_snapshot_lease("t1"))
            .context("no delta")?;
        let newest = full.parse::<i64>()?.max(delta.parse()?);
        ensure!(newest >= revision, "{full}, {delta}");
        Ok(())
    })
    .await
}

async fn wait_until_restarted(
    rig: &Rig,
    before: &[EtcdMemberStatus],
) -> anyhow::Result<Vec<EtcdMemberStatus>> {
    rig.wait_until("all members run with the new option", async || {
        let now = statuses(rig, true)?;
        for (before, now) in before.iter().zip(&now) {
            ensure!(before.observed_config_hash != now.observed_config_hash, "{now:?}");
            ensure!(find_condition(&now.conditions, "Restarting").is_none(), "{now:?}");
        }
        Ok(now)
    })
    .await
}

#[tokio::test]
async fn the_gate_etcd_member_is_switched_while_clients_write() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        steward: json!({"reportsInLeases": true}),
        ..Setup::default()
    })?;
    rig.members
        .iter()
        .for_each(|member| rig.api.delete_member(&member.name));
    create_snapshot_leases(&rig);
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let first = wait_until_reported(&rig, true).await?;
    ensure!(
        rig.members
            .iter()
            .all(|member| rig.api.member(&member.name).is_none()),
        "there are EtcdMembers"
    );
    wait_until_renewed(&rig, rig.put("/first/", 5).await?).await?;

    let writer = Writer::start(&rig, Duration::from_millis(50)).await?;
    rig.change_options(json!({"snapshot-count": 5000}))?;
    let restarted = wait_until_restarted(&rig, &first).await?;

    let processes: Vec<_> = rig.members.iter().map(Member::etcd_pid).collect();
    for in_leases in [false, true] {
        // The etcd-controller creates the EtcdMembers before it has the members switch.
        if !in_leases {
            rig.members
                .iter()
                .for_each(|member| rig.api.recreate_member(&member.name));
        }
        rig.change_steward(json!({"reportsInLeases": in_leases}))?;
        let switched = wait_until_reported(&rig, in_leases).await?;
        for (before, now) in restarted.iter().zip(&switched) {
            // A steward can't find this out again.
            ensure!(
                before.bootstrap.is_some() && before.bootstrap == now.bootstrap,
                "{now:?}"
            );
            ensure!(
                before.id == now.id && before.cluster_id == now.cluster_id,
                "{now:?}"
            );
        }
        // The etcd-controller does this when all members have switched.
        if in_leases {
            rig.members
                .iter()
                .for_each(|member| rig.api.delete_member(&member.name));
        }
    }
    let revision = rig.put("/last/", 5).await?;
    rig.wait_until_stored(revision).await?;
    wait_until_renewed(&rig, revision).await?;
    writer.stop_and_check().await?;
    let now: Vec<_> = rig.members.iter().map(Member::etcd_pid).collect();
    ensure!(processes == now, "an etcd was restarted");
    Ok(())
}

#[tokio::test]
async fn a_member_with_an_etcd_member_renews_the_snapshot_leases_on_request() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        size: 1,
        steward: json!({"snapshotLeases": true}),
        ..Setup::default()
    })?;
    create_snapshot_leases(&rig);
    rig.start_all()?;
    rig.wait_until_ready().await?;
    wait_until_reported(&rig, false).await?;
    wait_until_renewed(&rig, rig.put("/first/", 5).await?).await
}
