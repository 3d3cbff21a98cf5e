//! Calls about snapshots and operations. A trait, so that controllers can be tested without a network.

use std::fmt::Debug;

use async_trait::async_trait;
use futures::{StreamExt as _, stream::BoxStream};
use steward_proto::v1::{
    CancelOperationRequest, CheckStoreRequest, CheckStoreResponse, CreateSnapshotRequest,
    GetLatestSnapshotsRequest, GetOperationRequest, Operation, WatchOperationRequest,
};
use tonic::Status;

use crate::{StewardClient, StewardError, locator::Target};

/// Calls about snapshots, and about the operations that take them.
#[async_trait]
pub trait StewardApi: Debug + Send + Sync {
    /// Starts a snapshot, or finds the operation that was started with the same request id.
    async fn create_snapshot(
        &self,
        target: &Target,
        request: CreateSnapshotRequest,
    ) -> Result<Operation, StewardError>;

    /// Has the steward show that it could store this snapshot, whether it owns the backups or not.
    async fn check_store(
        &self,
        target: &Target,
        snapshot: CreateSnapshotRequest,
    ) -> Result<CheckStoreResponse, StewardError>;

    /// Has the steward list the newest chain. A backup owner that finds a newer full snapshot there continues from that
    /// snapshot.
    async fn list_newest(&self, target: &Target) -> Result<(), StewardError>;

    /// An operation as it stands.
    async fn operation(&self, target: &Target, id: &str) -> Result<Operation, StewardError>;

    /// An operation at each of its changes, until it is done.
    async fn watch(
        &self,
        target: &Target,
        id: &str,
    ) -> Result<BoxStream<'static, Result<Operation, StewardError>>, StewardError>;

    /// Asks an operation to stop.
    async fn cancel(&self, target: &Target, id: &str) -> Result<(), StewardError>;
}

#[async_trait]
impl StewardApi for StewardClient {
    async fn list_newest(&self, target: &Target) -> Result<(), StewardError> {
        let response = self
            .snapshots(target)?
            .get_latest_snapshots(GetLatestSnapshotsRequest {})
            .await;
        StewardError::answer(target, response).map(drop)
    }

    async fn create_snapshot(
        &self,
        target: &Target,
        request: CreateSnapshotRequest,
    ) -> Result<Operation, StewardError> {
        let response = self.snapshots(target)?.create_snapshot(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn check_store(
        &self,
        target: &Target,
        snapshot: CreateSnapshotRequest,
    ) -> Result<CheckStoreResponse, StewardError> {
        let request = CheckStoreRequest {
            snapshot: Some(snapshot),
        };
        StewardError::answer(target, self.snapshots(target)?.check_store(request).await)
    }

    async fn operation(&self, target: &Target, id: &str) -> Result<Operation, StewardError> {
        let request = GetOperationRequest { id: id.to_owned() };
        let response = self.operations(target)?.get_operation(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn watch(
        &self,
        target: &Target,
        id: &str,
    ) -> Result<BoxStream<'static, Result<Operation, StewardError>>, StewardError> {
        let request = WatchOperationRequest { id: id.to_owned() };
        let response = self.operations(target)?.watch_operation(request).await;
        let states = response
            .map_err(|status| StewardError::call(target, status))?
            .into_inner();
        let target = target.clone();
        let states = states.map(move |state| match state {
            Ok(response) => require_operation(&target, response.operation),
            Err(broken) => Err(StewardError::call(&target, broken)),
        });
        Ok(states.boxed())
    }

    async fn cancel(&self, target: &Target, id: &str) -> Result<(), StewardError> {
        let request = CancelOperationRequest { id: id.to_owned() };
        let response = self.operations(target)?.cancel_operation(request).await;
        StewardError::answer(target, response).map(drop)
    }
}

pub(crate) fn require_operation(
    target: &Target,
    operation: Option<Operation>,
) -> Result<Operation, StewardError> {
    operation
        .ok_or_else(|| StewardError::call(target, Status::internal("the response contains no operation")))
}
