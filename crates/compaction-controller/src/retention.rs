//! Retention while an Etcd hibernates, and no backup owner does it. A Job deletes old backups. When Kubernetes has removed
//! it after its time to live, the next one is due. Pure.

use std::{sync::Arc, time::Duration};

use api::{
    labels::component,
    names,
    v1alpha1::{Etcd, EtcdMember, LastOperationState, UnknownStoreProvider},
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use operator::job::{JobStore, StewardJob};

use crate::config::Config;

/// The time between two Jobs. `None` if the spec wants nothing deleted, or doesn't say clearly what.
fn interval(etcd: &Etcd, config: &Config) -> Option<Duration> {
    etcd.spec.backup.delta_snapshot_retention().ok()?;
    let period = etcd.spec.backup.garbage_collection_period().ok()?;
    (period >= Duration::from_secs(1)).then(|| period.max(config.retention_interval.into()))
}

/// Since when all pods are gone because the spec wants none.
pub fn hibernates_since(etcd: &Etcd) -> Option<Timestamp> {
    let status = etcd.status.as_ref()?;
    let last = status.last_operation.as_ref()?;
    let hibernates = etcd.spec.replicas == 0
        && status.replicas == Some(0)
        && status.cluster_id.is_some()
        && status.observed_generation == etcd.metadata.generation
        && last.state == LastOperationState::Succeeded;
    hibernates.then_some(last.last_update_time.as_ref()?.0)
}

/// From when on the Etcd is to have a Job. Those that hibernate for a night never get one.
pub fn due_at(etcd: &Etcd, config: &Config) -> Option<Timestamp> {
    hibernates_since(etcd)?.checked_add(interval(etcd, config)?).ok()
}

pub fn build(
    etcd: &Etcd,
    members: &[Arc<EtcdMember>],
    store: JobStore<'_>,
    config: &Config,
) -> Result<Job, UnknownStoreProvider> {
    let backup = &etcd.spec.backup;
    let mut job = StewardJob::of_etcd("prune", etcd, store, &config.images.steward)?;
    let deltas = backup.delta_snapshot_retention().unwrap_or_default();
    job.args.extend([
        format!(
            "--garbage-collection-policy={}",
            backup.garbage_collection_policy()
        ),
        format!("--max-backups={}", backup.max_backups().max(1)),
        format!("--delta-snapshot-retention-period={}s", deltas.as_secs()),
    ]);
    job.deadline = Some(config.active_deadline.into());
    let mut job = job.fit_to_pinned_image(members, &config.images.steward).build(
        &names::retention_job(&etcd.name_any()),
        component::RETENTION_JOB,
        etcd,
    );
    let seconds = interval(etcd, config).and_then(|interval| interval.as_secs().try_into().ok());
    job.spec.get_or_insert_default().ttl_seconds_after_finished = seconds;
    Ok(job)
}
