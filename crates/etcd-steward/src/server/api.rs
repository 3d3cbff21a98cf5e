//! What the API gives access to.

use std::{path::PathBuf, sync::Arc};

use api::steward::ClusterMember;
use etcd_backup::continuous::BackupHandle;
use process_basics::metrics::Registry;
use steward_proto::v1::{CreateSnapshotRequest, Operation};
use tokio::sync::watch;

use super::{AnonymousSnapshots, Checks, error::ApiError};
use crate::{
    backup::{Mounts, OfflineSnapshots},
    bootstrap::source_check::SourceChecks,
    etcd::{Consistency, list_members},
    etcd_config::running::RunningConfig,
    maintenance::Maintenance,
    member::MemberContext,
    operations::Operations,
    users::Users,
};

#[derive(Debug, Clone)]
pub struct Api {
    pub context: MemberContext,
    /// `None` if the Etcd has no backup store.
    pub backups: Option<BackupHandle>,
    /// `None` if the Etcd has no backup store.
    pub offline_snapshots: Option<OfflineSnapshots>,
    /// `None` unless callers without a certificate may have snapshots taken.
    pub anonymous_snapshots: Option<AnonymousSnapshots>,
    pub mounts: Arc<Mounts>,
    pub maintenance: Maintenance,
    pub operations: Operations,
    pub users: Users,
    pub source_checks: SourceChecks,
    pub checks: Checks,
    pub running_config: RunningConfig,
    /// Where the names of restored keys are kept.
    pub key_names: PathBuf,
    pub registry: Registry,
}

impl Api {
    pub(super) fn backups(&self) -> Result<&BackupHandle, ApiError> {
        self.backups.as_ref().ok_or(ApiError::NoStore)
    }

    /// Fails unless the stores, the Secrets and the compression that a request names have reached this pod.
    pub(super) fn check_store(&self, request: &CreateSnapshotRequest) -> Result<(), ApiError> {
        for (wanted, access) in [
            (&request.store, self.mounts.primary()),
            (&request.secondary_store, self.mounts.secondary()),
        ] {
            let current = access.map(|access| access.store);
            if !wanted.is_empty() && current.as_ref() != Some(wanted) {
                return Err(ApiError::OtherStore {
                    wanted: wanted.clone(),
                    current,
                });
            }
        }
        if !request.secrets.is_empty() && request.secrets != self.mounts.secrets().fingerprint() {
            return Err(ApiError::OtherSecrets);
        }
        if !request.compression.is_empty() && request.compression != self.mounts.spec.compression_name() {
            return Err(ApiError::OtherCompression(request.compression.clone()));
        }
        Ok(())
    }

    pub(super) fn operation(&self, id: String) -> Result<watch::Receiver<Operation>, ApiError> {
        let operation = self.operations.get(&id);
        operation.ok_or(ApiError::UnknownOperation(id))
    }

    pub(super) fn cancel(&self, id: String) -> Result<Operation, ApiError> {
        let operation = self.operations.cancel(&id);
        operation.ok_or(ApiError::UnknownOperation(id))
    }

    /// The member whose steward owns the backups, which is the leader. `None` if no leader is known.
    pub(super) async fn backup_owner(&self) -> Option<&ClusterMember> {
        let mut client = self.context.connector.local().await.ok()?;
        let leader = client.status().await.ok()?.leader();
        let listed = list_members(&mut client, Consistency::Local).await.ok()?;
        let leader = listed.members().iter().find(|member| member.id() == leader)?;
        let mut wanted = self.context.cluster.members.iter();
        wanted.find(|member| member.name == leader.name())
    }
}
