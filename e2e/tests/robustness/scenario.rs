//! The cluster and the procedure that a seed chooses. Each procedure checks that it has really taken place.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use e2e::{
    TestNamespace,
    edits::{Edit, TestEtcd, is_settled},
};
use futures::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

/// So many consecutive seeds have each procedure once.
pub(crate) const PROCEDURES: u64 = 6;

const VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) procedure: Procedure,
    replicas: u8,
    version: &'static str,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Procedure {
    Rollout,
    Replacement { ordinal: u8 },
    Scaling { to: u8 },
    Defragmentation,
    VolumeChange,
    VersionChange { to: &'static str },
}

impl Scenario {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let version = one_of(random, &VERSIONS);
        let (replicas, procedure) = match seed % PROCEDURES {
            0 => (3, Procedure::Rollout),
            1 => {
                let ordinal = random.random_range(0..3);
                (3, Procedure::Replacement { ordinal })
            }
            2 => {
                let (from, to) = one_of(random, &[(1, 3), (1, 3), (3, 1), (3, 1), (3, 5), (5, 3)]);
                (from, Procedure::Scaling { to })
            }
            3 => (3, Procedure::Defragmentation),
            // An only member has a procedure of its own, with a spare member.
            4 => (one_of(random, &[1, 3]), Procedure::VolumeChange),
            _ => {
                let to = match version {
                    "3.6" => one_of(random, &["3.5", "3.7"]),
                    _ => "3.6",
                };
                (3, Procedure::VersionChange { to })
            }
        };
        Self {
            procedure,
            replicas,
            version,
        }
    }

    pub(crate) async fn create_etcd(self, ns: TestNamespace) -> anyhow::Result<TestEtcd> {
        let mut etcd = TestEtcd::new(ns).await?;
        // With so few entries kept, a member that restarts catches up by a snapshot, as in a busy cluster. In etcd 3.5
        // the option has another name, so those seeds cover catching up by the log.
        if !self.ever_runs("3.5") {
            let config = &mut etcd.manifest["spec"]["etcd"];
            config["snapshotCount"] = json!(50);
            config["extraOptions"] = json!({"snapshot-catchup-entries": "50"});
        }
        let edits = [
            Edit::Replicas(self.replicas),
            Edit::Image(self.version),
            Edit::Storage(2),
        ];
        settle(&mut etcd, &edits).await?;
        Ok(etcd)
    }

    fn ever_runs(self, version: &str) -> bool {
        self.version == version || matches!(self.procedure, Procedure::VersionChange { to } if to == version)
    }
}

impl Procedure {
    pub(crate) async fn carry_out(self, etcd: &mut TestEtcd) -> anyhow::Result<()> {
        match self {
            Self::Rollout => roll_out(etcd, Edit::Label(1)).await,
            Self::Replacement { ordinal } => replace_member(etcd, ordinal).await,
            Self::Scaling { to } => settle(etcd, &[Edit::Replicas(to)]).await,
            Self::Defragmentation => defragment(etcd).await,
            Self::VolumeChange => shrink_volumes(etcd).await,
            Self::VersionChange { to } => roll_out(etcd, Edit::Image(to)).await,
        }
    }
}

async fn roll_out(etcd: &mut TestEtcd, edit: Edit) -> anyhow::Result<()> {
    let before = etcd.ns.pod_uids("t1").await?;
    settle(etcd, &[edit]).await?;
    let after = etcd.ns.pod_uids("t1").await?;
    ensure!(count_new(&before, &after) == before.len(), "a pod has stayed");
    Ok(())
}

async fn replace_member(etcd: &mut TestEtcd, ordinal: u8) -> anyhow::Result<()> {
    let before = volumes(etcd).await?;
    etcd.ns.delete_volume(ordinal).await?;
    settle(etcd, &[]).await?;
    let after = volumes(etcd).await?;
    ensure!(count_new(&before, &after) == 1, "{before:?} became {after:?}");
    Ok(())
}

/// Several times, because few requests meet the defragmentation of so small a database.
async fn defragment(etcd: &TestEtcd) -> anyhow::Result<()> {
    let config = json!({"onDemandMaintenance": {"etcdCompaction": true, "etcdDefragmentation": true}});
    for round in 0..3 {
        let result = etcd.ns.run_task(&format!("round-{round}"), &config).await?;
        let members = result.on_demand_maintenance.context("a result")?.members;
        let done = members.iter().filter(|member| member.message.is_none());
        ensure!(
            done.count() == member_names(etcd).count(),
            "a member was skipped: {members:?}"
        );
        etcd.ns.wait_until_ready("t1").await?;
    }
    Ok(())
}

async fn shrink_volumes(etcd: &mut TestEtcd) -> anyhow::Result<()> {
    let before = volumes(etcd).await?;
    etcd.manifest["spec"]["storageCapacity"] = json!("1Gi");
    settle(etcd, &[]).await?;
    let after = volumes(etcd).await?;
    ensure!(count_new(&before, &after) == before.len(), "a volume has stayed");
    Ok(())
}

/// Like [`TestEtcd::change`], which expects keys that the checker's model doesn't have.
pub(crate) async fn settle(etcd: &mut TestEtcd, edits: &[Edit]) -> anyhow::Result<()> {
    etcd.edit(edits).await?;
    etcd.ns.wait_until("t1", "settle", is_settled).await?;
    etcd.ns.check_cluster("t1", etcd.replicas().try_into()?).await
}

pub(crate) fn member_names(etcd: &TestEtcd) -> impl Iterator<Item = String> {
    (0..etcd.replicas()).map(|ordinal| format!("t1-{ordinal}"))
}

pub(crate) async fn volumes(etcd: &TestEtcd) -> anyhow::Result<Vec<PathBuf>> {
    try_join_all(member_names(etcd).map(|member| async move { etcd.ns.volume_folder(&member).await })).await
}

fn count_new<T: PartialEq>(before: &[T], after: &[T]) -> usize {
    after.iter().filter(|item| !before.contains(item)).count()
}

fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}
