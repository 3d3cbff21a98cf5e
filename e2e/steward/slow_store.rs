//! Delta snapshots and full snapshots over a slow connection to the store: neither waits for the other.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use e2e::store::StoreServer;
use serde_json::{Value, json};
use snapstore::{Environment, Provider, SnapshotKind, SnapshotName, SnapshotStore, StoreConfig};
use tokio::time::sleep;

use crate::{
    backups::Writer,
    proxy::Proxy,
    rig::{Rig, Setup},
};

/// Bytes a second to the store.
const RATE: u64 = 256 << 10;
/// Size of the database in mebibytes. Its upload takes more than ten seconds.
const SIZE: usize = 3;

/// A cluster whose store is behind a proxy, with direct access to that store.
struct SlowStore {
    rig: Rig,
    proxy: Proxy,
    config: StoreConfig,
    store: SnapshotStore,
}

impl SlowStore {
    async fn start(mut setup: Setup) -> anyhow::Result<Self> {
        let server = StoreServer::s3();
        let proxy = Proxy::start_for(0, server.address()?).await?;
        let secret = server.secret().to_string_lossy().into_owned();
        let variable = [("AWS_APPLICATION_CREDENTIALS", secret.as_str())];
        let config = StoreConfig {
            endpoint: Some(server.file("endpoint")?),
            allow_http: true,
            environment: Environment::from_iter(variable),
            ..StoreConfig::new(Provider::S3, server.file("bucket")?, new_prefix())
        };
        setup.backup["store"] = spec(&config, &proxy);
        // `check` needs the deltas of all chains.
        setup.backup["deltaSnapshotRetentionPeriod"] = json!("1h");
        let mut rig = Rig::new(setup)?;
        for member in &mut rig.members {
            member.set_env("AWS_APPLICATION_CREDENTIALS", secret.clone());
        }
        rig.start_all()?;
        rig.wait_until_ready().await?;
        let store = config.open_without_manifests()?;
        let this = Self {
            rig,
            proxy,
            config,
            store,
        };
        let revision = this.rig.fill("/large/", SIZE).await?;
        this.wait_until_stored(revision).await?;
        Ok(this)
    }

    /// Gives the steward an empty prefix, and restarts it.
    fn change_prefix(&mut self) -> anyhow::Result<()> {
        self.config.prefix = new_prefix();
        self.store = self.config.open_without_manifests()?;
        let mut backup = Setup::default().backup;
        backup["store"] = spec(&self.config, &self.proxy);
        self.rig.change_backup(backup)?;
        self.rig.members[0].kill_steward();
        self.rig.members[0].start_steward()
    }

    async fn names(&self) -> anyhow::Result<Vec<SnapshotName>> {
        let listing = self.store.list().await?;
        Ok(listing.snapshots.into_iter().map(|stored| stored.name).collect())
    }

    async fn full_snapshots(&self) -> anyhow::Result<Vec<SnapshotName>> {
        let mut names = self.names().await?;
        names.retain(|name| name.kind == SnapshotKind::Full);
        Ok(names)
    }

    async fn wait_until_stored(&self, revision: i64) -> anyhow::Result<()> {
        let what = format!("revision {revision} is stored");
        let is_stored = async || {
            let names = self.names().await?;
            ensure!(restorable(&names) >= revision, "{names:?}");
            Ok(())
        };
        self.rig.wait_until(&what, is_stored).await
    }

    /// Takes a full snapshot, and waits for some time after it.
    async fn take_full(&self, after: Duration) -> anyhow::Result<()> {
        let (status, answer) = self.rig.members[0].call("POST", "/snapshot/full").await?;
        ensure!(status == 200, "{status}: {answer}");
        sleep(after).await;
        Ok(())
    }

    /// Polls the store until an operation is done.
    async fn observe_during(
        &self,
        writer: &Writer,
        operation: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Observed> {
        let (begun, before) = (Instant::now(), self.names().await?);
        let mut observed = Observed::default();
        let mut written = VecDeque::new();
        let poll = async {
            loop {
                let names = self.names().await?;
                let covered = restorable(&names);
                written.push_back((writer.revision(), Instant::now()));
                while written.front().is_some_and(|(revision, _)| *revision <= covered) {
                    written.pop_front();
                }
                let oldest = written.front().map_or(Duration::ZERO, |(_, at)| at.elapsed());
                observed.uncovered = observed.uncovered.max(oldest);
                let count = |kind| {
                    let new = names.iter().filter(|name| !before.contains(name));
                    new.filter(|name| name.kind == kind).count()
                };
                (observed.fulls, observed.deltas) = (count(SnapshotKind::Full), count(SnapshotKind::Delta));
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            never = poll => return never,
            done = operation => done?,
        }
        observed.took = begun.elapsed();
        Ok(observed)
    }

    /// Checks that no revision is missing since the oldest full snapshot, and that a restore has the same
    /// keys.
    async fn check(&mut self, writer: Writer) -> anyhow::Result<()> {
        self.proxy.limit_total_upload(u64::MAX);
        let (last, _) = writer.stop().await?;
        self.wait_until_stored(last).await?;
        let names = self.names().await?;
        let oldest = names.iter().find(|name| name.kind == SnapshotKind::Full);
        let mut end = oldest.context("a full snapshot")?.last_revision;
        for delta in names.iter().filter(|name| name.kind == SnapshotKind::Delta) {
            let follows = delta.last_revision <= end || delta.start_revision <= end + 1;
            ensure!(follows, "{delta} doesn't follow revision {end}: {names:?}");
            end = end.max(delta.last_revision);
        }
        let before = self.keys().await?;
        self.rig.lose_all_volumes().await?;
        let after = self.keys().await?;
        ensure!(
            before == after,
            "{} keys were there, {} are",
            before.len(),
            after.len()
        );
        Ok(())
    }

    /// Keys with the revisions of their last changes.
    async fn keys(&self) -> anyhow::Result<Vec<(Vec<u8>, i64)>> {
        let options = etcd_client::GetOptions::new().with_all_keys().with_keys_only();
        let answer = self.rig.client().await?.get("", Some(options)).await?;
        let keys = answer.kvs().iter();
        Ok(keys.map(|kv| (kv.key().to_vec(), kv.mod_revision())).collect())
    }
}

/// What was observed during an operation.
#[derive(Debug, Default)]
struct Observed {
    took: Duration,
    /// The longest time for which a written revision couldn't have been restored.
    uncovered: Duration,
    fulls: usize,
    deltas: usize,
}

/// etcd keeps five seconds of history: less than a full snapshot takes.
fn short_history() -> Setup {
    Setup {
        options: json!({"auto-compaction-mode": "periodic", "auto-compaction-retention": "5s"}),
        ..Setup::single()
    }
}

fn new_prefix() -> String {
    format!("test/{:032x}/t1", rand::random::<u128>())
}

fn spec(config: &StoreConfig, proxy: &Proxy) -> Value {
    json!({
        "provider": "S3", "container": config.container, "prefix": config.prefix,
        "endpointOverride": format!("http://127.0.0.1:{}", proxy.port),
    })
}

/// The last revision that can be restored without a gap.
fn restorable(names: &[SnapshotName]) -> i64 {
    let fulls = names.iter().filter(|name| name.kind == SnapshotKind::Full);
    let mut end = fulls.map(|name| name.last_revision).max().unwrap_or(0);
    // Sorted by their last revisions.
    for delta in names.iter().filter(|name| name.kind == SnapshotKind::Delta) {
        if end > 0 && delta.start_revision <= end + 1 {
            end = end.max(delta.last_revision);
        }
    }
    end
}

/// During a full snapshot of more than ten seconds, delta snapshots are stored every second.
#[tokio::test]
#[ignore = "needs an object store: just test-stores"]
async fn store_s3_deltas_are_stored_during_a_full_snapshot() -> anyhow::Result<()> {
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
#[ignore = "needs an object store: just test-stores"]
async fn store_s3_one_full_snapshot_is_enough_when_history_is_compacted_meanwhile() -> anyhow::Result<()> {
    let mut slow = SlowStore::start(short_history()).await?;
    let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
    slow.proxy.limit_total_upload(RATE);
    let full = slow.take_full(Duration::from_secs(25));
    let observed = slow.observe_during(&writer, full).await?;
    println!("with a full snapshot that outlasts the history: {observed:?}");
    ensure!(observed.fulls == 1 && observed.deltas >= 15, "{observed:?}");
    slow.check(writer).await
}

/// Both with a full snapshot of a minute, and one in more parts than are uploaded at once: no write is without a backup
/// for more than two delta periods.
#[tokio::test]
#[ignore = "takes minutes on a quiet machine: just drill"]
async fn drill_slow_store() -> anyhow::Result<()> {
    let run = async |what: &str, setup: Setup, times_larger: u64, after: Duration| {
        let mut slow = SlowStore::start(setup).await?;
        for part in 1..times_larger {
            let revision = slow.rig.fill(&format!("/larger/{part}/"), SIZE).await?;
            slow.wait_until_stored(revision).await?;
        }
        let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
        slow.proxy.limit_total_upload(times_larger * RATE / 3);
        let observed = slow.observe_during(&writer, slow.take_full(after)).await?;
        println!("{what}: {observed:?}");
        ensure!(
            observed.fulls == 1 && observed.uncovered <= Duration::from_secs(2),
            "{observed:?}"
        );
        slow.check(writer).await
    };
    tokio::try_join!(
        Box::pin(run("long history", Setup::single(), 1, Duration::from_secs(1))),
        Box::pin(run("short history", short_history(), 1, Duration::from_secs(100))),
        Box::pin(run("many parts", Setup::single(), 16, Duration::from_secs(1))),
    )
    .map(drop)
}

/// The same for the first full snapshot of a chain. Events that are collected meanwhile are stored after it.
#[tokio::test]
#[ignore = "needs an object store: just test-stores"]
async fn store_s3_events_before_the_first_full_snapshot_follow_it() -> anyhow::Result<()> {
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
#[ignore = "needs an object store: just test-stores"]
async fn store_s3_losing_the_leadership_ends_all_uploads() -> anyhow::Result<()> {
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
    let (answer, moved) = tokio::join!(old.call("POST", "/snapshot/full"), moved);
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
    let (last, _) = writer.stop().await?;
    slow.proxy.limit_total_upload(u64::MAX);
    slow.wait_until_stored(last).await
}
