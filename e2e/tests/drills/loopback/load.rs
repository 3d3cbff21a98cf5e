//! Large databases, long outages and much load. Environment variables can reduce their size.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use etcd_client::{Txn, TxnOp};
use serde_json::json;
use testkit::{
    chain::check_chain,
    defragmentation::writes_go_on,
    machine::setting,
    member::MAX_MEMORY,
    rig::{Rig, Setup},
    writer::Writer,
};
use tokio::{task::JoinSet, time::sleep};

/// The defragmentation of a larger database: `DRILL_MIB` mebibytes (500).
#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn defragmentation() -> anyhow::Result<()> {
    let gap = writes_go_on(setting("DRILL_MIB", 500)?).await?;
    ensure!(gap < Duration::from_secs(1), "no write for {gap:?}");
    Ok(())
}

/// The store is down for `DRILL_DOWN` seconds (300) while keys are written. No write is delayed, memory is
/// bounded, failure and recovery are logged once, and the chain has no gap.
#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn store_down() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: json!({
            "deltaSnapshotPeriod": "10s", "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotMemoryLimit": "32Mi",
        }),
        ..Setup::default()
    })
    .await?;
    let leader = rig.leader().await?;
    rig.wait_until_stored(1).await?;
    let writer = Writer::start(&rig, Duration::from_millis(5)).await?;
    rig.block_store()?;
    sleep(Duration::from_secs(setting("DRILL_DOWN", 300)?)).await;
    let error = rig.members[leader].backup_status().await?.error;
    let (_, status) = rig.members[leader].call("GET", "/member").await?;
    rig.unblock_store()?;
    error.context("the failure isn't reported")?;
    let condition = status["conditions"].as_array().into_iter().flatten();
    let condition = condition.clone().find(|one| one["type"] == "BackupReady");
    ensure!(condition.is_some_and(|one| one["status"] == "False"), "{status}");
    let unblocked = Instant::now();
    // The next attempt begins within little more than a minute, and has everything to store.
    while rig.members[leader].backup_status().await?.error.is_some() {
        ensure!(unblocked.elapsed() < Duration::from_mins(2), "it doesn't recover");
        sleep(Duration::from_millis(200)).await;
    }
    let last = writer.stop().await?;
    let longest = writer.take_outages().longest_gap;
    ensure!(longest < Duration::from_secs(2), "a write took {longest:?}");
    check_chain(&rig, last).await?;
    for (what, times) in [("backups are failing", 1), ("backups work again", 1)] {
        let count = rig.members[leader].steward_log().matches(what).count();
        ensure!(count == times, "{what:?} is logged {count} times");
    }
    let peak = rig.members[leader].peak_memory()?;
    ensure!(peak < MAX_MEMORY, "the steward took {} MiB", peak >> 20);
    Ok(())
}

/// A database of `DRILL_MIB` mebibytes (1200), and `DRILL_RATE` events a second (10000) for `DRILL_SECONDS`
/// (120): the steward needs little memory, and its watch is never more than two seconds behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a quiet machine"]
async fn heavy_load() -> anyhow::Result<()> {
    let (mebibytes, rate) = (setting("DRILL_MIB", 1200)?, setting("DRILL_RATE", 10_000_u32)?);
    let duration = Duration::from_secs(setting("DRILL_SECONDS", 120)?);
    let mut rig = Rig::start(Setup {
        size: 1,
        backup: json!({"deltaSnapshotPeriod": "5s", "fullSnapshotSchedule": "0 0 1 1 *"}),
        options: json!({"quota-backend-bytes": 8_u64 << 30}),
        ..Setup::default()
    })
    .await?;
    let filled = rig.fill("/large/", mebibytes).await?;
    rig.wait_until_stored(filled).await?;
    // Restarted, so that its peak memory doesn't include the time in which the database was filled.
    rig.members[0].kill_steward();
    rig.members[0].start_steward()?;
    rig.take_full_snapshot().await?;
    let load = load(&rig, rate, duration).await?;
    let (begun, mut behind) = (Instant::now(), 0.0_f64);
    while begun.elapsed() < duration {
        sleep(Duration::from_secs(1)).await;
        behind = behind.max(rig.members[0].metric("etcdbr_watch_behind_revisions").await?);
    }
    let written: u32 = load.join_all().await.into_iter().sum();
    let last = rig.put("/last/", 1).await?;
    rig.wait_until_stored(last).await?;
    let peak = rig.members[0].peak_memory()?;
    let each_second = f64::from(written * EVENTS_PER_TXN) / duration.as_secs_f64();
    let behind = behind * f64::from(EVENTS_PER_TXN);
    println!(
        "{each_second:.0} events/s, {} MiB, at most {behind} events behind",
        peak >> 20
    );
    ensure!(
        each_second > 0.9 * f64::from(rate),
        "only {each_second:.0} events/s were written"
    );
    ensure!(peak < MAX_MEMORY, "the steward took {} MiB", peak >> 20);
    ensure!(behind < 2.0 * f64::from(rate), "{behind} events behind");
    check_chain(&rig, last).await
}

/// Events in each transaction of the load.
const EVENTS_PER_TXN: u32 = 10;

/// Starts clients that together write `rate` events a second. Each returns the number of its transactions.
async fn load(rig: &Rig, rate: u32, duration: Duration) -> anyhow::Result<JoinSet<u32>> {
    const CLIENTS: u32 = 20;
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let mut client = rig.client().await?;
        clients.spawn(async move {
            let mut pace = tokio::time::interval(Duration::from_secs(1) * CLIENTS * EVENTS_PER_TXN / rate);
            let (begun, mut written) = (Instant::now(), 0);
            while begun.elapsed() < duration {
                pace.tick().await;
                let key = |event| format!("/load/{number}/{}/{event}", written % 100);
                let puts = (0..EVENTS_PER_TXN).map(|event| TxnOp::put(key(event), vec![b'v'; 100], None));
                let txn = Txn::new().and_then(puts.collect::<Vec<_>>());
                written += u32::from(client.txn(txn).await.is_ok());
            }
            written
        });
    }
    Ok(clients)
}
