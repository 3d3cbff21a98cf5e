//! An etcd whose backups are taken by the sidecar's own code.

use std::{
    fs,
    future::pending,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::{schedule::CronSchedule, v1alpha1::BackupSpec};
use async_trait::async_trait;
use etcd_backup::{
    continuous::{
        BackupDependencies, BackupHandle, BackupMetrics, BackupOwner, Cluster, ClusterFacts, Member,
        SnapshotMarks,
    },
    etcd::{Login, target::Target},
    restore::Credentials,
};
use etcd_steward::{backup, etcd::Connector};
use process_basics::metrics::Registry;
use snapstore::{Provider, SnapshotKind, StoreConfig, lineage::Lineage};
use testkit::etcd_server::Etcd;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::common::program::{CommandOutput, finish, steward};

/// A member that always leads, and reports to nobody.
#[derive(Debug)]
struct Leader(Connector);

#[async_trait]
impl Member for Leader {
    fn etcd(&self) -> Target {
        (&self.0).into()
    }

    fn cluster(&self) -> ClusterFacts {
        let id = "00000000000000c1";
        ClusterFacts {
            id: Some(id.to_owned()),
            lineage: Lineage::of(id, []),
            ..ClusterFacts::default()
        }
    }

    fn leads(&self) -> bool {
        true
    }

    async fn until_leads(&self, leads: bool) {
        if !leads {
            pending::<()>().await;
        }
    }

    fn restore_logins(&self) -> (Credentials, Vec<Login>) {
        (self.0.login(), Vec::new())
    }
}

/// Fields are dropped in order: the runtime last.
pub(crate) struct Source {
    backups: BackupHandle,
    shutdown: CancellationToken,
    runtime: Runtime,
}

impl Source {
    /// Takes a full snapshot, and others only on request.
    pub(crate) fn of(etcd: &Etcd, store: &Path) -> Self {
        Self::with(etcd, store, BackupSpec::default())
    }

    /// Like [`Self::of`], with further settings.
    pub(crate) fn with(etcd: &Etcd, store: &Path, spec: BackupSpec) -> Self {
        fs::create_dir_all(store).unwrap();
        let runtime = Runtime::new().unwrap();
        let shutdown = CancellationToken::new();
        let spec = BackupSpec {
            full_snapshot_schedule: Some(CronSchedule::new("0 0 1 1 *")),
            delta_snapshot_period: Some(Duration::ZERO.into()),
            // Snapshots in zstd without any manifest would count as an unfinished copy.
            compression: spec
                .compression
                .or_else(|| serde_json::from_str(r#"{"policy": "gzip"}"#).unwrap()),
            ..spec
        };

        let connector = Connector {
            tls: PathBuf::new(),
            client_tls: PathBuf::new(),
            auth: None,
            user: etcd_steward::etcd::user::StewardUser::default(),
            local_name: "localhost".to_owned(),
            local_url: format!("http://{}", etcd.endpoint()),
            running: None,
            members: Vec::new(),
        };
        let store_config = StoreConfig::new(Provider::Local, store.to_str().unwrap(), "");
        let (owner, backups) = BackupOwner::new(BackupDependencies {
            store: Arc::new(store_config.open_without_manifests().unwrap()),
            secondary: None,
            settings: backup::settings(&spec, store.with_extension("temp")).unwrap(),
            cluster: Cluster::Managed(Arc::new(Leader(connector))),
            metrics: Registry::default().register(BackupMetrics::register),
        });
        runtime.spawn(owner.run(shutdown.clone()));
        let source = Self {
            backups,
            shutdown,
            runtime,
        };
        let mut state = source.backups.state.clone();
        let first = state.wait_for(|state| state.chain.full.is_some());
        source.runtime.block_on(async { first.await.map(drop) }).unwrap();
        source
    }

    /// The newest full snapshot.
    pub(crate) fn full(&self) -> String {
        let state = self.backups.state.borrow();
        state.chain.full.as_ref().unwrap().name.to_string()
    }

    /// Takes a snapshot, and returns its name.
    pub(crate) fn take(&self, kind: SnapshotKind) -> String {
        let taken = self
            .runtime
            .block_on(self.backups.take(kind, SnapshotMarks::default()))
            .unwrap();
        taken.unwrap().name.to_string()
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Runs `snapshot --once`.
pub(crate) fn snapshot(etcd: &Etcd, store: &Path, args: &[&str]) -> CommandOutput {
    let temp = store.with_extension("temp");
    let endpoint = format!("http://{}", etcd.endpoint());
    let own = [
        ["--store-provider", "Local"],
        ["--store-container", store.to_str().unwrap()],
        ["--temp-dir", temp.to_str().unwrap()],
        ["--endpoints", &endpoint],
    ];
    let mut command = steward([&["snapshot", "--once"], own.as_flattened(), args].concat());
    if let Some(user) = etcd.user {
        command.env("ETCDCTL_USER", user);
    }
    finish(command)
}
