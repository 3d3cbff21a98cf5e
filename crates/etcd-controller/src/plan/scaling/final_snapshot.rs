//! The snapshot that is taken before an Etcd hibernates.

use api::v1alpha1::Etcd;
use steward_client::{StewardError, backup_owner::SnapshotProgress};

use super::NOT_HIBERNATED;
use crate::{
    context::StepContext,
    plan::snapshot::{Purpose, attempts::SnapshotAttempts, require_snapshot, while_snapshot_runs},
    progress::Progress,
};

/// Starts or polls the final snapshot. Done if it is stored, or none is required.
pub(super) async fn take_final_snapshot(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    etcd: &Etcd,
) -> Result<Progress, StewardError> {
    let snapshot = require_snapshot(ctx, attempts, etcd, Purpose::Hibernation).await?;
    Ok(match snapshot {
        None => Progress::Done,
        Some(SnapshotProgress::Running) => {
            while_snapshot_runs(attempts, etcd, "the final snapshot is taken".to_owned())
        }
        Some(SnapshotProgress::Stored(name)) => {
            let note = format!("the final snapshot {name} is stored, and the pods are deleted");
            let events = &ctx.operator.events;
            events.normal(etcd, "Scale", "Hibernating", note).await;
            Progress::Done
        }
        Some(SnapshotProgress::Failed(message)) => Progress::Blocked {
            code: "FinalSnapshotFailed",
            description: format!("{NOT_HIBERNATED}: {message}"),
        },
    })
}
