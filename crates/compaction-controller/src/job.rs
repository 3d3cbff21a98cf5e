//! The Job that compacts the snapshots of an Etcd. Pure.

pub mod last_run;

use api::{labels::component, names, v1alpha1::Etcd};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use operator::job::StewardJob;

pub use self::last_run::{LastRun, last_revision, result_annotations};

/// Builds the Job. It has no `ttlSecondsAfterFinished`: its annotations are the only record of the last run,
/// and the next decision depends on them.
pub fn build(job: StewardJob, etcd: &Etcd, attempt: u32, last_revision: i64) -> Job {
    let name = names::compaction_job(&etcd.name_any());
    let mut job = job.build(&name, component::COMPACTION_JOB, etcd);
    job.annotations_mut()
        .extend(last_run::start_annotations(attempt, last_revision));
    job
}

#[cfg(test)]
mod tests;
