//! Delta snapshots: complete revisions, whatever their size and rate.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use etcd_client::{DeleteOptions, Txn, TxnOp};
use serde_json::json;
use testkit::{
    chain::{check_chain, check_restore},
    member::MAX_MEMORY,
    rig::{Rig, Setup, last_revision, put_key, restore_and_dump_with},
};
use tokio::time::sleep;

fn single(backup: serde_json::Value, options: serde_json::Value) -> Setup {
    Setup {
        size: 1,
        backup,
        options,
        ..Setup::default()
    }
}

async fn take_delta_snapshot(rig: &Rig) -> anyhow::Result<()> {
    rig.wait_until("a delta is stored", async || {
        let (status, answer) = rig.members[0].call("POST", "/snapshot/delta").await?;
        ensure!(status == 200, "{status}: {answer}");
        Ok(())
    })
    .await
}

/// A small memory limit never splits a revision, and several writes to one key are never merged.
#[tokio::test]
async fn revisions_are_neither_split_nor_merged() -> anyhow::Result<()> {
    let mut rig = Rig::start(single(
        json!({
            "deltaSnapshotPeriod": "1s", "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotMemoryLimit": "1",
        }),
        json!({}),
    ))
    .await?;
    rig.wait_until_stored(1).await?;
    let mut client = rig.client().await?;
    for round in 0..5 {
        let puts = (0..3).map(|key| TxnOp::put(format!("/txn/{round}/{key}"), "value", None));
        client.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await?;
    }
    let mut revision = 0;
    for number in 0..5 {
        let put = client.put("/same", number.to_string(), None).await?;
        revision = put.header().context("a header")?.revision();
    }
    check_chain(&rig, revision).await?;
    let deltas = rig.snapshots()?.len() - 1;
    ensure!(deltas >= 3, "the limit made only {deltas} deltas");
    check_restore(&mut rig).await
}

/// A transaction larger than gRPC's limits is stored in a delta snapshot, and restored.
#[tokio::test]
async fn a_large_transaction_is_one_revision() -> anyhow::Result<()> {
    let mut rig = Rig::start(single(
        json!({"deltaSnapshotPeriod": "0s", "fullSnapshotSchedule": "0 0 1 1 *"}),
        json!({"max-request-bytes": 64 << 20}),
    ))
    .await?;
    rig.wait_until_stored(1).await?;
    let value = "x".repeat(1 << 20);
    let puts = (0..40).map(|key| TxnOp::put(format!("/large/{key}"), value.as_str(), None));
    let txn = Txn::new().and_then(puts.collect::<Vec<_>>());
    // On a busy machine etcd's own time limit ends the request, which it may carry out all the same.
    rig.wait_until("the transaction is committed", async || {
        if rig.members[0].count_keys("/large/").await? == 0 {
            rig.client().await?.txn(txn.clone()).await?;
        }
        Ok(())
    })
    .await?;
    take_delta_snapshot(&rig).await?;
    check_restore(&mut rig).await
}

/// etcd takes minutes to split the events of very many keys into fragments. Long names make as large a response with fewer.
#[tokio::test]
async fn a_mass_deletion_is_read_without_fragments() -> anyhow::Result<()> {
    const MESSAGES: &str = r#"grpc_server_msg_sent_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    let rig = Rig::start(Setup {
        options: json!({"max-txn-ops": 1000}),
        ..Setup::single()
    })
    .await?;
    // On a busy machine etcd's own time limit ends a request, which is safe to repeat.
    let commit = async |operations: Vec<TxnOp>| {
        let txn = Txn::new().and_then(operations);
        let committing = async || Ok(rig.client().await?.txn(txn.clone()).await?);
        let committed = rig.wait_until("the transaction is committed", committing).await?;
        anyhow::Ok(committed.header().context("a header")?.revision())
    };
    let mut revision = 0;
    // The second deletion exceeds the size for which the steward is prepared, so it watches again, and once more afterwards.
    for (thousands, most_messages) in [(8, 1.0), (36, 4.0)] {
        for batch in 0..thousands {
            let puts = (0..1000).map(|key| TxnOp::put(format!("/many/{batch}/{key:0480}"), "", None));
            commit(puts.collect()).await?;
        }
        rig.wait_until_stored(rig.put("/kept/", 1).await?).await?;
        let before = rig.members[0].etcd_metric(MESSAGES).await?;
        revision = commit(vec![TxnOp::delete(
            "/many/",
            Some(DeleteOptions::new().with_prefix()),
        )])
        .await?;
        rig.wait_until_stored(revision).await?;
        let messages = rig.members[0].etcd_metric(MESSAGES).await? - before;
        ensure!(
            messages <= most_messages,
            "{messages} messages for {thousands},000 keys"
        );
    }
    check_chain(&rig, revision).await?;
    rig.wait_until_stored(rig.put("/later/", 1).await?).await
}

/// While the store is down, events wait in etcd, not in the steward's memory.
#[tokio::test]
async fn the_events_of_a_large_database_wait_in_etcd_while_the_store_is_down() -> anyhow::Result<()> {
    let rig = Rig::start(single(
        json!({
            "deltaSnapshotPeriod": "1s", "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotMemoryLimit": "16Mi",
        }),
        json!({}),
    ))
    .await?;
    rig.wait_until_stored(1).await?;
    rig.block_store()?;
    let mut client = rig.client().await?;
    let mut revision = 0;
    for number in 0..300 {
        let mut value = vec![0_u8; 1 << 20];
        rand::fill(&mut value[..]);
        revision = put_key(&mut client, &format!("/large/{}", number % 8), value).await?;
    }
    sleep(Duration::from_secs(2)).await;
    rig.unblock_store()?;
    // Each wait has a limit of its own. How fast 300 MiB are stored depends on what else the machine does.
    for reached in (50..revision).step_by(50) {
        rig.wait_until_stored(reached).await?;
    }
    check_chain(&rig, revision).await?;
    let peak = rig.members[0].peak_memory()?;
    ensure!(peak < MAX_MEMORY, "the steward took {} MiB", peak >> 20);
    Ok(())
}

/// Every stored snapshot is reported, from the first one on, and again after a restart.
#[tokio::test]
async fn stored_snapshots_are_reported() -> anyhow::Result<()> {
    const FULL: &str = "etcdbr_snapshot_latest_revision{kind=\"Full\"}";
    let mut rig = Rig::start(single(
        json!({"deltaSnapshotPeriod": "1s", "fullSnapshotSchedule": "0 0 1 1 *"}),
        json!({}),
    ))
    .await?;
    let wait_until_reported = async |rig: &Rig, name: &str| {
        rig.wait_until("the snapshot is reported", async || {
            let status = rig.members[0].backup_status().await?;
            let full = status.last_full.context("no full snapshot is reported")?;
            ensure!(full.name == name, "{} is reported", full.name);
            let revision = rig.members[0].metric(FULL).await?;
            ensure!(revision >= 1.0, "{revision}");
            Ok(())
        })
        .await
    };
    rig.wait_until_stored(1).await?;
    let first = rig.full_snapshots()?.pop().context("a full snapshot")?;
    let begun = std::time::Instant::now();
    wait_until_reported(&rig, &first).await?;
    ensure!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    rig.members[0].kill_steward();
    rig.members[0].start_steward()?;
    wait_until_reported(&rig, &first).await
}

/// The steward was down, and received the events later. The state at a time in between isn't that before it went down.
#[tokio::test]
async fn a_restore_to_a_time_without_a_steward_is_refused() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.wait_until_stored(rig.put("/before/", 1).await?).await?;
    rig.members[0].kill_steward();
    // Names of snapshots have whole seconds.
    sleep(Duration::from_secs(2)).await;
    let revision = rig.put("/meanwhile/", 1).await?;
    let time = jiff::Timestamp::now().to_string();
    sleep(Duration::from_secs(1)).await;
    rig.members[0].start_steward()?;
    rig.wait_until_stored(revision).await?;
    let refused = restore_and_dump_with(&rig.store(), &["--time", &time]);
    let error = refused.err().context("an older state was restored")?.to_string();
    ensure!(
        error.contains(&format!("revision {revision} was written between")),
        "{error}"
    );
    // Events that are received at once have an exact time.
    let last = rig.put("/after/", 1).await?;
    // The time of an event is that at which the steward has received it.
    rig.wait_until_stored(last).await?;
    let time = jiff::Timestamp::now().to_string();
    sleep(Duration::from_secs(1)).await;
    rig.wait_until_stored(rig.put("/later/", 1).await?).await?;
    let records = restore_and_dump_with(&rig.store(), &["--time", &time])?;
    ensure!(last_revision(&records) == Some(last), "{records:?}");
    Ok(())
}
