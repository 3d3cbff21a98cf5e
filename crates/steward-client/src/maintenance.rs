//! Calls for maintenance and recovery, which any steward of a cluster answers.

use std::fmt::Debug;

use async_trait::async_trait;
use steward_proto::v1::{
    CompactRequest, DefragmentRequest, GetLatestSnapshotsRequest, GetLatestSnapshotsResponse,
    GetRecoveryStateRequest, GetRecoveryStateResponse, HashKeyspaceRequest, Operation, RestoreKeysRequest,
};

use crate::{StewardClient, StewardError, calls::require_operation, locator::Target};

/// The calls that tasks make besides those about snapshots. A trait, so that they can be tested without a network.
#[async_trait]
pub trait MaintenanceApi: Debug + Send + Sync {
    /// Starts the compaction of etcd's history, or finds the operation with the same request id.
    async fn compact(&self, target: &Target, request: CompactRequest) -> Result<Operation, StewardError>;

    /// Starts the defragmentation of all members, or finds the operation with the same request id.
    async fn defragment(
        &self,
        target: &Target,
        request: DefragmentRequest,
    ) -> Result<Operation, StewardError>;

    /// Starts to hash all keys, or finds the operation with the same request id.
    async fn hash_keyspace(
        &self,
        target: &Target,
        request: HashKeyspaceRequest,
    ) -> Result<Operation, StewardError>;

    /// Starts to compare or write keys from the backups, or finds the operation with the same request id.
    async fn restore_keys(
        &self,
        target: &Target,
        request: RestoreKeysRequest,
    ) -> Result<Operation, StewardError>;

    /// What is left of the steward's member, and what it has done for a recovery.
    async fn recovery_state(
        &self,
        target: &Target,
        request: GetRecoveryStateRequest,
    ) -> Result<GetRecoveryStateResponse, StewardError>;

    /// The newest chain, as the steward finds it in the store.
    async fn latest_snapshots(&self, target: &Target) -> Result<GetLatestSnapshotsResponse, StewardError>;
}

#[async_trait]
impl MaintenanceApi for StewardClient {
    async fn compact(&self, target: &Target, request: CompactRequest) -> Result<Operation, StewardError> {
        let response = self.maintenance(target)?.compact(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn defragment(
        &self,
        target: &Target,
        request: DefragmentRequest,
    ) -> Result<Operation, StewardError> {
        let response = self.maintenance(target)?.defragment(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn hash_keyspace(
        &self,
        target: &Target,
        request: HashKeyspaceRequest,
    ) -> Result<Operation, StewardError> {
        let response = self.maintenance(target)?.hash_keyspace(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn restore_keys(
        &self,
        target: &Target,
        request: RestoreKeysRequest,
    ) -> Result<Operation, StewardError> {
        let response = self.keys(target)?.restore_keys(request).await;
        require_operation(target, StewardError::answer(target, response)?.operation)
    }

    async fn recovery_state(
        &self,
        target: &Target,
        request: GetRecoveryStateRequest,
    ) -> Result<GetRecoveryStateResponse, StewardError> {
        StewardError::answer(target, self.members(target)?.get_recovery_state(request).await)
    }

    async fn latest_snapshots(&self, target: &Target) -> Result<GetLatestSnapshotsResponse, StewardError> {
        let request = GetLatestSnapshotsRequest {};
        StewardError::answer(
            target,
            self.snapshots(target)?.get_latest_snapshots(request).await,
        )
    }
}
