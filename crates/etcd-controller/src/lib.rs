//! The etcd-controller creates the objects of each Etcd, and keeps them as its spec wants them.
//!
//! `controller` has the steps in their order: `dereference` reads what an Etcd refers to, `validate` checks
//! it, `build` builds the objects, `apply` and `druid_ca` apply them, `report` builds the status. `scaling`
//! changes the number of members, `version_change` the minor version of etcd, `rollout` replaces pods whose template is
//! outdated, and `lost_volumes` gives members new volumes.

pub mod apply;
pub mod build;
pub mod children;
pub mod cluster;
pub mod controller;
pub mod etcd_version;
pub mod extra_options;
pub mod observe;
pub mod operation;
pub mod ownership;
pub mod pki;
pub mod plan;
pub mod progress;
pub mod report;
pub mod tls;
pub mod validate;

mod deletion;
mod pending_update;
mod rollout;

use std::sync::Arc;

use api::{labels, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::LocalObjectReference;
use kube::{
    Api, ResourceExt,
    runtime::{Controller, reflector::ObjectRef},
};
use operator::{
    Context, cache,
    reconcile::{self, Guarded},
};
use serde::{Deserialize, Serialize};
use steward_client::{StewardCalls, StewardClient};

pub use crate::observe::dereference;
use crate::{
    controller::EtcdController,
    observe::{caches::Caches, recent_secrets::RecentSecrets},
    plan::{snapshot::attempts::SnapshotAttempts, version::raft_snapshots::RaftSnapshotProgress},
    rollout::limit::RolloutLimit,
    tls::{
        druid_ca::{DruidCa, replacement::CaReplacement},
        metrics::CertificateMetrics,
    },
};

/// Configuration of this controller.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Images of Etcds that don't name their own.
    pub images: Images,
    /// Reconciles every change of a spec at once. If off, the annotation `druid.gardener.cloud/operation:
    /// reconcile` requests it.
    pub auto_reconcile: bool,
    /// How many clusters may have their pods replaced at the same time. Broken pods don't count.
    pub max_concurrent_rollouts: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            images: Images::default(),
            auto_reconcile: true,
            max_concurrent_rollouts: 10,
        }
    }
}

/// Images of the members' pods.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Images {
    /// Any image with `etcd` in its PATH.
    pub etcd: String,
    pub steward: String,
    /// Secrets in the namespace of each Etcd with which the kubelet pulls them.
    pub pull_secrets: Vec<LocalObjectReference>,
}

impl Default for Images {
    fn default() -> Self {
        Self {
            etcd: "registry.k8s.io/etcd:3.6.6-0".to_owned(),
            steward: operator::pod::default_steward_image(),
            pull_secrets: Vec::new(),
        }
    }
}

/// Runs the controller until the process stops.
pub async fn run(context: Context, config: Config) -> anyhow::Result<()> {
    let certificate = names::controller_client_secret("etcd-controller");
    let stewards = StewardClient::new(context.watch_client.clone(), &context.namespace, &certificate);
    run_with(context, config, Arc::new(stewards)).await
}

/// The same with another way to the stewards, for tests without pods.
pub async fn run_with(
    context: Context,
    config: Config,
    stewards: Arc<dyn StewardCalls>,
) -> anyhow::Result<()> {
    let druid_ca = DruidCa::load_or_create(context.client.clone(), &context.namespace).await?;
    let (controller, caches) = watches(&context);
    let controller = controller.reconcile_all_on(druid_ca.changes());
    let rotation = CaReplacement {
        druid_ca: druid_ca.clone(),
        caches: caches.clone(),
        context: context.clone(),
    };
    let rotation = tokio::spawn(rotation.run());
    let reconciler = EtcdController {
        metrics: CertificateMetrics::new(&context.metrics.registry),
        context: context.clone(),
        rollout_limit: RolloutLimit::new(config.max_concurrent_rollouts),
        config,
        caches,
        druid_ca,
        stewards,
        snapshot_attempts: SnapshotAttempts::default(),
        raft_snapshots: RaftSnapshotProgress::default(),
    };
    reconcile::run("etcd", controller, reconciler, &context).await;
    rotation.abort();
    Ok(())
}

/// Starts a watch for each kind of child. It fills the cache, and triggers a reconcile of the Etcd when a
/// child changes.
fn watches(context: &Context) -> (Controller<Guarded<Etcd>>, Caches) {
    let client = &context.watch_client;
    let readiness = &context.readiness;
    let (etcds, changed) = cache::watch_changes(
        Api::all(client.clone()),
        cache::everything(),
        readiness,
        report::watched_part_of_etcd,
    );
    let mut controller = Controller::for_stream(changed, etcds);
    macro_rules! owned {
        ($watched_part:expr) => {{
            let (store, changed) = cache::watch_children(Api::all(client.clone()), readiness, $watched_part);
            controller = controller.owns_stream(changed);
            store
        }};
    }
    let caches = Caches {
        service_accounts: owned!(ResourceExt::resource_version),
        roles: owned!(ResourceExt::resource_version),
        role_bindings: owned!(ResourceExt::resource_version),
        config_maps: owned!(ResourceExt::resource_version),
        services: owned!(ResourceExt::resource_version),
        disruption_budgets: owned!(ResourceExt::resource_version),
        stateful_sets: owned!(ResourceExt::resource_version),
        // Members renew their Leases every few seconds. Only what they record there matters, and deletions.
        leases: owned!(report::watched_part_of_lease),
        members: {
            let (store, changed) = cache::watch_children(
                Api::all(client.clone()),
                readiness,
                report::watched_part_of_member,
            );
            // By label, as `Caches::members_of` finds them: one without an owner may hold up a reconcile.
            controller = controller.watches_stream(changed, |member| {
                let etcd = member.labels().get(labels::OWNED_BY)?;
                Some(ObjectRef::new(etcd).within(&member.namespace().unwrap_or_default()))
            });
            store
        },
        recent_secrets: RecentSecrets::default(),
    };
    (controller, caches)
}

#[cfg(test)]
mod tests;
