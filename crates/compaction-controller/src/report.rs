//! Writes the condition `LastSnapshotCompactionSucceeded`, records results on Jobs and publishes Events.

use api::{
    Namespaced,
    conditions::COMPACTION_SUCCEEDED,
    names,
    v1alpha1::{Condition, ConditionStatus, Etcd},
};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{
    Context, RequestError,
    apply::ApplyError,
    job::{Blocked, JobResult},
    request_error,
};
use reason_codes::Reason;
use serde_json::json;
use tracing::info;

use crate::{backlog::Backlog, job::result_annotations};

/// The action of all Events.
const ACTION: &str = "Compaction";

pub async fn job_created(context: &Context, etcd: &Etcd, attempt: u32, backlog: Backlog) {
    info!(attempt, events = backlog.events, "compaction has started");
    let note = format!(
        "the delta snapshots have reached a compaction threshold (revisions since the last full snapshot: {}): Job \
         {} is compacting them into a full snapshot",
        backlog.events,
        names::compaction_job(&etcd.name_any())
    );
    context
        .events
        .normal(etcd, ACTION, Reason::CompactionStarted, note)
        .await;
}

pub async fn job_result(context: &Context, etcd: &Etcd, result: &JobResult) -> Result<(), ApplyError> {
    let status = if result.succeeded {
        ConditionStatus::True
    } else {
        ConditionStatus::False
    };
    write_condition(context, etcd, status, result.reason, &message(result)).await
}

pub async fn job_blocked(context: &Context, etcd: &Etcd, blocked: &Blocked) -> Result<(), ApplyError> {
    write_condition(
        context,
        etcd,
        ConditionStatus::False,
        blocked.reason,
        &blocked.message,
    )
    .await?;
    if etcd
        .condition(COMPACTION_SUCCEEDED)
        .is_none_or(|old| old.reason != blocked.reason)
    {
        context
            .events
            .warning(etcd, ACTION, Reason::CompactionFailed, &blocked.message)
            .await;
    }
    Ok(())
}

pub async fn retention_failed(context: &Context, etcd: &Etcd, cause: &str) {
    let note = format!("old backups weren't deleted: {cause}");
    context
        .events
        .warning(etcd, "Retention", Reason::RetentionFailed, note)
        .await;
}

/// Records the node of a Local store, for the time when no pod shows it. A merge patch leaves the applied condition alone.
pub async fn record_store_node(client: &Client, etcd: &Etcd, node: &str) -> Result<(), RequestError> {
    if etcd
        .status
        .as_ref()
        .and_then(|status| status.local_store_node.as_deref())
        == Some(node)
    {
        return Ok(());
    }
    let api = Api::<Etcd>::namespaced(client.clone(), &etcd.namespace_any());
    let patch = Patch::Merge(json!({"metadata": {"uid": etcd.uid()}, "status": {"localStoreNode": node}}));
    let patched = api
        .patch_status(&etcd.name_any(), &PatchParams::default(), &patch)
        .await;
    patched
        .map(drop)
        .map_err(request_error("record the node of the Local store"))
}

/// Records on the Job that its result is reported.
pub async fn record_result(client: &Client, job: &Job, result: &JobResult) -> Result<(), RequestError> {
    let api = Api::<Job>::namespaced(client.clone(), &job.namespace_any());
    let patch = Patch::Merge(json!({"metadata": {"annotations": result_annotations(result)}}));
    let patched = api.patch(&job.name_any(), &PatchParams::default(), &patch).await;
    patched.map_err(request_error("annotate the compaction Job"))?;
    Ok(())
}

pub async fn publish_result(context: &Context, etcd: &Etcd, result: &JobResult) {
    let (events, message) = (&context.events, message(result));
    info!(
        reason = result.reason.as_str(),
        message, "compaction has finished"
    );
    if result.succeeded {
        events
            .normal(etcd, ACTION, Reason::SnapshotsCompacted, message)
            .await;
    } else {
        events
            .warning(etcd, ACTION, Reason::CompactionFailed, message)
            .await;
    }
}

fn message(result: &JobResult) -> String {
    if result.succeeded {
        "the stored snapshots were compacted into a full snapshot".to_owned()
    } else {
        format!("{}; the compaction will be tried again", result.message)
    }
}

pub async fn full_snapshot_taken(context: &Context, etcd: &Etcd, snapshot: &str) -> Result<(), ApplyError> {
    let message = format!("full snapshot {snapshot} was taken in place of a compaction");
    let reason = Reason::FullSnapshotTakenSuccessfully;
    write_condition(context, etcd, ConditionStatus::True, reason, &message).await?;
    context.events.normal(etcd, ACTION, reason, message).await;
    Ok(())
}

pub async fn full_snapshot_failed(context: &Context, etcd: &Etcd, error: &str) -> Result<(), ApplyError> {
    let message =
        format!("failed to take a full snapshot in place of a compaction: {error}; it will be tried again");
    let reason = Reason::ErrorTriggeringFullSnapshot;
    write_condition(context, etcd, ConditionStatus::False, reason, &message).await
}

/// Replaces the report of a failure that nothing will be done about any more.
pub async fn backups_switched_off(context: &Context, etcd: &Etcd) -> Result<(), ApplyError> {
    let message = "backups were switched off, so nothing was left to compact";
    write_condition(context, etcd, ConditionStatus::True, Reason::None, message).await
}

/// Whether the last compaction or full snapshot is reported as failed.
pub fn is_failed(etcd: &Etcd) -> bool {
    etcd.condition(COMPACTION_SUCCEEDED)
        .is_some_and(Condition::is_false)
}

async fn write_condition(
    context: &Context,
    etcd: &Etcd,
    status: ConditionStatus,
    reason: Reason,
    message: &str,
) -> Result<(), ApplyError> {
    let old = etcd.status.as_ref().map(|status| status.conditions.as_slice());
    let condition = Condition::new(COMPACTION_SUCCEEDED, status, reason, message)
        .observed(etcd.metadata.generation)
        .since(old.unwrap_or_default(), Timestamp::now());
    let status = json!({"conditions": [condition]});
    context
        .applier
        .apply_status(etcd, &status, &["conditions"])
        .await?;
    Ok(())
}
