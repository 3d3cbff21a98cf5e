//! Takes the steps of a schedule, and checks that the cluster heals and has all writes.

mod turns;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask, TaskState};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use e2e::{
    TestNamespace,
    edits::{Edit, TestEtcd},
    namespace::has,
    store::Store,
    tasks::snapshot,
};
use etcd_client::GetOptions;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use serde_json::json;
use testkit::eventually::eventually_within;
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    ETCD,
    checkers::{self, SAMPLE_INTERVAL},
    controllers::Controllers,
    history::History,
    mistake::Mistake,
    observer,
    schedule::{Fault, Step, Task, Waking},
    writer,
};

/// A cluster that doesn't get to a state in this time is stuck.
const HEAL_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a mistake stays in the spec after a fault, for Druid to react to both.
const REACTION_TIME: Duration = Duration::from_secs(10);

pub(crate) struct Run {
    ns: TestNamespace,
    etcd: TestEtcd,
    /// The store in the spec.
    store: Store,
    history: History,
    controllers: Controllers,
    controller_stops: Vec<JoinHandle<anyhow::Result<()>>>,
}

impl Run {
    pub(crate) async fn start(
        ns: TestNamespace,
        replicas: u8,
        controllers: Controllers,
    ) -> anyhow::Result<Self> {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        etcd.start(&[Edit::Replicas(replicas)]).await?;
        Ok(Self {
            ns,
            etcd,
            store: Store::S3,
            history: History::default(),
            controllers,
            controller_stops: Vec::new(),
        })
    }

    /// Returns the number of acknowledged writes, or the first violation.
    pub(crate) async fn execute(mut self, steps: &[(Duration, Step)]) -> anyhow::Result<usize> {
        let (ns, history, controllers) = (self.ns.clone(), self.history.clone(), self.controllers.clone());
        tokio::select! {
            taken = Box::pin(self.take_steps(steps)) => taken?,
            Err(violation) = Box::pin(observer::compare_status(&ns, &history, &controllers)) => return Err(violation),
            Err(violation) = Box::pin(observer::check_deletions(&ns, &history)) => return Err(violation),
            () = Box::pin(writer::write(&ns, &history)) => bail!("the writer has ended"),
        }
        self.check_cluster().await?;
        self.wait_for_backups().await?;
        eventually_within(HEAL_TIMEOUT, async || self.check_that_nothing_came_back().await).await?;
        eventually_within(HEAL_TIMEOUT, async || self.check_backups().await).await?;
        for stop in self.controller_stops {
            stop.await??;
        }
        Ok(history.records().acknowledged.len())
    }

    async fn take_steps(&mut self, steps: &[(Duration, Step)]) -> anyhow::Result<()> {
        self.wait_for_write().await?;
        for (number, &(pause, step)) in steps.iter().enumerate() {
            sleep(pause).await;
            println!("{:.0} {}: {step:?}", jiff::Timestamp::now(), self.ns.name);
            let taken = match step {
                Step::Edit(edit) => self.etcd.edit(&[edit]).await,
                Step::Mistake(mistake, fault) => Box::pin(self.make_mistake(mistake, fault)).await,
                Step::Task(task) => self.start_task(&format!("step-{number}"), task).await,
                Step::Fault(fault) => self.inject(fault).await,
                Step::Hibernate(waking) => Box::pin(self.hibernate(waking)).await,
                Step::CreateAgain => Box::pin(self.create_again()).await,
                Step::Turn(turn) => Box::pin(self.take_turn(&format!("step-{number}"), turn)).await,
            };
            taken.with_context(|| format!("{step:?}"))?;
        }
        eventually_within(HEAL_TIMEOUT, async || self.check_tasks_have_ended().await).await?;
        self.heal().await
    }

    async fn make_mistake(&mut self, mistake: Mistake, fault: Fault) -> anyhow::Result<()> {
        // A change that is under way may delay the first contact with the mistake.
        self.heal().await?;
        let mut manifest = self.etcd.manifest.clone();
        mistake.make(&mut manifest["spec"]);
        self.ns.apply::<Etcd>(&manifest).await?;
        let first = self.history.records().samples.len();
        while !checkers::names_cause(&self.history.records().samples[first..], mistake.cause())? {
            sleep(SAMPLE_INTERVAL).await;
        }
        self.wait_for_write()
            .await
            .context("the mistake has stopped the cluster")?;
        self.inject(fault).await?;
        sleep(REACTION_TIME).await;
        self.etcd.edit(&[]).await
    }

    async fn start_task(&self, name: &str, task: Task) -> anyhow::Result<()> {
        let config = match task {
            Task::FullSnapshot => snapshot("full"),
            Task::DeltaSnapshot => snapshot("delta"),
            Task::Maintenance => {
                json!({"onDemandMaintenance": {"etcdCompaction": true, "etcdDefragmentation": true}})
            }
            Task::SnapshotCompaction => json!({"onDemandSnapshotCompaction": {}}),
        };
        self.ns.start_task(name, &config).await
    }

    async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::KillEtcd(number) => {
                self.history.records().is_harmed = true;
                self.kill(number, "etcd").await
            }
            Fault::KillSteward(number) => self.kill(number, "etcd-steward").await,
            Fault::Evict(number) => self.evict(number).await,
            Fault::StopController(name, time) => {
                let stop = self.controllers.stop(self.ns.client.clone(), name, time).await;
                self.controller_stops.push(stop);
                Ok(())
            }
        }
    }

    /// Repeats until a container is hit: the chosen one may end by itself meanwhile.
    async fn kill(&self, number: usize, container: &str) -> anyhow::Result<()> {
        eventually_within(HEAL_TIMEOUT, async || {
            let pod = self.ready_pod(number).await?.name_any();
            self.ns.signal(&pod, container, "KILL").await
        })
        .await
    }

    /// Asks once. The disruption budget may refuse.
    async fn evict(&self, number: usize) -> anyhow::Result<()> {
        let pod = eventually_within(HEAL_TIMEOUT, async || self.ready_pod(number).await).await?;
        let uid = pod.uid().unwrap_or_default();
        self.history.records().evicted.insert(uid.clone(), Instant::now());
        if self.ns.evict(&pod.name_any()).await? {
            self.history.records().is_harmed = true;
        } else {
            self.history.records().evicted.remove(&uid);
        }
        Ok(())
    }

    async fn ready_pod(&self, number: usize) -> anyhow::Result<Pod> {
        let pods = self.ns.pods(ETCD).await?.into_iter();
        pods.filter(observer::is_ready)
            .cycle()
            .nth(number)
            .context("no pod is ready")
    }

    async fn hibernate(&mut self, waking: Waking) -> anyhow::Result<()> {
        // A cluster that doesn't serve hibernates without a final snapshot.
        if !matches!(waking, Waking::After(_)) {
            self.heal().await?;
        }
        let replicas = u8::try_from(self.etcd.replicas())?;
        if let Waking::After(time) = waking {
            self.begin_hibernation().await?;
            sleep(time).await;
        } else {
            self.switch_off().await?;
            self.check_backups().await?;
        }
        if let Waking::FromBackups = waking {
            self.delete_etcd().await?;
            self.delete_claims().await?;
        }
        self.etcd.edit(&[Edit::Replicas(replicas)]).await?;
        self.heal().await
    }

    async fn create_again(&mut self) -> anyhow::Result<()> {
        self.history.records().is_switched_off = true;
        self.delete_etcd().await?;
        self.etcd.edit(&[]).await?;
        self.heal().await
    }

    async fn delete_etcd(&self) -> anyhow::Result<()> {
        self.ns
            .api::<Etcd>()
            .delete(ETCD, &DeleteParams::default())
            .await?;
        self.ns.wait_until_deleted::<Etcd>(ETCD).await
    }

    async fn delete_claims(&self) -> anyhow::Result<()> {
        let claims = self.ns.api::<PersistentVolumeClaim>();
        for claim in claims.list(&ListParams::default()).await? {
            claims.delete(&claim.name_any(), &DeleteParams::default()).await?;
            self.ns
                .wait_until_deleted::<PersistentVolumeClaim>(&claim.name_any())
                .await?;
        }
        Ok(())
    }

    async fn begin_hibernation(&mut self) -> anyhow::Result<()> {
        self.history.records().is_switched_off = true;
        self.etcd.edit(&[Edit::Replicas(0)]).await?;
        Ok(())
    }

    /// Hibernates the Etcd, and waits until its pods are gone.
    async fn switch_off(&mut self) -> anyhow::Result<()> {
        self.begin_hibernation().await?;
        eventually_within(HEAL_TIMEOUT, async || {
            ensure!(
                self.ns.pods(ETCD).await?.is_empty(),
                "the cluster doesn't hibernate"
            );
            Ok(())
        })
        .await
    }

    /// Waits until the cluster is as the spec wants it, by its status and for clients. Nothing is done to help it.
    async fn heal(&self) -> anyhow::Result<()> {
        let first = self.history.records().samples.len();
        let healed = eventually_within(HEAL_TIMEOUT, async || {
            self.etcd.wait_until_settled().await?;
            let records = self.history.records();
            // The first sample may have begun before the last fault.
            let sample = records.samples[first..]
                .iter()
                .skip(1)
                .next_back()
                .context("no sample")?;
            let found = [sample.serving_members, records.voters.len()];
            ensure!(
                sample.is_served && found == [sample.wanted_members; 2],
                "the voters are {:?}: {sample:?}",
                records.voters
            );
            Ok(())
        });
        Box::pin(healed).await.context("the cluster doesn't heal")?;
        self.wait_for_write().await?;
        let mut records = self.history.records();
        (records.is_switched_off, records.is_harmed) = (false, false);
        Ok(())
    }

    async fn wait_for_backups(&self) -> anyhow::Result<()> {
        let is_ready = |etcd: &Etcd| has(etcd, "BackupReady");
        self.ns
            .wait_long_until(ETCD, "have its backups ready", HEAL_TIMEOUT, is_ready)
            .await
            .map(drop)
    }

    async fn wait_for_write(&self) -> anyhow::Result<()> {
        let before = self.history.records().acknowledged.len();
        eventually_within(HEAL_TIMEOUT, async || {
            ensure!(
                self.history.records().acknowledged.len() > before,
                "no write is acknowledged"
            );
            Ok(())
        })
        .await
    }

    async fn check_tasks_have_ended(&self) -> anyhow::Result<()> {
        for task in self.ns.api::<EtcdOpsTask>().list(&ListParams::default()).await? {
            let state = task.status.as_ref().and_then(|status| status.state.as_ref());
            ensure!(
                state.is_some_and(TaskState::is_terminal),
                "task {} doesn't end",
                task.name_any()
            );
        }
        Ok(())
    }

    async fn check_cluster(&self) -> anyhow::Result<()> {
        let all = GetOptions::new().with_prefix().with_keys_only();
        let found = self
            .ns
            .etcd_client()
            .await?
            .get(writer::PREFIX, Some(all))
            .await?;
        let keys = found
            .kvs()
            .iter()
            .map(|found| String::from_utf8_lossy(found.key()).into_owned());
        checkers::check_writes(
            &self.history.records().acknowledged,
            &keys.collect(),
            "the cluster",
        )
    }

    async fn check_backups(&self) -> anyhow::Result<()> {
        let mut keys = BTreeSet::new();
        for record in self.ns.restored_keys(self.store, None).await?.values() {
            let key = BASE64_STANDARD.decode(record["key"].as_str().context("a key")?)?;
            keys.insert(String::from_utf8(key)?);
        }
        checkers::check_writes(&self.history.records().acknowledged, &keys, "the backups")
    }
}
