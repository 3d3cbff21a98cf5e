//! Edits of an Etcd in an order, and at times, that a seed chooses. Some come while others are under way. In the end, the
//! cluster is as the last one wants it, and has every write that it has acknowledged.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use e2e::{
    TestNamespace,
    chaos::{Fault, Run, Step},
    edits::{Edit, TestEtcd},
    interruptions::run_interrupted,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use testkit::{machine::setting, writer::WriterOptions};

#[derive(Debug)]
struct Schedule {
    /// The edits that create the Etcd.
    start: [Edit; 3],
    /// Each step with the pause before it.
    steps: Vec<(Duration, Step)>,
}

impl Schedule {
    fn from_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut version, next_version) = [("3.5", "3.6"), ("3.6", "3.7")][random.random_range(0..2)];
        let mut replicas = 3;
        let start = [
            Edit::Replicas(replicas),
            Edit::Image(version),
            Edit::PeerTls(random.random()),
        ];
        let mut steps = Vec::new();
        for _ in 0..random.random_range(3..7) {
            // Half of the steps come at once, and half while the one before is under way, or after it.
            let pause = Duration::from_secs(random.random_range(0..2) * random.random_range(0..30));
            let step = match random.random_range(0..14) {
                0..=2 => {
                    replicas = [0, 1, 3, 3, 5][random.random_range(0..5)];
                    Step::Edit(Edit::Replicas(replicas))
                }
                3 | 4 => Step::Edit(Edit::Label(random.random_range(0..1000))),
                5 | 6 => Step::Edit(Edit::PeerTls(random.random())),
                7 => Step::Edit(Edit::MaxTxnOps(random.random_range(200..300))),
                8 => Step::Edit(Edit::Storage(random.random_range(1..9))),
                9 => {
                    version = next_version;
                    Step::Edit(Edit::Image(version))
                }
                // It stays until a step needs all members.
                10 => Step::Edit(Edit::Image("missing")),
                11 => Step::ReplaceCertificates,
                // Nothing is lost only if the others have a quorum.
                12 if replicas >= 3 => {
                    steps.extend(settle_with(Edit::Image(version)));
                    Step::Fault(Fault::DeleteVolume(random.random_range(0..3)))
                }
                _ => Step::Fault(Fault::DeletePod(random.random_range(0..3))),
            };
            steps.push((pause, step));
        }
        steps.extend(settle_with(Edit::Image(version)));
        if replicas == 0 {
            steps.extend(settle_with(Edit::Replicas(3)));
        }
        Self { start, steps }
    }

    async fn run(self, ns: TestNamespace) -> anyhow::Result<()> {
        let mut etcd = TestEtcd::new(ns).await?;
        etcd.start(&self.start).await?;
        let mut run = Run::start(etcd, WriterOptions::FAIL_FAST).await?;
        run.take_all(&self.steps).await?;
        run.finish().await?;
        run.etcd.delete().await
    }
}

fn settle_with(edit: Edit) -> [(Duration, Step); 2] {
    [(Duration::ZERO, Step::Edit(edit)), (Duration::ZERO, Step::Settle)]
}

/// Makes `SHAKE_RUNS` runs with the seeds from `SHAKE_SEED` on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn shake_controllers() -> anyhow::Result<()> {
    let first = setting("SHAKE_SEED", 1_u64)?;
    let runs = setting("SHAKE_RUNS", 20_u64)?;
    ensure!(runs > 0, "SHAKE_RUNS is 0");
    for seed in first..first + runs {
        let schedule = Schedule::from_seed(seed);
        eprintln!("seed {seed}: {schedule:?}");
        let shaken = run_interrupted("edits", &["etcd-controller"], |ns| schedule.run(ns));
        shaken.await.with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}
