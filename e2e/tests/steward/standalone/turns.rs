//! One steward stores at a time, and the backups outlive stewards and members.

use anyhow::{Context as _, Result, ensure};
use etcd_storage::schema::MinorVersion;
use testkit::{
    etcd_server::number,
    standalone::{LoneSteward, StockCluster, wait_for},
};

use super::{OWNER, restored_keys};

/// Writes until exactly one of the stewards is the owner, and returns its place.
fn only_owner(cluster: &mut StockCluster, stewards: &[LoneSteward]) -> Result<usize> {
    wait_for(|| {
        cluster.etcd().put("/tick", b"", 0);
        let gauges: Vec<_> = stewards
            .iter()
            .map(|steward| steward.metric(OWNER))
            .collect::<Result<_>>()?;
        ensure!(
            gauges.iter().filter(|gauge| **gauge > 0.0).count() == 1,
            "owners: {gauges:?}"
        );
        gauges.iter().position(|gauge| *gauge > 0.0).context("no owner")
    })
}

fn fulls(cluster: &StockCluster) -> Result<usize> {
    Ok(cluster
        .snapshots()?
        .iter()
        .filter(|snapshot| snapshot["kind"] == "Full")
        .count())
}

#[test]
fn another_steward_continues_the_chain_when_that_of_the_leader_dies() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_6, 3)?;
    let beside = |at: usize| cluster.start_steward(&["--endpoints", &cluster.addresses[at].client_url()]);
    let mut stewards = (0..3).map(beside).collect::<Result<Vec<_>>>()?;
    let owner = only_owner(&mut cluster, &stewards)?;
    let revision = cluster.etcd().put("/before", b"", 0);
    cluster.wait_until_stored(revision)?;
    let fulls_before = fulls(&cluster)?;

    drop(stewards.remove(owner));
    let unattended = cluster.etcd().put("/between", b"", 0);
    only_owner(&mut cluster, &stewards)?;
    let revision = cluster.etcd().put("/after", b"", 0);
    cluster.wait_until_stored(revision)?;
    assert_eq!(
        restored_keys(&cluster, &[])?,
        ["/after", "/before", "/between", "/tick"]
    );
    cluster.restored(&["--revision", &unattended.to_string()])?;
    let scheduled = 1;
    ensure!(
        fulls(&cluster)? <= fulls_before + scheduled,
        "the chain wasn't continued"
    );
    Ok(())
}

#[test]
fn of_two_owners_one_steps_back() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_6, 1)?;
    let stewards = [cluster.start_steward(&[])?, cluster.start_steward(&[])?];
    for steward in &stewards {
        steward.wait_until(OWNER)?;
    }
    let owner = only_owner(&mut cluster, &stewards)?;
    let mut revision = cluster.etcd().put("/a", b"", 0);
    cluster.wait_until_stored(revision)?;
    let settled = revision;
    // Longer than the other steward waits for a delta.
    for _ in 0..20 {
        revision = cluster.etcd().put("/a", b"", 0);
        cluster.wait_until_stored(revision)?;
    }
    assert_eq!(only_owner(&mut cluster, &stewards)?, owner);
    let is_later = |snapshot: &&serde_json::Value| {
        (settled + 1..=revision).contains(&number(&snapshot["startRevision"]))
    };
    assert_eq!(cluster.snapshots()?.iter().filter(is_later).count(), 20);
    Ok(())
}

#[test]
fn one_steward_outlives_each_member_and_a_restart_of_all() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_5, 3)?;
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(1)?;
    for down in [&[0][..], &[1], &[2], &[0, 1, 2]] {
        for at in down {
            cluster.members[*at] = None;
        }
        if down.len() > 1 {
            cluster.start_members();
        }
        cluster.etcd().wait();
        let revision = wait_for(|| {
            let (is_written, answer) =
                cluster
                    .etcd()
                    .try_etcdctl(&["put", &format!("/{down:?}"), "v", "-w", "json"]);
            ensure!(is_written, "{answer}");
            Ok(number(
                &serde_json::from_str::<serde_json::Value>(&answer)?["header"]["revision"],
            ))
        })?;
        cluster
            .wait_until_stored(revision)
            .with_context(|| steward.log())?;
        cluster.start_members();
    }
    assert_eq!(restored_keys(&cluster, &[])?.len(), 4);
    ensure!(
        !steward.log().contains("restored or replaced"),
        "{}",
        steward.log()
    );
    Ok(())
}
