//! The controllers' API server lags. They may be late, but delete and stop only what an edit calls for.

mod stewards;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    chaos::{Run, Step, Task, Waking},
    edits::{Edit, TestEtcd},
    interruptions::{Lag, Stall, run_lagging},
};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;
use serde_json::json;
use testkit::{eventually::eventually, writer::WriterOptions};
use tokio::{time::sleep, try_join};

/// Enough for several reconciles on a stale cache.
const STALL: Duration = Duration::from_secs(8);

/// What a scale-in from three members to one deletes.
const SCALED_IN: [&str; 4] = [
    "etcdmembers/t1-1",
    "etcdmembers/t1-2",
    "persistentvolumeclaims/t1-t1-1",
    "persistentvolumeclaims/t1-t1-2",
];

struct Cluster {
    run: Run,
    lag: Lag,
}

impl Cluster {
    async fn start(ns: TestNamespace, lag: Lag, replicas: u8) -> Result<Self> {
        let mut etcd = TestEtcd::new(ns).await?;
        // With this policy, a wrong scale-in costs data.
        etcd.manifest["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete"});
        etcd.start(&[Edit::Replicas(replicas)]).await?;
        etcd.wait_until_settled().await?;
        let run = Run::start(etcd, WriterOptions::FAIL_FAST).await?;
        let cluster = Self { run, lag };
        cluster.check_writes(&[], &[replicas.into()])?;
        Ok(cluster)
    }

    /// Takes a step whose first changes of `resource` the controllers never see.
    async fn take_unseen(&mut self, step: Step, resource: &'static str) -> Result<()> {
        let stall = self.lag.stall(resource);
        try_join!(Box::pin(self.take(step)), drop_events_later(stall))?;
        Ok(())
    }

    /// Fails if the step costs the quorum, or a member that stays has had to join again.
    async fn take(&mut self, step: Step) -> Result<()> {
        let before = self.member_ids().await?;
        let (steps, observer) = ([(Duration::ZERO, step)], self.run.observer());
        tokio::select! {
            taken = Box::pin(self.run.take_all(&steps)) => taken?,
            Err(violation) = Box::pin(observer.watch()) => return Err(violation),
        }
        for (name, id) in self.member_ids().await? {
            ensure!(
                before.get(&name).is_none_or(|old| *old == id),
                "{name} was replaced"
            );
        }
        Ok(())
    }

    async fn member_ids(&self) -> Result<BTreeMap<String, String>> {
        let members = self.run.etcd.ns.members("t1").await?.into_iter();
        let ids: Option<_> = members
            .map(|member| Some((member.name_any(), member.status?.id?)))
            .collect();
        ids.context("a member has no ID")
    }

    /// Since the last check, the controllers must have deleted exactly these objects, which are sorted, and have taken the
    /// StatefulSet through exactly these sizes.
    fn check_writes(&self, deleted: &[&str], replicas: &[u64]) -> Result<()> {
        let mut writes = self.lag.take_writes();
        writes.deleted.retain(|object| is_part_of_member(object));
        writes.deleted.sort();
        ensure!(
            writes.deleted == deleted && writes.replicas == replicas,
            "{writes:?}, instead of {deleted:?} and {replicas:?}"
        );
        Ok(())
    }

    async fn finish(mut self) -> Result<()> {
        Box::pin(self.run.finish()).await?;
        let writes = self.run.writer.acknowledged();
        let clusters: BTreeSet<_> = writes.iter().map(|write| write.cluster_id).collect();
        ensure!(clusters.len() == 1, "the clusters {clusters:x?} have served");
        self.check_writes(&[], &[])
    }
}

fn is_part_of_member(object: &str) -> bool {
    let resources = ["etcdmembers", "persistentvolumeclaims", "pods", "statefulsets"];
    resources.iter().any(|resource| object.starts_with(resource)) && object != "pods/t1-preflight"
}

async fn drop_events_later(stall: Stall) -> Result<()> {
    stall.wait_for_event().await?;
    sleep(STALL).await;
    stall.drop_events().await
}

/// Keeps the Etcd that is being deleted in the caches, until well after another one has got its name.
async fn hide_successor(ns: &TestNamespace, lag: &Lag, old: &Etcd) -> Result<()> {
    let terminates = |set: &StatefulSet| set.metadata.deletion_timestamp.is_some();
    ns.wait_until("t1", "terminate", terminates).await?;
    let stall = lag.stall("etcds");
    let is_new = |etcd: &Etcd| etcd.uid() != old.uid();
    ns.wait_until("t1", "be created again", is_new).await?;
    drop_events_later(stall).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn controllers_scale_roll_out_and_run_a_task() -> Result<()> {
    run_lagging("lag-edits", |ns, lag| async move {
        let mut cluster = Box::pin(Cluster::start(ns, lag, 3)).await?;

        cluster
            .take_unseen(Step::Edit(Edit::Replicas(1)), "statefulsets")
            .await?;
        cluster.check_writes(&SCALED_IN, &[2, 1])?;

        cluster
            .take_unseen(Step::Edit(Edit::Replicas(3)), "etcdmembers")
            .await?;
        cluster.check_writes(&[], &[3])?;

        cluster
            .take_unseen(Step::Edit(Edit::Label(1)), "etcdmembers")
            .await?;
        cluster.check_writes(&["pods/t1-0", "pods/t1-1", "pods/t1-2"], &[])?;

        cluster
            .take_unseen(Step::RunTask(Task::FullSnapshot), "etcdopstasks")
            .await?;
        cluster.run.writer.check_availability().await?;
        cluster.finish().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn controllers_hibernate_and_create_an_etcd_again() -> Result<()> {
    run_lagging("lag-lifecycle", |ns, lag| async move {
        let mut cluster = Box::pin(Cluster::start(ns.clone(), lag.clone(), 3)).await?;

        // The client Service records how far a hibernation has come.
        cluster
            .take_unseen(Step::Hibernate(Waking::OnVolumes), "services")
            .await?;
        cluster.check_writes(&[], &[0, 3])?;

        let old = ns.api::<Etcd>().get("t1").await?;
        try_join!(
            Box::pin(hide_successor(&ns, &lag, &old)),
            Box::pin(cluster.take(Step::CreateAgain))
        )?;
        cluster.check_writes(&["etcdmembers", "statefulsets/t1"], &[])?;
        cluster.finish().await
    })
    .await
}

/// The cached StatefulSet still has one replica. A scale-in that begins from there takes the pods of two voters at once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn controllers_take_back_a_scale_out_that_their_cache_lacks() -> Result<()> {
    /// More than the minute for which a controller remembers its writes. A client gives up a silent watch after five.
    const LONG_STALL: Duration = Duration::from_secs(70);

    run_lagging("lag-stall", |ns, lag| async move {
        let mut cluster = Box::pin(Cluster::start(ns, lag.clone(), 1)).await?;
        let stall = lag.stall("statefulsets");
        cluster.run.etcd.edit(&[Edit::Replicas(3)]).await?;
        eventually(async || {
            let voters = cluster.run.writer.voters();
            ensure!(voters.len() == 3, "the voters are {voters:?}");
            Ok(())
        })
        .await?;

        cluster.run.etcd.edit(&[Edit::Replicas(1)]).await?;
        sleep(LONG_STALL).await;
        stall.drop_events().await?;
        cluster.run.writer.check_availability().await?;

        cluster.take(Step::Settle).await?;
        cluster.check_writes(&SCALED_IN, &[3, 2, 1])?;
        cluster.run.writer.check_availability().await?;
        cluster.finish().await
    })
    .await
}
