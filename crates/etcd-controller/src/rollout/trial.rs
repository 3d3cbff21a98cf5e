//! Makes an update of Druid prove itself on each cluster, and halts it where the proof fails. See
//! docs/design/0020-pod-rollouts.md#halting-a-broken-update.
//!
//! A *trial* lasts from the first stop of a member until the probation is over and, if the backups worked before, the new
//! stewards have stored a snapshot and read it back. [`rollback`](super::rollback) undoes an update that fails.
//!
//! # Invariants
//!
//! - The trial is recorded before the first member is stopped, so the cluster has its slot again after a restart.
//! - The update is only blamed if the earlier setup passes the same proof right after the rollback. A cluster that its
//!   owner has broken fails with both.
//!
//! # Example
//!
//! The members serve with new stewards from 12:00, but these store no snapshot. At 12:02 the update is rolled back. The
//! old stewards serve from 12:03, and store one. At 12:05 the update is halted. If the bucket had been deleted, they would
//! have failed too, and the slot would have gone to the next cluster.

use api::{
    Namespaced as _,
    conditions::BACKUP_READY,
    names::UPDATE_HALT,
    v1alpha1::{Condition, Etcd},
};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;
use operator::RequestError;
use process_basics::{clock, error_chain};
use reason_codes::Reason;
use steward_client::backup_owner::SnapshotProgress;
use tracing::warn;

use super::setup::{Event, LastServed, State, Trial};
use crate::{
    model::progress::STOP_TIMEOUT,
    objects::{context::StepContext, read::caches::Caches, update_halt::update_id},
    stewards::snapshot::{Purpose, require_snapshot},
};

/// How the backups do with the setup that all members serve with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Proof {
    Passed,
    Pending,
    Failed(String),
}

/// The cached record of the setup that has served before the applied one.
pub(super) fn record(caches: &Caches, etcd: &Etcd) -> Option<LastServed> {
    LastServed::of(&caches.applied_config(etcd)?)
}

/// The trial to record, if the next stop is the first one for an update of Druid.
pub(super) fn due(ctx: StepContext<'_>, etcd: &Etcd, set: &StatefulSet) -> Option<Trial> {
    let record = record(ctx.caches, etcd)?;
    (record.state == State::OnProbation && record.awaits_update(set)).then(|| Trial {
        update: update_id(&ctx.config.images),
        needs_snapshot: are_backups_ready(etcd),
        is_conclusive: etcd.spec.steward_image().is_none(),
    })
}

/// Requests the snapshot if the trial still needs one. All members must serve
/// with the applied setup. Failures only count from `probation_end` on.
pub(super) async fn prove_backups(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    record: &LastServed,
    (since, probation_end): (Timestamp, Timestamp),
) -> Proof {
    let purpose = Purpose::Update(record.changed_at);
    if !record.state.trial().is_some_and(|trial| trial.needs_snapshot) {
        return Proof::Passed;
    }
    let backed_up = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_backup_time.as_ref());
    let progress = match require_snapshot(ctx, etcd, purpose).await {
        Ok(progress) => progress,
        Err(error) if error.given_reason().is_some() => Some(SnapshotProgress::Failed(error_chain(&error))),
        // A network policy may keep this controller from the stewards. Their own report has to do then.
        Err(_) if backed_up.is_some_and(|time| time.0 > since) && are_backups_ready(etcd) => None,
        Err(_) => Some(SnapshotProgress::Running),
    };
    judge(progress, are_backups_ready(etcd), clock::now() >= probation_end)
}

fn judge(progress: Option<SnapshotProgress>, are_ready: bool, is_time_up: bool) -> Proof {
    let cause = match progress {
        None | Some(SnapshotProgress::Stored(_)) => return Proof::Passed,
        _ if !is_time_up => return Proof::Pending,
        // A large database takes its time. `BackupReady` has its own limit.
        Some(SnapshotProgress::Running) if are_ready => return Proof::Pending,
        Some(SnapshotProgress::Running) => "the backups are failing".to_owned(),
        Some(SnapshotProgress::Failed(cause)) => cause,
    };
    Proof::Failed(format!("the updated stewards haven't stored a snapshot: {cause}"))
}

/// Observes how the earlier setup does after an update was rolled back. All members have served with it since `since`.
pub(super) async fn compare(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    record: &LastServed,
    trial: &Trial,
    (since, probation_end): (Timestamp, Timestamp),
) -> Event {
    let proof = prove_backups(ctx, etcd, record, (since, probation_end)).await;
    let is_probation_over = clock::now() >= probation_end;
    if proof == Proof::Pending || !is_probation_over {
        let has_stored_snapshot = proof == Proof::Passed;
        return Event::Serves {
            has_stored_snapshot,
            is_probation_over,
        };
    }
    // Members that come back much later were repaired by something else than the rollback.
    let replacements = STOP_TIMEOUT * etcd.spec.replicas.unsigned_abs();
    let has_helped = proof == Proof::Passed && since <= record.changed_at + replacements;
    let blames_update = has_helped
        && trial.update == update_id(&ctx.config.images)
        && (trial.is_conclusive || ctx.caches.update_halt.is_confirmed_by(etcd.namespace_any()).await);
    Event::ComparisonEnds { blames_update }
}

/// Halts the update for all clusters, because of this `failure` of the Etcd.
pub(super) async fn halt(ctx: StepContext<'_>, etcd: &Etcd, failure: &str) -> Result<(), RequestError> {
    let cause = format!(
        "the update failed on Etcd {}/{}, because {failure}",
        etcd.namespace_any(),
        etcd.name_any()
    );
    warn!(cause, "halting the update of Druid");
    let note = format!(
        "the update of Druid is halted: {cause}. Install a version of Druid with other images, or run \
         `kubectl -n {} delete configmap {UPDATE_HALT}` to resume the update",
        ctx.operator.namespace
    );
    let update = update_id(&ctx.config.images);
    ctx.caches.update_halt.write(ctx.operator, &update, cause).await?;
    ctx.operator
        .events
        .warning(etcd, "Update", Reason::UpdateHalted, &note)
        .await;
    Ok(())
}

fn are_backups_ready(etcd: &Etcd) -> bool {
    etcd.condition(BACKUP_READY).is_some_and(Condition::is_true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_fails_the_proof_only_when_the_probation_is_over() {
        let (failed, running) = (
            SnapshotProgress::Failed("denied".to_owned()),
            SnapshotProgress::Running,
        );
        let stored = SnapshotProgress::Stored("Full".to_owned());
        assert_eq!(judge(Some(stored), false, false), Proof::Passed);
        for progress in [&failed, &running] {
            assert_eq!(judge(Some(progress.clone()), false, false), Proof::Pending);
            assert!(matches!(
                judge(Some(progress.clone()), false, true),
                Proof::Failed(_)
            ));
        }
        assert!(matches!(judge(Some(failed), true, true), Proof::Failed(_)));
        assert_eq!(judge(Some(running), true, true), Proof::Pending);
    }
}
