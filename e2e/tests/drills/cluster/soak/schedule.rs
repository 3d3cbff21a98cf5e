//! The faults and the routine work of a soak. Only the member on the third node is ever killed.

use std::time::{Duration, Instant};

use anyhow::Result;
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    chaos::{Fault, Run, Step, Task},
    namespace::has,
    node::member_on,
};
use testkit::proxy::LinkMode;
use tokio::sync::SetOnce;

const VICTIMS_NODE: &str = "node3";

/// Longer than Kubernetes takes to find that a node is gone.
const OUTAGE: Duration = Duration::from_mins(1);

pub(super) struct Schedule {
    steps: Vec<Step>,
    duration: Duration,
    /// The name of the pod that is killed.
    pub(super) victim: String,
}

impl Schedule {
    pub(super) async fn new(ns: &TestNamespace, duration: Duration) -> Result<Self> {
        let victim = member_on(ns, VICTIMS_NODE).await?;
        let ordinal = victim.trim_start_matches("t1-").parse()?;
        // A short soak has all steps too.
        let outage = OUTAGE.min(duration / 30);
        let steps = vec![
            Step::Fault(Fault::Partition("node2", outage)),
            Step::RunTask(Task::SnapshotCompaction),
            Step::Fault(Fault::Store(LinkMode::Cut, outage)),
            Step::RunTask(Task::ForcedDefragmentation),
            Step::Fault(Fault::CrashNode(VICTIMS_NODE, outage)),
            Step::RunTask(Task::FullSnapshot),
            Step::Fault(Fault::Store(LinkMode::StallInbound, outage)),
            Step::OtherEtcd,
            Step::Fault(Fault::DeleteVolume(ordinal)),
            Step::RunTask(Task::Proof),
        ];
        Ok(Self {
            steps,
            duration,
            victim,
        })
    }

    /// Repeats the steps until the time is up or the load has failed, and returns those that have failed.
    pub(super) async fn repeat(&self, run: &mut Run, begun: Instant, over: &SetOnce<()>) -> Vec<String> {
        let mut failures = Vec::new();
        let steps = self.steps.iter().copied().cycle();
        for step in steps.take_while(|_| begun.elapsed() < self.duration && !over.initialized()) {
            let start = Instant::now();
            let result = Box::pin(run.take(step)).await;
            let acted = Instant::now();
            let result = result.and(Box::pin(wait_until_healthy(&run.etcd.ns)).await);
            let (minute, took, healed) = (begun.elapsed().as_secs() / 60, acted - start, acted.elapsed());
            println!("minute {minute}: {step:?} took {took:.0?}, healthy {healed:.0?} later");
            if let Err(error) = result {
                println!("{error:#}");
                failures.push(format!("{step:?} in minute {minute}: {error:#}"));
            }
        }
        failures
    }
}

async fn wait_until_healthy(ns: &TestNamespace) -> Result<()> {
    let is_healthy = |etcd: &Etcd| has(etcd, "AllMembersReady") && has(etcd, "BackupReady");
    ns.wait_until("t1", "be healthy", is_healthy).await?;
    ns.check_cluster("t1", 3).await
}
