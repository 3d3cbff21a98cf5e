//! Calls that only the backup owner, the steward beside the etcd leader, carries out.

use std::{collections::VecDeque, sync::Arc};

use api::v1alpha1::{Etcd, EtcdMember};
use steward_proto::v1::{CreateSnapshotRequest, Operation, OperationState, operation};
use tracing::info;

use crate::{StewardApi, StewardError, locator::Location, locator::by_rank};

/// A snapshot that was started, and where.
#[derive(Debug, Clone, PartialEq)]
pub struct StartedSnapshot {
    /// The steward that takes it: operations are known only where they run.
    pub steward: Location,
    pub operation: Operation,
}

/// How far a snapshot is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotProgress {
    Running,
    /// Stored under this name. Empty if the owner has skipped it, because nothing had changed.
    Stored(String),
    /// Failed with this message.
    Failed(String),
}

impl SnapshotProgress {
    /// The progress of the operation that takes the snapshot.
    pub fn of(operation: &Operation) -> Self {
        match operation.state() {
            OperationState::Succeeded => {
                let snapshot = match &operation.result {
                    Some(operation::Result::Snapshot(result)) => result.snapshot.as_ref(),
                    _ => None,
                };
                Self::Stored(snapshot.map_or_default(|snapshot| snapshot.name.clone()))
            }
            OperationState::Failed => {
                let error = operation.error.clone().unwrap_or_default();
                Self::Failed(format!("{}: {}", error.reason, error.message))
            }
            OperationState::Cancelled => {
                Self::Failed("the steward's snapshot operation was cancelled".to_owned())
            }
            OperationState::Running | OperationState::Pending | OperationState::Unspecified => Self::Running,
        }
    }
}

/// Polls a snapshot that was started before, or starts it.
///
/// `earlier` is the steward and the ID of the operation, if there is one. If that steward has restarted or doesn't
/// answer, the request goes to the backup owner, which may be another member by now.
///
/// Repeating the request wouldn't be enough. It finds a snapshot that runs or is stored, but replaces a failed one by a
/// new attempt, so the error would never be reported.
pub async fn advance_snapshot(
    client: &dyn StewardApi,
    stewards: &[Location],
    request: &CreateSnapshotRequest,
    earlier: Option<(Location, String)>,
) -> Result<StartedSnapshot, StewardError> {
    if let Some((steward, id)) = earlier
        && let Ok(operation) = client.operation(&steward.target, &id).await
    {
        return Ok(StartedSnapshot { steward, operation });
    }
    create_snapshot(client, stewards, request).await
}

/// Tells the backup owner that a Job has stored a full snapshot, so that its status and the Leases show that at once. After a failure,
/// the owner finds the snapshot at its next listing.
pub async fn announce_snapshot(client: &dyn StewardApi, etcd: &Etcd, members: &[Arc<EtcdMember>]) {
    if let Some(owner) = by_rank(etcd, members).first().filter(|_| etcd.spec.replicas > 0)
        && let Err(error) = client.list_newest(&owner.target).await
    {
        info!(%error, "failed to notify the steward that takes the backups about a new snapshot, so the status shows \
             the snapshot later");
    }
}

/// Starts a snapshot at the backup owner.
///
/// Asks `stewards` in their order, each at most once. The order may be older than the last election, so a
/// steward that can't be reached or isn't the owner is passed over, and the owner that it names comes next,
/// provided that it is one of `stewards`. Any other answer is the owner's, and final.
///
/// When no steward takes the request, the error is that of the first one that couldn't be reached, for it may
/// be the owner. All of them refuse while the cluster has no leader.
pub async fn create_snapshot(
    client: &dyn StewardApi,
    stewards: &[Location],
    request: &CreateSnapshotRequest,
) -> Result<StartedSnapshot, StewardError> {
    let mut candidates: VecDeque<&Location> = stewards.iter().collect();
    let mut refusal = None;
    while let Some(steward) = candidates.pop_front() {
        let error = match client.create_snapshot(&steward.target, request.clone()).await {
            Ok(operation) => {
                return Ok(StartedSnapshot {
                    steward: steward.clone(),
                    operation,
                });
            }
            Err(error) if error.is_unreachable() || error.is_not_owner() => error,
            Err(error) => return Err(error),
        };
        if let Some(url) = error.owner_url()
            && let Some(position) = candidates.iter().position(|steward| steward.listens_at(&url))
            && let Some(owner) = candidates.remove(position)
        {
            candidates.push_front(owner);
        }
        refusal = refusal.filter(StewardError::is_unreachable).or(Some(error));
    }
    Err(refusal.unwrap_or(StewardError::NoMembers))
}
