//! A database near the default quota, with two million keys, goes through all that reads or writes the whole of it.

use std::{
    cell::Cell,
    env, fs,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use etcd_client::{Txn, TxnOp};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use steward_proto::v1::{
    DefragmentRequest, HashKeyspaceRequest, HashKeyspaceResult, Operation,
    maintenance_service_client::MaintenanceServiceClient, operation,
};
use testkit::{
    machine::{setting, tool},
    member::{MAX_MEMORY, Member, steward_binary},
    rig::{Rig, Setup},
    s3_stub::CHAIN_VERIFIED,
    writer::Writer,
};
use tokio::{process::Command, time::sleep};

const PREFIX: &str = "/registry/";
const QUOTA: u64 = 8 << 30;
const STEP_TIMEOUT: Duration = Duration::from_mins(30);

/// `DRILL_KEYS` keys (2,000,000) in about `DRILL_MIB` mebibytes (7800), on `DRILL_MEMBERS` members (3). The disk needs room
/// for the database of each, and one and a half more. All of Druid's timeouts are its defaults. `DRILL_ONLY_REPAIRS=true` leaves
/// out the planned work.
#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn every_step_copes_with_a_full_database() -> anyhow::Result<()> {
    let (keys, size) = (setting("DRILL_KEYS", 2_000_000)?, setting("DRILL_MEMBERS", 3)?);
    let setup = Setup {
        backup: Value::Null,
        // Only while the database is filled. etcd's log would otherwise hold 10,000 of those large transactions.
        options: json!({
            "quota-backend-bytes": QUOTA, "snapshot-count": 500, "snapshot-catchup-entries": 100, "unsafe-no-fsync": true,
        }),
        ..Setup::single()
    };
    let peak = &Cell::new(0);
    let mut rig = Rig::start(setup).await?;
    fill(&rig, keys, setting("DRILL_MIB", 7800)?).await?;
    println!("{keys} keys in {} MiB", rig.members[0].db_size().await? >> 20);

    rig.kill_all();
    rig.change_options(json!({"quota-backend-bytes": QUOTA, "election-timeout": 5000}))?;
    rig.change_backup(Setup::default().backup)?;
    rig.start_all()?;
    step(&rig, peak, "start after a crash", until_all_have(&rig, keys)).await?;
    step(
        &rig,
        peak,
        "full snapshot",
        until(&rig, async || rig.wait_until_stored(keys / 100).await),
    )
    .await?;
    step(
        &rig,
        peak,
        "verification",
        until(&rig, async || is_verified(&rig).await),
    )
    .await?;

    if setting("DRILL_ONLY_REPAIRS", false)? {
        rig.resize(size)?;
    } else {
        planned_work(&mut rig, peak, keys, size).await?;
    }
    repairs(&mut rig, peak, keys).await?;
    ensure!(peak.get() < MAX_MEMORY >> 20, "a steward took {} MiB", peak.get());
    Ok(())
}

/// A proof, a compaction, scaling out to `size` members, and a defragmentation.
async fn planned_work(rig: &mut Rig, peak: &Cell<u64>, keys: i64, size: usize) -> anyhow::Result<()> {
    rig.wait_until_stored(rig.put("/later/", 100).await?).await?;
    let hash = step(rig, peak, "proof: the cluster's hash", hash_cluster(rig)).await?;
    let etcd = format!("--etcd={}", tool("etcd-3.6")?.join("etcd").display());
    let proof = job(
        rig,
        peak,
        &["prove", &etcd, &format!("--revision={}", hash.revision)],
    )
    .await?;
    ensure!(proof["sha256"] == hash.sha256, "{proof} instead of {hash:?}");
    let temp_dir = format!("--temp-dir={}", env::temp_dir().display());
    let compacted = job(rig, peak, &["compact", "--verify", &temp_dir]).await?;
    ensure!(compacted["recordsKept"] == hash.keys, "{compacted}");

    rig.resize(size)?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    step(rig, peak, "scaling out", until_all_have(rig, keys)).await?;
    let revision = step(rig, peak, "defragmentation", defragment(rig)).await?;
    until(rig, async || rig.wait_until_stored(revision).await).await
}

/// All members lose their volumes, and then one of them does.
async fn repairs(rig: &mut Rig, peak: &Cell<u64>, keys: i64) -> anyhow::Result<()> {
    rig.kill_all();
    rig.members.iter().try_for_each(Member::wipe_volume)?;
    rig.start_all()?;
    step(
        rig,
        peak,
        "restore",
        until(rig, async || serving(rig, keys, 1).await),
    )
    .await?;
    step(rig, peak, "joins after it", until_all_have(rig, keys)).await?;
    step(
        rig,
        peak,
        "its first snapshot",
        until(rig, async || is_verified(rig).await),
    )
    .await?;

    if rig.members.len() > 2 {
        let lost = (rig.leader().await? + 1) % rig.members.len();
        rig.members[lost].kill();
        rig.members[lost].wipe_volume()?;
        rig.start_all()?;
        step(rig, peak, "rejoin", until_all_have(rig, keys)).await?;
    }
    Ok(())
}

/// Writes 100 keys in each revision. A sixteenth of each value is random, so that the store takes little room.
async fn fill(rig: &Rig, keys: i64, mebibytes: i64) -> anyhow::Result<()> {
    // Keys and unused ends of pages take the rest.
    let value_bytes = usize::try_from((mebibytes << 20) / keys * 85 / 100)?;
    let client = rig.client().await?;
    let put = |number: i64| {
        let mut value = vec![b' '; value_bytes];
        rand::fill(&mut value[..value_bytes / 16]);
        TxnOp::put(
            format!("{PREFIX}things/ns-{}/thing-{number}", number % 997),
            value,
            None,
        )
    };
    let transactions = (0..keys).step_by(100).map(|first| {
        let puts = (first..keys.min(first + 100)).map(put);
        let (kv, txn) = (client.kv_client(), Txn::new().and_then(puts.collect::<Vec<_>>()));
        until(rig, async move || {
            Ok(kv.clone().txn(txn.clone()).await.map(drop)?)
        })
    });
    stream::iter(transactions).buffer_unordered(4).try_collect().await
}

/// Prints how long `work` takes, and the most memory that a steward has had since its start. `peak` keeps the highest
/// such figure, in MiB.
async fn step<T>(
    rig: &Rig,
    peak: &Cell<u64>,
    name: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    let done = work.await.with_context(|| name.to_owned())?;
    let peaks = rig.members.iter().filter_map(|member| member.peak_memory().ok());
    let steward = peaks.max().context("a steward")? >> 20;
    println!("{name}: {:.0?}, steward {steward} MiB", start.elapsed());
    peak.set(peak.get().max(steward));
    Ok(done)
}

/// Waits longer than [`Rig::wait_until`], and asks less often.
async fn until(rig: &Rig, check: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let start = Instant::now();
    while let Err(error) = check().await {
        if start.elapsed() > STEP_TIMEOUT {
            let logs: String = rig.members.iter().map(Member::log_tail).collect();
            return Err(error.context(logs));
        }
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Fails unless so many members serve, with all keys.
async fn serving(rig: &Rig, keys: i64, members: usize) -> anyhow::Result<()> {
    let mut serving = Vec::new();
    for member in &rig.members {
        serving.extend(member.cluster_id().await.ok().map(|_| member));
    }
    ensure!(serving.len() >= members, "only {} members serve", serving.len());
    for member in serving {
        let count = member.count_keys(PREFIX).await?;
        ensure!(count == keys, "{} has {count} keys", member.name);
    }
    Ok(())
}

async fn until_all_have(rig: &Rig, keys: i64) -> anyhow::Result<()> {
    until(rig, async || serving(rig, keys, rig.members.len()).await).await
}

/// Fails unless a full snapshot has the present revision, and the chain was read back.
async fn is_verified(rig: &Rig) -> anyhow::Result<()> {
    let leader = &rig.members[rig.leader().await?];
    let revision = leader
        .client()
        .await?
        .status()
        .await?
        .header()
        .context("a header")?
        .revision();
    let stored = leader
        .backup_status()
        .await?
        .last_full
        .context("a full snapshot")?;
    ensure!(stored.end_revision == revision, "{stored:?}");
    ensure!(
        leader.metric(CHAIN_VERIFIED).await? > 0.0,
        "the chain isn't verified"
    );
    Ok(())
}

async fn hash_cluster(rig: &Rig) -> anyhow::Result<HashKeyspaceResult> {
    let mut steward = MaintenanceServiceClient::connect(rig.members[0].api_url()).await?;
    let operation = steward
        .hash_keyspace(HashKeyspaceRequest::default())
        .await?
        .into_inner()
        .operation;
    match operation.context("an operation")? {
        Operation {
            result: Some(operation::Result::HashKeyspace(hash)),
            ..
        } => Ok(hash),
        other => bail!("{other:?}"),
    }
}

/// Defragments all members while a client writes. Returns the last revision.
async fn defragment(rig: &Rig) -> anyhow::Result<i64> {
    let mut steward = MaintenanceServiceClient::connect(rig.members[0].api_url()).await?;
    let writer = Writer::start(rig, Duration::from_millis(50)).await?;
    let operation = steward
        .defragment(DefragmentRequest::default())
        .await?
        .into_inner()
        .operation;
    let operation = operation.context("an operation")?;
    let done = operation.finished_members.iter().filter(|member| !member.skipped);
    ensure!(
        operation.error.is_none() && done.count() == rig.members.len(),
        "{operation:?}"
    );
    writer.stop().await
}

/// Runs the steward as a Job does. Prints its time, its memory and that of its etcd, and returns its report.
async fn job(rig: &Rig, peak: &Cell<u64>, args: &[&str]) -> anyhow::Result<Value> {
    let start = Instant::now();
    let mut process = Command::new(steward_binary()?)
        .args(args)
        .args(["--output=json", "--store-provider=Local"])
        .arg(format!("--store-container={}", rig.store().display()))
        .env("MALLOC_ARENA_MAX", "1")
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let pid = process.id().context("a process")?.to_string();
    let (mut steward, mut etcd) = (0, 0);
    while process.try_wait()?.is_none() {
        steward = steward.max(mebibytes(&pid, "VmHWM:"));
        // etcd maps its database, whose pages the kernel can take back.
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        etcd = etcd.max(
            children
                .split_whitespace()
                .map(|child| mebibytes(child, "RssAnon:"))
                .sum(),
        );
        sleep(Duration::from_millis(100)).await;
    }
    let output = process.wait_with_output().await?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    println!(
        "{}: {:.0?}, steward {steward} MiB, etcd {etcd} MiB",
        args[0],
        start.elapsed()
    );
    ensure!(output.status.success(), "{report}");
    peak.set(peak.get().max(steward));
    Ok(report)
}

/// A figure in the status of a process; 0 if that has ended.
fn mebibytes(pid: &str, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kib = |line: &str| {
        line.strip_prefix(field)?
            .trim()
            .strip_suffix(" kB")?
            .parse::<u64>()
            .ok()
    };
    status.lines().find_map(kib).unwrap_or(0) >> 10
}
