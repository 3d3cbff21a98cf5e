//! Decides when a Job deletes the old backups of a hibernated Etcd, which has no backup owner to do it. Pure.
//!
//! The Job's time to live is the timer: when Kubernetes has removed a finished Job, the next one is due.
//!
//! Invariant: no Job runs while the store or the keys of the spec don't match the newest chain. The backups in another
//! store may be somebody else's, and with other keys, the older backups may be the only ones that can be read.

use std::time::Duration;

use api::{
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

/// When the first Job is due: one interval after the hibernation, so that a short hibernation needs none. `None` if the
/// Etcd gets no Job.
pub fn due_at(etcd: &Etcd, config: &Config) -> Option<Timestamp> {
    if !opens_newest_chain(etcd) {
        return None;
    }
    hibernates_since(etcd)?.checked_add(interval(etcd, config)?).ok()
}

/// Whether the store and the keys of the spec match the newest chain. Also true if no chain is recorded.
pub fn opens_newest_chain(etcd: &Etcd) -> bool {
    let compared = etcd.backup_access().zip(etcd.newest_chain());
    compared.is_none_or(|(access, chain)| access.opens(chain).is_ok())
}

pub fn build(job: StewardJob, etcd: &Etcd, config: &Config) -> Job {
    let name = names::retention_job(&etcd.name_any());
    let mut job = job.build(&name, component::RETENTION_JOB, etcd);
    let seconds = interval(etcd, config).and_then(|interval| interval.as_secs().try_into().ok());
    job.spec.get_or_insert_default().ttl_seconds_after_finished = seconds;
    job
}
