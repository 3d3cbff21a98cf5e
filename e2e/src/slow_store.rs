//! A rig with a slow connection to the S3 server of the dev cluster.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use snapstore::{Environment, Provider, SnapshotKind, SnapshotName, SnapshotStore, StoreConfig};
use testkit::{
    proxy::Proxy,
    rig::{Rig, Setup},
    writer::Writer,
};
use tokio::time::sleep;

use crate::store::StoreServer;

/// Bytes a second to the store.
pub const RATE: u64 = 256 << 10;

/// Size of the database in mebibytes. Its upload takes more than ten seconds.
pub const SIZE: usize = 3;

/// A cluster whose store is behind a proxy, with direct access to that store.
pub struct SlowStore {
    pub rig: Rig,
    pub proxy: Proxy,
    config: StoreConfig,
    store: SnapshotStore,
}

impl SlowStore {
    pub async fn start(mut setup: Setup) -> anyhow::Result<Self> {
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
    pub fn change_prefix(&mut self) -> anyhow::Result<()> {
        self.config.prefix = new_prefix();
        self.store = self.config.open_without_manifests()?;
        let mut backup = Setup::default().backup;
        backup["store"] = spec(&self.config, &self.proxy);
        self.rig.change_backup(backup)?;
        self.rig.members[0].kill_steward();
        self.rig.members[0].start_steward()
    }

    pub async fn names(&self) -> anyhow::Result<Vec<SnapshotName>> {
        let listing = self.store.list().await?;
        Ok(listing.snapshots.into_iter().map(|stored| stored.name).collect())
    }

    pub async fn full_snapshots(&self) -> anyhow::Result<Vec<SnapshotName>> {
        let mut names = self.names().await?;
        names.retain(|name| name.kind == SnapshotKind::Full);
        Ok(names)
    }

    pub async fn wait_until_stored(&self, revision: i64) -> anyhow::Result<()> {
        let what = format!("revision {revision} is stored");
        let is_stored = async || {
            let names = self.names().await?;
            ensure!(restorable(&names) >= revision, "{names:?}");
            Ok(())
        };
        self.rig.wait_until(&what, is_stored).await
    }

    /// Takes a full snapshot, and waits for some time after it.
    pub async fn take_full(&self, after: Duration) -> anyhow::Result<()> {
        let (status, answer) = self.rig.members[0].call("POST", "/snapshot/full").await?;
        ensure!(status == 200, "{status}: {answer}");
        sleep(after).await;
        Ok(())
    }

    /// Polls the store until an operation is done.
    pub async fn observe_during(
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
    pub async fn check(&mut self, writer: Writer) -> anyhow::Result<()> {
        self.proxy.limit_total_upload(u64::MAX);
        let last = writer.stop().await?;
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
pub struct Observed {
    pub took: Duration,
    /// The longest time for which a written revision couldn't have been restored.
    pub uncovered: Duration,
    pub fulls: usize,
    pub deltas: usize,
}

/// etcd keeps five seconds of history: less than a full snapshot takes.
pub fn short_history() -> Setup {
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
