//! Delta snapshots and full snapshots over a slow connection to the store: neither waits for the other.

use std::time::Duration;

use anyhow::ensure;
use e2e::slow_store::{RATE, SlowStore, short_history};
use snapstore::{SnapshotKind, SnapshotName};
use testkit::{rig::Setup, writer::Writer};
use tokio::time::sleep;

/// During a full snapshot of more than ten seconds, delta snapshots are stored every second.
#[tokio::test]
#[ignore = "needs an object store"]
async fn deltas_are_stored_during_a_full_snapshot() -> anyhow::Result<()> {
    let mut slow = SlowStore::start(Setup::single()).await?;
    let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
    slow.proxy.limit_total_upload(RATE);
    let full = slow.take_full(Duration::ZERO);
    let observed = slow.observe_during(&writer, full).await?;
    println!("while a full snapshot is stored: {observed:?}");
    ensure!(
        observed.took > Duration::from_secs(10),
        "the store wasn't slow: {observed:?}"
    );
    ensure!(observed.deltas >= 5, "deltas waited: {observed:?}");
    ensure!(observed.uncovered < observed.took / 2, "{observed:?}");
    slow.check(writer).await
}

/// A full snapshot takes longer than etcd keeps history. It is taken only once, and no revision is missing
/// after it.
#[tokio::test]
#[ignore = "needs an object store"]
async fn one_full_snapshot_is_enough_when_history_is_compacted_meanwhile() -> anyhow::Result<()> {
    let mut slow = SlowStore::start(short_history()).await?;
    let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
    slow.proxy.limit_total_upload(RATE);
    let full = slow.take_full(Duration::from_secs(25));
    let observed = slow.observe_during(&writer, full).await?;
    println!("with a full snapshot that outlasts the history: {observed:?}");
    ensure!(observed.fulls == 1 && observed.deltas >= 15, "{observed:?}");
    slow.check(writer).await
}

/// A chain's first full snapshot takes longer than etcd keeps history. Events collected meanwhile are stored after it.
#[tokio::test]
#[ignore = "needs an object store"]
async fn events_before_the_first_full_snapshot_follow_it() -> anyhow::Result<()> {
    let mut slow = SlowStore::start(short_history()).await?;
    let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
    slow.proxy.limit_total_upload(RATE);
    slow.change_prefix()?;
    let first = async {
        let stored = async || {
            ensure!(!slow.full_snapshots().await?.is_empty());
            Ok(())
        };
        slow.rig
            .wait_until("the first full snapshot is stored", stored)
            .await?;
        sleep(Duration::from_secs(20)).await;
        Ok(())
    };
    let observed = slow.observe_during(&writer, first).await?;
    println!("with a first full snapshot that outlasts the history: {observed:?}");
    ensure!(observed.fulls == 1 && observed.deltas >= 10, "{observed:?}");
    slow.check(writer).await
}

/// A steward that loses the leadership during a multipart upload doesn't complete it, and reports that. The
/// delta snapshots of the new backup owner continue those of the old one.
#[tokio::test]
#[ignore = "needs an object store"]
async fn losing_the_leadership_ends_all_uploads() -> anyhow::Result<()> {
    const PARTS: usize = 12;
    let slow = SlowStore::start(Setup::default()).await?;
    let revision = slow.rig.fill("/parts/", PARTS).await?;
    slow.wait_until_stored(revision).await?;
    let before = slow.full_snapshots().await?;
    let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
    slow.proxy.limit_total_upload(4 * RATE);
    let leader = slow.rig.leader().await?;
    let old = &slow.rig.members[leader];
    let moved = async {
        sleep(Duration::from_secs(3)).await;
        slow.rig.move_leader_to((leader + 1) % 3).await?;
        anyhow::Ok(writer.revision())
    };
    // A request with an ID isn't passed on to the next owner.
    let (answer, moved) = tokio::join!(old.call("POST", "/snapshot/full?requestId=1"), moved);
    let ((status, answer), moved) = (answer?, moved?);
    ensure!(
        status == 503 && answer["reason"] == "NotOwner",
        "{status}: {answer}"
    );
    slow.wait_until_stored(moved + 50).await?;
    sleep(Duration::from_secs(15)).await;
    let after = slow.full_snapshots().await?;
    ensure!(after == before, "{after:?}");
    let names = slow.names().await?;
    let deltas: Vec<_> = names
        .iter()
        .filter(|name| name.kind == SnapshotKind::Delta)
        .collect();
    let follow = |pair: &[&SnapshotName]| pair[1].start_revision == pair[0].last_revision + 1;
    ensure!(deltas.windows(2).all(follow), "{names:?}");
    let last = writer.stop().await?;
    slow.proxy.limit_total_upload(u64::MAX);
    slow.wait_until_stored(last).await
}
