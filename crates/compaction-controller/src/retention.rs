//! Retention while an Etcd hibernates, and no backup owner does it. A Job deletes old backups. When Kubernetes has removed
//! it after its time to live, the next one is due. Pure.

use std::time::Duration;

use api::{
    backup_access::BackupAccess,
    labels::component,
    names,
    retention::Retention,
    v1alpha1::{Etcd, LastOperationState},
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use operator::job::StewardJob;

use crate::config::Config;

/// The time between two Jobs. `None` if the spec wants nothing deleted, or doesn't say clearly what.
fn interval(etcd: &Etcd, config: &Config) -> Option<Duration> {
    let period = Retention::of(&etcd.spec.backup).ok()?.period?;
    Some(period.max(config.retention_interval.into()))
}

/// When the hibernation was complete. `None` unless the Etcd hibernates.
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

/// When the first Job is due. Etcds that hibernate for a night never get one. Nor do those whose store or keys have
/// changed: the older backups may be somebody else's, or the only ones that open.
pub fn due_at(etcd: &Etcd, config: &Config) -> Option<Timestamp> {
    if !opens_newest_chain(etcd) {
        return None;
    }
    hibernates_since(etcd)?.checked_add(interval(etcd, config)?).ok()
}

pub fn opens_newest_chain(etcd: &Etcd) -> bool {
    let compared = BackupAccess::of(etcd).zip(etcd.newest_chain());
    compared.is_none_or(|(access, chain)| access.opens(chain).is_ok())
}

pub fn build(job: StewardJob, etcd: &Etcd, config: &Config) -> Job {
    let name = names::retention_job(&etcd.name_any());
    let mut job = job.build(&name, component::RETENTION_JOB, etcd);
    let seconds = interval(etcd, config).and_then(|interval| interval.as_secs().try_into().ok());
    job.spec.get_or_insert_default().ttl_seconds_after_finished = seconds;
    job
}
