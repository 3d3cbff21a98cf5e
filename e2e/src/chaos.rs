//! The steps and checks of the chaos tests in the dev cluster. The shaker, the drills of edits and the soak each bring a
//! schedule of [`Step`]s, which a [`Run`] takes under a writer.

mod checkers;
mod controllers;
mod faults;
mod history;
mod lifecycle;
mod mistake;
mod observer;
mod outcome;
mod step;
mod turns;

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use api::v1alpha1::{Etcd, EtcdOpsTask};
use serde_json::json;
use testkit::writer::{Writer, WriterOptions};
use tokio::{task::JoinHandle, time::sleep};

use self::{checkers::SAMPLE_INTERVAL, history::History};
pub use self::{
    controllers::Controllers,
    mistake::Mistake,
    observer::Observer,
    step::{Fault, Step, Task, Turn, Waking},
};
use crate::{
    TestNamespace,
    edits::{Edit, TestEtcd},
    namespace::{self, is_processing},
    store::Store,
    store_gate::Gate,
    tasks,
    writer::Endpoint,
};

/// The name of the Etcd in the namespace of each run.
const ETCD: &str = "t1";
/// A cluster that doesn't get to a state in this time is stuck.
const HEAL_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a mistake stays in the spec after a fault, for Druid to react to both.
const REACTION_TIME: Duration = Duration::from_secs(10);

pub struct Run {
    pub etcd: TestEtcd,
    pub writer: Arc<Writer>,
    ns: TestNamespace,
    /// The store in the spec.
    store: Store,
    gate: Option<Gate>,
    history: History,
    controllers: Controllers,
    controller_stops: Vec<JoinHandle<anyhow::Result<()>>>,
    steps_taken: usize,
}

impl Run {
    /// Starts to write to an Etcd that serves, and has its backups in [`Store::S3`].
    pub async fn start(etcd: TestEtcd, options: WriterOptions) -> anyhow::Result<Self> {
        let ns = etcd.ns.clone();
        let endpoint = if etcd.manifest["spec"]["etcd"]["clientUrlTls"].is_null() {
            Endpoint::Service(ETCD)
        } else {
            Endpoint::TlsService(ETCD)
        };
        Ok(Self {
            etcd,
            writer: Arc::new(ns.start_writer_with(endpoint, options).await?),
            ns,
            store: Store::S3,
            gate: None,
            history: History::default(),
            controllers: Controllers::default(),
            controller_stops: Vec::new(),
            steps_taken: 0,
        })
    }

    /// For runs side by side, which have to know when another one has stopped a controller.
    pub fn with_controllers(mut self, controllers: Controllers) -> Self {
        self.controllers = controllers;
        self
    }

    /// For an Etcd that reaches its store through this gate.
    pub fn with_gate(mut self, gate: Gate) -> Self {
        self.gate = Some(gate);
        self
    }

    pub fn observer(&self) -> Observer {
        Observer {
            ns: self.ns.clone(),
            history: self.history.clone(),
            controllers: self.controllers.clone(),
            writer: Arc::clone(&self.writer),
        }
    }

    /// Takes each step after its pause. Then all tasks have to end, and the cluster has to heal.
    pub async fn take_all(&mut self, steps: &[(Duration, Step)]) -> anyhow::Result<()> {
        for &(pause, step) in steps {
            sleep(pause).await;
            eprintln!("{:.0} {}: {step:?}", jiff::Timestamp::now(), self.ns.name);
            Box::pin(self.take(step))
                .await
                .with_context(|| format!("{step:?}"))?;
        }
        self.wait_for_tasks().await?;
        self.heal().await
    }

    pub async fn take(&mut self, step: Step) -> anyhow::Result<()> {
        let name = format!("step-{}", self.steps_taken);
        self.steps_taken += 1;
        match step {
            Step::Edit(edit) => self.etcd.edit(&[edit]).await,
            Step::Edits(edits) => self.etcd.edit(edits).await,
            Step::Settle => Box::pin(self.etcd.wait_until_settled()).await,
            Step::RevertPeerTls => Box::pin(self.revert_peer_tls()).await,
            Step::ReplaceCertificates => self.etcd.replace_certificates().await,
            Step::Operation(operation) => self.ns.request_operation(ETCD, operation).await,
            Step::RefusedDowngrade => Box::pin(self.try_downgrade()).await,
            Step::ForceMissingImage(edits) => Box::pin(self.force_missing_image(edits)).await,
            Step::Mistake(mistake, fault) => Box::pin(self.make_mistake(mistake, fault)).await,
            Step::StartTask(task) => self.ns.start_task(&name, &task.config()).await,
            Step::RunTask(task) => Box::pin(self.run_task(&name, task)).await,
            Step::Fault(fault) => Box::pin(self.inject(fault)).await,
            Step::Hibernate(waking) => Box::pin(self.hibernate(waking)).await,
            Step::CreateAgain => Box::pin(self.create_again()).await,
            Step::OtherEtcd => Box::pin(namespace::run("other", start_other_etcd)).await,
            Step::Turn(turn) => Box::pin(self.take_turn(&name, turn)).await,
        }
    }

    async fn revert_peer_tls(&mut self) -> anyhow::Result<()> {
        self.etcd.edit(&[Edit::PeerTls(true)]).await?;
        let is_switching = |etcd: &Etcd| is_processing(etcd, "TLS");
        self.ns.wait_until(ETCD, "begin to switch", is_switching).await?;
        self.etcd.edit(&[Edit::PeerTls(false)]).await
    }

    async fn try_downgrade(&mut self) -> anyhow::Result<()> {
        self.etcd.edit(&[Edit::Image("3.5")]).await?;
        self.ns
            .wait_for_error(ETCD, "one minor version at a time")
            .await?;
        self.etcd.edit(&[Edit::Image("3.7")]).await
    }

    async fn force_missing_image(&mut self, correction: &[Edit]) -> anyhow::Result<()> {
        self.etcd.edit(&[Edit::Image("missing")]).await?;
        self.ns.force_missing_image(ETCD).await?;
        self.etcd.edit(correction).await
    }

    async fn make_mistake(&mut self, mistake: Mistake, fault: Fault) -> anyhow::Result<()> {
        // A change that is under way may delay the first contact with the mistake.
        self.heal().await?;
        let mut manifest = self.etcd.manifest.clone();
        mistake.make(&mut manifest["spec"]);
        self.ns.apply::<Etcd>(&manifest).await?;
        let mut samples = Vec::new();
        while !checkers::names_cause(&samples, mistake.cause())? {
            let pause = sleep(SAMPLE_INTERVAL);
            samples.extend(self.observer().sample().await?);
            pause.await;
        }
        self.writer
            .wait_for_writes(1)
            .await
            .context("the mistake has stopped the cluster")?;
        // The preflight pod keeps a bad template away from the members. It is skipped, so that the fault also meets a
        // rollout that has stalled with a member down.
        if matches!(mistake, Mistake::CpuRequest) && self.writer.voters().len() >= 3 {
            self.ns.skip_preflight(ETCD).await?;
            sleep(REACTION_TIME).await;
        }
        self.inject(fault).await?;
        sleep(REACTION_TIME).await;
        self.etcd.edit(&[]).await
    }

    async fn run_task(&self, name: &str, task: Task) -> anyhow::Result<()> {
        let mut manifest = tasks::task(name, &task.config());
        manifest["spec"]["ttlSecondsAfterFinished"] = json!(60);
        self.ns.apply::<EtcdOpsTask>(&manifest).await?;
        self.ns.task_result(name).await.map(drop)
    }
}

async fn start_other_etcd(ns: TestNamespace) -> anyhow::Result<()> {
    let manifest = namespace::etcd(ETCD, 1, &ns.backup(Store::S3).await?);
    ns.start_etcd(&manifest).await.map(drop)
}
