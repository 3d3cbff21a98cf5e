//! The Job that compacts the snapshots of an Etcd. Pure.

pub mod last_run;

use std::{sync::Arc, time::Duration};

use api::{
    labels::component,
    names,
    v1alpha1::{Etcd, EtcdMember, UnknownStoreProvider},
};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use operator::job::{JobStore, StewardJob, is_running};

pub use self::last_run::{LastRun, last_revision, result_annotations};

/// What a Job depends on.
#[derive(Debug, Clone, Copy)]
pub struct JobParameters<'a> {
    pub etcd: &'a Etcd,
    pub members: &'a [Arc<EtcdMember>],
    pub store: JobStore<'a>,
    /// The steward's image, for Etcds that name none.
    pub image: &'a str,
    /// The Job's `activeDeadlineSeconds`.
    pub active_deadline: Duration,
    /// 1 for the first try, one more for each that failed before.
    pub attempt: u32,
    /// Last revision of the snapshots that are compacted.
    pub last_revision: i64,
}

/// How far a Job is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobPhase {
    Deleting,
    Running,
    /// Finished, and the result isn't reported yet.
    Finished,
    /// Finished, and the result is reported.
    Reported(LastRun),
}

impl JobPhase {
    pub fn of(job: &Job) -> Self {
        if job.metadata.deletion_timestamp.is_some() {
            return Self::Deleting;
        }
        match LastRun::of(job) {
            Some(run) => Self::Reported(run),
            None if is_running(job) => Self::Running,
            None => Self::Finished,
        }
    }
}

/// Builds the Job. It has no `ttlSecondsAfterFinished`: its annotations are the only record of the last run,
/// and the next decision depends on them.
pub fn build(parameters: &JobParameters<'_>) -> Result<Job, UnknownStoreProvider> {
    let etcd = parameters.etcd;
    let mut job = StewardJob {
        deadline: Some(parameters.active_deadline),
        ..StewardJob::compaction(etcd, parameters.store, parameters.image)?
    }
    .fit_to_pinned_image(parameters.members, parameters.image)
    .build(
        &names::compaction_job(&etcd.name_any()),
        component::COMPACTION_JOB,
        etcd,
    );
    job.annotations_mut().extend(last_run::start_annotations(
        parameters.attempt,
        parameters.last_revision,
    ));
    Ok(job)
}

#[cfg(test)]
mod tests;
