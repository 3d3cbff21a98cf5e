//! Edits of an Etcd in an order, and at times, that a seed chooses. Some come while others are under way. In the end, the
//! cluster is as the last one wants it, and has every write that it has acknowledged.

use std::{env, time::Duration};

use anyhow::{Context as _, ensure};
use e2e::{
    TestNamespace, WriteProbe,
    edits::{Edit, TestEtcd},
    interruptions::run_interrupted,
};
use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

#[derive(Debug, Clone, Copy)]
enum Step {
    Edit(Edit),
    /// To the next minor version of etcd.
    Upgrade,
    /// An image that can't be pulled, until another step needs all members.
    MissingImage,
    ReplaceCertificates,
    DeletePod(u8),
    DeleteVolume(u8),
}

impl Step {
    fn random(random: &mut StdRng) -> Self {
        match random.random_range(0..14) {
            0..=2 => Self::Edit(Edit::Replicas([0, 1, 3, 3, 5][random.random_range(0..5)])),
            3 | 4 => Self::Edit(Edit::Label(random.random_range(0..1000))),
            5 | 6 => Self::Edit(Edit::PeerTls(random.random())),
            7 => Self::Edit(Edit::MaxTxnOps(random.random_range(200..300))),
            8 => Self::Edit(Edit::Storage(random.random_range(1..9))),
            9 => Self::Upgrade,
            10 => Self::MissingImage,
            11 => Self::ReplaceCertificates,
            12 => Self::DeletePod(random.random_range(0..3)),
            _ => Self::DeleteVolume(random.random_range(0..3)),
        }
    }
}

#[derive(Debug)]
struct Plan {
    /// The minor version of etcd at first, and after an upgrade.
    versions: [&'static str; 2],
    /// At first.
    peer_tls: bool,
    /// Each with the pause before it.
    steps: Vec<(Duration, Step)>,
}

impl Plan {
    fn from_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(3..7);
        // Half of the steps come at once, and half while the one before is under way, or after it.
        let pause =
            |random: &mut StdRng| Duration::from_secs(random.random_range(0..2) * random.random_range(0..30));
        Self {
            steps: (0..count)
                .map(|_| (pause(&mut random), Step::random(&mut random)))
                .collect(),
            versions: [["3.5", "3.6"], ["3.6", "3.7"]][random.random_range(0..2)],
            peer_tls: random.random(),
        }
    }

    async fn run(self, ns: TestNamespace) -> anyhow::Result<()> {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        let image = Edit::Image(self.versions[0]);
        etcd.start(&[Edit::Replicas(3), image, Edit::PeerTls(self.peer_tls)])
            .await?;
        let probe = WriteProbe::start(&ns, "t1").await?;
        self.take_steps(&mut etcd).await?;
        if etcd.replicas() == 0 {
            etcd.change(&[Edit::Replicas(3)]).await?;
        }
        let acknowledged = probe.finish().await?;
        let last = ns
            .etcdctl("t1-0", &["get", "/probe", "--print-value-only"])
            .await?;
        let last: u32 = last.trim().parse().context("the last write")?;
        eprintln!("{acknowledged} writes were acknowledged, the last one is number {last}");
        ensure!(last + 1 >= acknowledged, "acknowledged writes are lost");
        // Each write makes a new version of the key, so none may be missing in between either.
        let key = ns.etcdctl("t1-0", &["get", "/probe", "--write-out=json"]).await?;
        let versions = serde_json::from_str::<serde_json::Value>(&key)?["kvs"][0]["version"].as_u64();
        ensure!(
            versions >= Some(acknowledged.into()),
            "acknowledged writes are lost: {key}"
        );
        etcd.delete().await
    }

    async fn take_steps(&self, etcd: &mut TestEtcd) -> anyhow::Result<()> {
        let mut image = Edit::Image(self.versions[0]);
        for &(pause, step) in &self.steps {
            sleep(pause).await;
            match step {
                Step::Edit(edit) => etcd.edit(&[edit]).await?,
                Step::Upgrade => {
                    image = Edit::Image(self.versions[1]);
                    etcd.edit(&[image]).await?;
                }
                Step::MissingImage => etcd.edit(&[Edit::Image("missing")]).await?,
                Step::ReplaceCertificates => etcd.replace_certificates().await?,
                Step::DeletePod(ordinal) => {
                    let (pods, pod) = (etcd.ns.api::<Pod>(), format!("t1-{ordinal}"));
                    // It may not exist now.
                    let _ = pods.delete(&pod, &DeleteParams::default()).await;
                }
                // Nothing is lost only if the others have a quorum.
                Step::DeleteVolume(_) if etcd.replicas() < 3 => {}
                Step::DeleteVolume(ordinal) => {
                    etcd.change(&[image]).await?;
                    etcd.ns.delete_volume(ordinal).await?;
                }
            }
        }
        etcd.change(&[image]).await
    }
}

/// `SHAKE_SEED` repeats a run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn shake_controllers() -> anyhow::Result<()> {
    let setting = |name: &str| env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let (first, runs) = (
        setting("SHAKE_SEED").unwrap_or(1),
        setting("SHAKE_RUNS").unwrap_or(1),
    );
    ensure!(runs > 0, "SHAKE_RUNS is 0");
    for seed in first..first + runs {
        let plan = Plan::from_seed(seed);
        eprintln!("seed {seed}: {plan:?}");
        let shaken = run_interrupted("edits", &["etcd-controller"], |ns| plan.run(ns));
        shaken.await.with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}
