//! The custodian, the compaction-controller and the opstask-controller, as processes on an API server without nodes. The
//! test reports the state of pods, members and Jobs.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::{
    names,
    v1alpha1::{Etcd, EtcdMember, EtcdOpsTask, TaskState, find_condition},
};
use e2e::{
    TestNamespace,
    api_server::{ApiServer, install_crds},
    audit::NAMESPACE,
    controllers::{CONTROLLERS, Controllers},
    probe::is_overloaded,
    simulation::{self, ETCD},
};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Client,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;
use tokio::time::Instant;

/// The members of [`simulation`] renew their Leases for this time.
const LEASE_DURATION: Duration = Duration::from_secs(40);

/// They share the API server, whose start takes most of the work.
#[tokio::test]
#[ignore = "needs kube-apiserver: just test-cluster"]
async fn cluster_controllers_follow_what_is_reported() -> anyhow::Result<()> {
    let api = ApiServer::start(&CONTROLLERS).await?;
    let client = api.client().await?;
    install_crds(&client).await?;
    TestNamespace::create(&client, NAMESPACE).await?;
    // Nothing would start a controller again that has lost its Lease.
    let mut settings = CONTROLLERS
        .map(|name| (name, "leaderElection.enabled=false"))
        .to_vec();
    settings.push(("custodian", "controller.unknownThreshold=1s"));
    settings.push(("custodian", "controller.notReadyThreshold=5s"));
    let _controllers = Controllers::start(&api, &settings)?;
    tokio::try_join!(
        silent_members_lose_their_quorum(&client),
        with_heartbeats(&client, "pods", the_status_follows_the_pods),
        with_heartbeats(&client, "compaction", a_failed_compaction_is_reported),
        with_heartbeats(&client, "tasks", tasks_wait_for_each_other),
    )?;
    Ok(())
}

async fn with_heartbeats(
    client: &Client,
    name: &'static str,
    scenario: impl AsyncFnOnce(&TestNamespace) -> anyhow::Result<()>,
) -> anyhow::Result<TestNamespace> {
    let ns = TestNamespace::create(client, name).await?;
    simulation::create(&ns).await?;
    simulation::start(&ns).await?;
    let scenario = async {
        ns.wait_until_ready(ETCD).await?;
        Box::pin(scenario(&ns)).await
    };
    tokio::select! {
        result = scenario => result.context(name)?,
        failure = simulation::send_heartbeats(vec![ns.clone()]) => failure?,
    }
    Ok(ns)
}

async fn wait_for_reason(ns: &TestNamespace, type_: &str, reason: &str) -> anyhow::Result<Etcd> {
    ns.wait_until(ETCD, &format!("have {type_} {reason}"), |etcd: &Etcd| {
        let found = etcd
            .status
            .as_ref()
            .and_then(|status| find_condition(&status.conditions, type_));
        found.is_some_and(|found| found.reason == reason)
    })
    .await
}

/// Their nodes are gone, so no object changes any more.
async fn silent_members_lose_their_quorum(client: &Client) -> anyhow::Result<()> {
    let ns = with_heartbeats(client, "silent", async |_| Ok(())).await?;
    let begun = Instant::now();
    wait_for_reason(&ns, "Ready", "QuorumLost").await?;
    let took = begun.elapsed();
    eprintln!("QuorumLost {took:.1?} after the heartbeats stopped, with thresholds of 40 s and 5 s");
    ensure!(
        (LEASE_DURATION / 2..LEASE_DURATION * 2).contains(&took) || is_overloaded(),
        "after {took:?}"
    );
    ns.wait_for_events("QuorumLost", ETCD, 1).await.map(drop)
}

async fn the_status_follows_the_pods(ns: &TestNamespace) -> anyhow::Result<()> {
    let pods = ns.api::<Pod>();
    pods.delete(&names::pod(ETCD, 2), &DeleteParams::default())
        .await?;
    wait_for_reason(ns, "AllMembersReady", "NotAllMembersReady").await?;
    wait_for_reason(ns, "Ready", "Quorate").await?;
    pods.delete(&names::pod(ETCD, 1), &DeleteParams::default())
        .await?;
    let status = wait_for_reason(ns, "Ready", "QuorumLost")
        .await?
        .status
        .context("a status")?;
    ensure!(status.members_ready.as_deref() == Some("1/3"), "{status:?}");
    Ok(())
}

async fn a_failed_compaction_is_reported(ns: &TestNamespace) -> anyhow::Result<()> {
    let (job, params, now) = (
        names::compaction_job(ETCD),
        PatchParams::default(),
        Timestamp::now(),
    );
    ensure!(ns.api::<Job>().get_opt(&job).await?.is_none(), "there is a Job");
    let delta = json!({"timestamp": now, "name": "Incr-2-1000001", "endRevision": 1_000_001});
    let stored = Patch::Merge(json!({"status": {"snapshots": {"lastDelta": delta}}}));
    ns.api::<EtcdMember>()
        .patch_status(&names::pod(ETCD, 0), &params, &stored)
        .await?;
    ns.wait_until(&job, "be created", |_: &Job| true).await?;

    let conditions = ["FailureTarget", "Failed"]
        .map(|type_| json!({"type": type_, "status": "True", "reason": "BackoffLimitExceeded"}));
    let failed = Patch::Merge(json!({"status": {"startTime": now, "conditions": conditions}}));
    ns.api::<Job>().patch_status(&job, &params, &failed).await?;
    wait_for_reason(ns, "LastSnapshotCompactionSucceeded", "Unknown").await?;
    ns.wait_for_events("CompactionFailed", ETCD, 1).await.map(drop)
}

/// No steward answers, so the first one runs until it is deleted. A finished one is deleted when its time is over.
async fn tasks_wait_for_each_other(ns: &TestNamespace) -> anyhow::Result<()> {
    let is = |state: TaskState| {
        move |task: &EtcdOpsTask| {
            task.status.as_ref().and_then(|status| status.state.as_ref()) == Some(&state)
        }
    };
    for (name, etcd, state) in [
        ("first", ETCD, TaskState::InProgress),
        ("second", ETCD, TaskState::Pending),
        ("misspelled", "mian", TaskState::Rejected),
    ] {
        let task = json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask", "metadata": {"name": name},
            "spec": {"etcdName": etcd, "ttlSecondsAfterFinished": 45, "config": {"onDemandSnapshot": {"type": "full"}}},
        });
        ns.apply::<EtcdOpsTask>(&task).await?;
        ns.wait_until(name, &format!("be {state}"), is(state)).await?;
    }
    ns.api::<EtcdOpsTask>()
        .delete("first", &DeleteParams::default())
        .await?;
    ns.wait_until("second", "start", is(TaskState::InProgress))
        .await?;
    ns.wait_until_deleted::<EtcdOpsTask>("first").await?;
    ns.wait_until_deleted::<EtcdOpsTask>("misspelled").await
}
