//! The methods of the gRPC services.

use std::{pin::Pin, time::Duration};

use etcd_backup::continuous::{Finality, NewestChain, SnapshotMarks};
use etcd_storage::schema::UnsupportedVersion;
use futures::{Stream, StreamExt as _};
use snapstore::SnapshotKind;
use steward_proto::v1::{
    CancelDowngradeRequest, CancelDowngradeResponse, CancelOperationRequest, CancelOperationResponse,
    CheckStoreRequest, CheckStoreResponse, CompactRequest, CompactResponse, CreateSnapshotRequest,
    CreateSnapshotResponse, DefragmentRequest, DefragmentResponse, DrainRequest, DrainResponse,
    EnableDowngradeRequest, EnableDowngradeResponse, GetBackupStatusRequest, GetBackupStatusResponse,
    GetLatestSnapshotsRequest, GetLatestSnapshotsResponse, GetMemberRequest, GetMemberResponse,
    GetOperationRequest, GetOperationResponse, GetRecoveryStateRequest, GetRecoveryStateResponse,
    GetV2DataRequest, GetV2DataResponse, GetVolumeRequest, GetVolumeResponse, HashKeyspaceRequest,
    HashKeyspaceResponse, HoldEtcdRequest, HoldEtcdResponse, ListMembersRequest, ListMembersResponse,
    ListOperationsRequest, ListOperationsResponse, ListSnapshotsRequest, ListSnapshotsResponse,
    MoveLeaderRequest, MoveLeaderResponse, OperationError, RecordDefragmentationRequest,
    RecordDefragmentationResponse, RemoveMemberRequest, RemoveMemberResponse, RestoreKeysRequest,
    RestoreKeysResponse, SnapshotType, WaitOperationRequest, WaitOperationResponse, WatchOperationRequest,
    WatchOperationResponse, keys_service_server::KeysService, maintenance_service_server::MaintenanceService,
    members_service_server::MembersService, operations_service_server::OperationsService,
    snapshots_service_server::SnapshotsService,
};
use tonic::{Request, Response, Status};

use super::CallOptions;
use crate::{
    maintenance::LeadershipTransfer,
    member::defragmentation,
    operations::{updates, wait},
    server::{Api, actions::snapshot, error::ApiError},
};

#[tonic::async_trait]
impl SnapshotsService for Api {
    async fn create_snapshot(
        &self,
        request: Request<CreateSnapshotRequest>,
    ) -> Result<Response<CreateSnapshotResponse>, Status> {
        let options = CallOptions::new(&request, request.get_ref().r#async);
        let request = request.into_inner();
        let kind = match request.r#type() {
            SnapshotType::Full => SnapshotKind::Full,
            SnapshotType::Delta => SnapshotKind::Delta,
            SnapshotType::Unspecified => {
                return Err(ApiError::InvalidArgument {
                    parameter: "type",
                    message: "must be SNAPSHOT_TYPE_FULL or SNAPSHOT_TYPE_DELTA".to_owned(),
                }
                .into());
            }
        };
        let marks = SnapshotMarks {
            finality: if request.r#final {
                Finality::Required
            } else {
                Finality::None
            },
            accepts_fewer_keys: request.accept_fewer_keys,
            is_scheduled: false,
        };
        let operation = self.start_snapshot(&request, kind, marks).await?;
        let operation = Some(self.finish(operation, &options).await?);
        Ok(Response::new(CreateSnapshotResponse { operation }))
    }

    async fn check_store(
        &self,
        request: Request<CheckStoreRequest>,
    ) -> Result<Response<CheckStoreResponse>, Status> {
        let snapshot = request.into_inner().snapshot.unwrap_or_default();
        Ok(Response::new(self.probe_store(&snapshot).await))
    }

    async fn get_latest_snapshots(
        &self,
        _: Request<GetLatestSnapshotsRequest>,
    ) -> Result<Response<GetLatestSnapshotsResponse>, Status> {
        let NewestChain { full, deltas } = self.backups()?.latest().await.map_err(ApiError::from)?;
        Ok(Response::new(GetLatestSnapshotsResponse {
            full: full.as_ref().map(snapshot),
            deltas: deltas.iter().map(snapshot).collect(),
        }))
    }

    async fn list_snapshots(
        &self,
        _: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        let listing = self.backups()?.store.list().await.map_err(ApiError::from)?;
        let snapshots = listing.snapshots.iter().map(snapshot).collect();
        Ok(Response::new(ListSnapshotsResponse { snapshots }))
    }

    async fn get_backup_status(
        &self,
        _: Request<GetBackupStatusRequest>,
    ) -> Result<Response<GetBackupStatusResponse>, Status> {
        let state = self.backups()?.state.borrow().clone();
        Ok(Response::new(GetBackupStatusResponse {
            owner: state.is_owner,
            last_full: state.chain.full.as_ref().map(snapshot),
            last_delta: state.chain.deltas.last().map(snapshot),
            uncovered_revisions: state.uncovered_revisions(),
            next_full_time: state
                .next_full
                .map(|time| std::time::SystemTime::from(time).into()),
            error: state.failures.newest().map(|failure| OperationError {
                reason: failure.reason.to_string(),
                message: failure.message.clone(),
                retryable: true,
            }),
        }))
    }
}

#[tonic::async_trait]
impl KeysService for Api {
    async fn restore_keys(
        &self,
        request: Request<RestoreKeysRequest>,
    ) -> Result<Response<RestoreKeysResponse>, Status> {
        let options = CallOptions::new(&request, request.get_ref().r#async);
        let operation = self.start_key_restore(request.get_ref())?;
        let operation = Some(self.finish(operation, &options).await?);
        Ok(Response::new(RestoreKeysResponse { operation }))
    }
}

#[tonic::async_trait]
impl MaintenanceService for Api {
    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let options = CallOptions::new(&request, request.get_ref().r#async);
        let request = request.into_inner();
        let operation = self.start_defragmentation(&request)?;
        let operation = Some(self.finish(operation, &options).await?);
        Ok(Response::new(DefragmentResponse { operation }))
    }

    async fn record_defragmentation(
        &self,
        request: Request<RecordDefragmentationRequest>,
    ) -> Result<Response<RecordDefragmentationResponse>, Status> {
        let (request, own) = (request.into_inner(), &self.context.member.name);
        if request.member != *own {
            let (parameter, message) = ("member", format!("must be {own}, the member of this steward"));
            return Err(ApiError::InvalidArgument { parameter, message }.into());
        }
        self.context
            .status
            .update(|status| defragmentation::record(status, &request));
        Ok(Response::new(RecordDefragmentationResponse {}))
    }

    async fn compact(&self, request: Request<CompactRequest>) -> Result<Response<CompactResponse>, Status> {
        let options = CallOptions::new(&request, request.get_ref().r#async);
        let request = request.into_inner();
        let operation = self.start_compaction(request.revision, &request.request_id)?;
        let operation = Some(self.finish(operation, &options).await?);
        Ok(Response::new(CompactResponse { operation }))
    }

    async fn hash_keyspace(
        &self,
        request: Request<HashKeyspaceRequest>,
    ) -> Result<Response<HashKeyspaceResponse>, Status> {
        let options = CallOptions::new(&request, request.get_ref().r#async);
        let request = request.into_inner();
        let operation = self.start_hash(request.revision, &request.request_id)?;
        let operation = Some(self.finish(operation, &options).await?);
        Ok(Response::new(HashKeyspaceResponse { operation }))
    }

    async fn enable_downgrade(
        &self,
        request: Request<EnableDowngradeRequest>,
    ) -> Result<Response<EnableDowngradeResponse>, Status> {
        let version = request.into_inner().version.parse();
        let version = version.map_err(|error: UnsupportedVersion| ApiError::InvalidArgument {
            parameter: "version",
            message: error.to_string(),
        })?;
        let unconverted = self.maintenance.enable_downgrade(version).await;
        Ok(Response::new(EnableDowngradeResponse {
            unconverted_members: unconverted.map_err(ApiError::from)?,
        }))
    }

    async fn get_v2_data(&self, _: Request<GetV2DataRequest>) -> Result<Response<GetV2DataResponse>, Status> {
        Ok(Response::new(self.search_v2_data().await?))
    }

    async fn cancel_downgrade(
        &self,
        _: Request<CancelDowngradeRequest>,
    ) -> Result<Response<CancelDowngradeResponse>, Status> {
        self.maintenance
            .cancel_downgrade()
            .await
            .map_err(ApiError::from)?;
        Ok(Response::new(CancelDowngradeResponse {}))
    }
}

#[tonic::async_trait]
impl MembersService for Api {
    async fn get_member(&self, _: Request<GetMemberRequest>) -> Result<Response<GetMemberResponse>, Status> {
        let member = Some(self.own_member().await);
        Ok(Response::new(GetMemberResponse { member }))
    }

    async fn list_members(
        &self,
        _: Request<ListMembersRequest>,
    ) -> Result<Response<ListMembersResponse>, Status> {
        let members = self.members().await.map_err(ApiError::from)?;
        Ok(Response::new(ListMembersResponse { members }))
    }

    async fn get_volume(&self, _: Request<GetVolumeRequest>) -> Result<Response<GetVolumeResponse>, Status> {
        let volume = Some(self.own_volume());
        Ok(Response::new(GetVolumeResponse { volume }))
    }

    async fn get_recovery_state(
        &self,
        request: Request<GetRecoveryStateRequest>,
    ) -> Result<Response<GetRecoveryStateResponse>, Status> {
        Ok(Response::new(self.recovery_state(request.get_ref()).await))
    }

    async fn move_leader(
        &self,
        _: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let LeadershipTransfer { leader, moved } =
            self.maintenance.move_leader().await.map_err(ApiError::from)?;
        Ok(Response::new(MoveLeaderResponse { leader, moved }))
    }

    async fn hold_etcd(
        &self,
        request: Request<HoldEtcdRequest>,
    ) -> Result<Response<HoldEtcdResponse>, Status> {
        Ok(Response::new(self.change_hold(request.get_ref().action())?))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        let state = self.context.etcd.drain.change_request(request.get_ref().release);
        Ok(Response::new(DrainResponse { state: state.into() }))
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Result<Response<RemoveMemberResponse>, Status> {
        let removed = self.remove_member(&request.into_inner().name).await?;
        Ok(Response::new(RemoveMemberResponse { removed }))
    }
}

#[tonic::async_trait]
impl OperationsService for Api {
    type WatchOperationStream = Pin<Box<dyn Stream<Item = Result<WatchOperationResponse, Status>> + Send>>;

    async fn get_operation(
        &self,
        request: Request<GetOperationRequest>,
    ) -> Result<Response<GetOperationResponse>, Status> {
        let id = request.into_inner().id;
        let operation = self.operation(id)?;
        let operation = Some(operation.borrow().clone());
        Ok(Response::new(GetOperationResponse { operation }))
    }

    async fn list_operations(
        &self,
        _: Request<ListOperationsRequest>,
    ) -> Result<Response<ListOperationsResponse>, Status> {
        Ok(Response::new(ListOperationsResponse {
            operations: self.operations.list(),
        }))
    }

    async fn wait_operation(
        &self,
        request: Request<WaitOperationRequest>,
    ) -> Result<Response<WaitOperationResponse>, Status> {
        let request = request.into_inner();
        let operation = self.operation(request.id)?;
        let limit = request
            .timeout
            .and_then(|timeout| Duration::try_from(timeout).ok());
        Ok(Response::new(WaitOperationResponse {
            operation: Some(wait(operation, limit).await),
        }))
    }

    async fn watch_operation(
        &self,
        request: Request<WatchOperationRequest>,
    ) -> Result<Response<Self::WatchOperationStream>, Status> {
        let id = request.into_inner().id;
        let operation = self.operation(id)?;
        let updates = updates(operation).map(|operation| {
            Ok(WatchOperationResponse {
                operation: Some(operation),
            })
        });
        Ok(Response::new(Box::pin(updates)))
    }

    async fn cancel_operation(
        &self,
        request: Request<CancelOperationRequest>,
    ) -> Result<Response<CancelOperationResponse>, Status> {
        let id = request.into_inner().id;
        let operation = self.cancel(id)?;
        Ok(Response::new(CancelOperationResponse {
            operation: Some(operation),
        }))
    }
}
