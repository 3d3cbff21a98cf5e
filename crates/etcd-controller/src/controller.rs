//! The driver. Each Etcd takes the same steps, whether its spec is valid, has failed or is suspended, and whichever
//! operator runs its cluster.

use std::{sync::Arc, time::Duration};

use api::v1alpha1::Etcd;
use async_trait::async_trait;
use kube::{Resource, runtime::controller::Action};
use operator::{Context, reconcile::Reconciler};
use steward_client::StewardCalls;

use crate::{
    certificates::{certificates, metrics::CertificateMetrics},
    config::Config,
    deletion::finalize,
    execute::Executor,
    model::{error::ReconcileError, operation::requested_operation, ownership::has_finalizer},
    objects::{context::StepContext, read::caches::Caches},
    observe::observe,
    plan::plan,
    report::report,
    retained::retain,
    side_controllers::{backup_secrets, users},
    target::target,
};

/// The time after which the cache has an Etcd that was changed during a reconcile. Not each change wakes the controller.
const CACHE_DELAY: Duration = Duration::from_millis(200);

/// The reconciler of Etcds.
pub(crate) struct EtcdController {
    pub(crate) context: Context,
    pub(crate) config: Config,
    pub(crate) caches: Caches,
    pub(crate) stewards: Arc<dyn StewardCalls>,
    pub(crate) metrics: CertificateMetrics,
    pub(crate) executor: Executor,
    /// Wakes the controller of EtcdUsers, which has no watches of its own for Etcds and members.
    pub(crate) users: users::Trigger,
    pub(crate) backup_secrets: backup_secrets::Trigger,
}

impl EtcdController {
    /// The StatefulSet and the ConfigMap record how far a change has come. A plan that is made from an earlier version of them
    /// would take the last step back.
    fn lacks_own_write(&self, etcd: &Etcd) -> bool {
        let applier = &self.context.applier;
        self.caches
            .stateful_set(etcd)
            .is_some_and(|set| applier.has_replaced(&*set))
            || self
                .caches
                .applied_config(etcd)
                .is_some_and(|config| applier.has_replaced(&config))
    }
}

#[async_trait]
impl Reconciler for EtcdController {
    type Error = ReconcileError;
    type Object = Etcd;

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, ReconcileError> {
        let ctx = StepContext {
            operator: &self.context,
            config: &self.config,
            caches: &self.caches,
            stewards: &*self.stewards,
            attempts: &self.executor.attempts,
        };
        self.users.check(&etcd);
        if etcd.metadata.deletion_timestamp.is_some() {
            if !has_finalizer(&etcd) {
                return Ok(Action::await_change());
            }
            self.forget(&*etcd);
            return finalize(ctx, &etcd).await;
        }
        self.backup_secrets.check(&etcd);
        if self.lacks_own_write(&etcd) {
            return Ok(Action::requeue(CACHE_DELAY));
        }
        let Some(etcd) = retain(ctx, etcd).await? else {
            return Ok(Action::requeue(CACHE_DELAY));
        };
        let members = self.caches.formed_members(&etcd);
        let has_news = self.caches.secret_reports.has_news(&etcd, &members);
        // Whoever asks for a reconcile may just have changed a Secret.
        if has_news || requested_operation(&etcd).is_some() || self.config.secret_check_interval.is_some() {
            self.caches.recent_secrets.forget(&*etcd);
            self.executor.druid_ca.forget(&*etcd);
        }

        let seen = observe(ctx, &self.executor.raft_snapshots, &etcd).await?;
        let (tls, faults) = certificates(ctx, &seen).await;
        let target = target(ctx, &seen, &tls, faults).await;
        let plan = plan(&seen, &tls, target);
        let done = self.executor.execute(ctx, &seen, &tls, plan).await?;
        report(ctx, &self.metrics, &seen, &tls, done).await
    }

    fn forget(&self, etcd: &impl Resource) {
        self.caches.recent_secrets.forget(etcd);
        self.caches.secret_reports.forget(etcd);
        self.backup_secrets.forget(etcd);
        self.metrics.forget(etcd);
        self.executor.forget(etcd);
    }
}
