//! A kube-apiserver works on an Etcd for `SOAK_MINUTES`, while faults and routine work take turns. No write may be lost,
//! and nothing of Druid may grow.

mod load;
mod schedule;
mod usage;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace, audit,
    chaos::Run,
    edits::TestEtcd,
    namespace::{etcd, has, run},
    node,
    store::Store,
    store_gate::Gate,
};
use futures::FutureExt as _;
use serde_json::{Value, json};
use testkit::{
    age,
    machine::{execute, setting},
    writer::WriterOptions,
};
use tokio::sync::SetOnce;

use self::{load::Load, schedule::Schedule, usage::Usage};

/// The writer's keys stay, so it is slow: a database that grows would look like a leak.
const WRITER: WriterOptions = WriterOptions {
    pause: Duration::from_secs(2),
    ..WriterOptions::KEEP_CONNECTION
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster, and no other test there"]
async fn soak() -> Result<()> {
    let duration = Duration::from_mins(setting("SOAK_MINUTES", 60)?);
    run("soak", |ns| async move {
        move_controllers_to_first_node().await?;
        let gate = Gate::open(&ns, Store::S3).await?;
        let etcd = TestEtcd {
            ns: ns.clone(),
            manifest: manifest(&ns, &gate).await?,
        };
        ns.start_etcd(&etcd.manifest).await?;
        let is_backed_up = |etcd: &Etcd| has(etcd, "BackupReady");
        ns.wait_until("t1", "be backed up", is_backed_up).await?;
        let load = Load::start(&ns).await?;
        let schedule = Schedule::new(&ns, duration).await?;
        let mut run = Run::start(etcd, WRITER).await?.with_gate(gate);

        // Nothing is cancelled, for a fault that has begun has to be undone.
        let (begun, over) = (Instant::now(), SetOnce::new());
        let end = || over.set(()).unwrap_or_default();
        let (mut failures, written, usage) = tokio::join!(
            Box::pin(schedule.repeat(&mut run, begun, &over).inspect(|_| end())),
            Box::pin(load.run(&over).inspect(|_| end())),
            Box::pin(Usage::record(&ns, begun, &over))
        );
        failures.extend(written.err().map(|error| format!("{error:#}")));
        failures.extend(usage.report(&schedule.victim));
        ensure!(failures.is_empty(), "{failures:#?}");
        run.finish().await
    })
    .await
}

/// A controller whose node is cut off loses its Lease and exits, which would hide a leak. The first node is never cut off.
async fn move_controllers_to_first_node() -> Result<()> {
    let kubectl = async |line: &str| {
        let arguments: Vec<_> = line.split(' ').chain(["-n", audit::NAMESPACE]).collect();
        execute("kubectl", &arguments).await
    };
    kubectl("cordon -l kubernetes.io/hostname!=node1").await?;
    let moved = async {
        kubectl("delete pods --all").await?;
        kubectl("rollout status deployments --timeout=8m").await
    };
    let moved = moved.await;
    kubectl("uncordon -l kubernetes.io/hostname!=node1").await?;
    moved.map(drop)
}

/// One member on each node, with TLS and encrypted backups, which are replaced within minutes.
async fn manifest(ns: &TestNamespace, gate: &Gate) -> Result<Value> {
    let backup = json!({
        "store": gate.store, "encryption": ns.set_keys(&[("k1", &age::new_key()?)]).await?,
        "fullSnapshotSchedule": "*/5 * * * *", "maxBackupsLimitBasedGC": 2,
        "deltaSnapshotPeriod": "10s", "deltaSnapshotRetentionPeriod": "5m",
    });
    let mut manifest = etcd("t1", 3, &backup);
    node::tolerate_loss(&mut manifest);
    let spec = &mut manifest["spec"];
    spec["schedulingConstraints"]["topologySpreadConstraints"][0]["whenUnsatisfiable"] =
        json!("DoNotSchedule");
    spec["etcd"] = json!({"clientUrlTls": {"managed": {}}, "peerUrlTls": {"managed": {}}});
    Ok(manifest)
}
