//! The feature gate `EtcdMember` is switched off and on.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use api::{
    member_record::has_status,
    names,
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{
    TestNamespace,
    namespace::{etcd, has, run},
    store::Store,
};
use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
use kube::ResourceExt as _;
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/druid");
/// Elections and single attempts that fail are reported too, but not for so many heartbeats of every member.
const MAX_DIP_HEARTBEATS: usize = 4;
const MEMBERS: [&str; 3] = ["t1-0", "t1-1", "t1-2"];

/// Upgrades the release of Druid.
async fn switch_gate(on: bool) -> anyhow::Result<()> {
    let gate = format!("featureGates.EtcdMember={on}");
    let status = Command::new("helm")
        .args(["upgrade", "druid", CHART, "--namespace", "druid-system"])
        .args(["--reuse-values", "--set", &gate, "--wait", "--timeout", "120s"])
        .status()
        .await?;
    ensure!(status.success(), "helm upgrade: {status}");
    Ok(())
}

/// The UID of each pod, and how often its containers were restarted.
async fn restarts(ns: &TestNamespace) -> anyhow::Result<BTreeMap<String, (Option<String>, i32)>> {
    let count = |pod: &Pod| {
        let status = pod.status.iter();
        let containers = status.flat_map(|status| {
            let init = status.init_container_statuses.iter().flatten();
            init.chain(status.container_statuses.iter().flatten())
        });
        containers.map(|container| container.restart_count).sum::<i32>()
    };
    let pods = ns.pods("t1").await?;
    Ok(pods
        .iter()
        .map(|pod| (pod.name_any(), (pod.uid(), count(pod))))
        .collect())
}

/// Returns when the status of the Etcd has said for long that something is wrong.
async fn first_fault(ns: &TestNamespace) -> String {
    let mut heartbeats = MEMBERS.map(|_| Vec::new());
    loop {
        sleep(Duration::from_millis(500)).await;
        let Ok(state) = ns.api::<Etcd>().get("t1").await else {
            continue;
        };
        let mut expected = ["Ready", "AllMembersReady", "BackupReady"].into_iter();
        let Some(condition) = expected.find(|condition| !has(&state, condition)) else {
            heartbeats.iter_mut().for_each(Vec::clear);
            continue;
        };
        for (member, seen) in MEMBERS.iter().zip(&mut heartbeats) {
            let lease = ns.api::<Lease>().get(member).await.ok();
            seen.extend(lease.and_then(|lease| lease.spec?.renew_time));
            seen.dedup();
        }
        if heartbeats.iter().all(|seen| seen.len() > MAX_DIP_HEARTBEATS) {
            return format!("{condition} isn't true: {:#?}", state.status);
        }
    }
}

/// Waits until a snapshot is stored that is newer than all that are stored now.
async fn wait_for_snapshot(ns: &TestNamespace) -> anyhow::Result<()> {
    let newest = async || {
        let snapshots = ns.list_store(Store::S3).await?.snapshots;
        let revisions = snapshots.iter().map(|snapshot| snapshot.name.last_revision);
        anyhow::Ok(revisions.max().unwrap_or(0))
    };
    let before = newest().await?;
    let deadline = Instant::now() + e2e::namespace::WAIT_TIMEOUT;
    while newest().await? <= before {
        ensure!(
            Instant::now() < deadline,
            "nothing was stored after revision {before}"
        );
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

fn revision(lease: &Lease) -> Option<i64> {
    lease.spec.as_ref()?.holder_identity.as_ref()?.parse().ok()
}

async fn switch_off(ns: &TestNamespace) -> anyhow::Result<()> {
    switch_gate(false).await?;
    for member in MEMBERS {
        ns.wait_until(member, "have the member's status", has_status)
            .await?;
        ns.wait_until_deleted::<EtcdMember>(member).await?;
    }
    let delta = names::delta_snapshot_lease("t1");
    let lease = ns
        .wait_until(&delta, "have a revision", |lease: &Lease| {
            revision(lease).is_some()
        })
        .await?;
    let before = revision(&lease);
    ns.wait_until(&delta, "have a newer revision", move |lease: &Lease| {
        revision(lease) > before
    })
    .await?;
    wait_for_snapshot(ns).await
}

async fn switch_on(ns: &TestNamespace) -> anyhow::Result<()> {
    switch_gate(true).await?;
    for member in MEMBERS {
        ns.wait_until(member, "have a status again", |member: &EtcdMember| {
            member.status.as_ref().is_some_and(|status| status.id.is_some())
        })
        .await?;
        ns.wait_until(member, "be without a status", |lease: &Lease| !has_status(lease))
            .await?;
    }
    ns.wait_until_deleted::<Lease>(&names::delta_snapshot_lease("t1"))
        .await?;
    ns.check_cluster("t1", 3).await?;
    wait_for_snapshot(ns).await
}

/// No pod and no container restarts, and the status of the Etcd is right all the time.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster, and no other test there"]
async fn gate_etcd_member_is_switched_on_a_live_cluster() -> anyhow::Result<()> {
    run("gate", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &ns.backup(Store::S3).await?))
            .await?;
        ns.put_keys("t1-0", "/kept/", 5).await?;
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        let before = restarts(&ns).await?;
        let writer = ns.start_writer("t1").await?;
        let switches = async {
            switch_off(&ns).await.context("switched off")?;
            ns.wait_until_ready("t1").await?;
            switch_on(&ns).await.context("switched on again")?;
            ns.wait_until_ready("t1").await
        };
        let result = tokio::select! {
            result = switches => result,
            fault = first_fault(&ns) => Err(anyhow!("{fault}")),
        };
        // Also after a failure: other scenarios need it on.
        switch_gate(true).await?;
        result?;
        writer.stop_and_check().await?;
        ensure!(restarts(&ns).await? == before, "something was restarted");
        ensure!(ns.count_keys("t1-2", "/kept/").await? == 5, "keys are missing");
        Ok(())
    })
    .await
}
