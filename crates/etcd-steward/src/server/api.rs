//! What the API gives access to.

use api::steward::ClusterMember;
use service::metrics::Registry;
use steward_proto::v1::Operation;
use tokio::sync::watch;

use super::error::ApiError;
use crate::{
    backup::OfflineSnapshots,
    backup_handle::BackupHandle,
    bootstrap::source_check::SourceChecks,
    etcd::{Consistency, list_members},
    etcd_config::running::RunningConfig,
    maintenance::Maintenance,
    member::MemberContext,
    operations::Operations,
};

#[derive(Debug, Clone)]
pub struct Api {
    pub context: MemberContext,
    /// `None` if the Etcd has no backup store.
    pub backups: Option<BackupHandle>,
    /// `None` if the Etcd has no backup store.
    pub offline_snapshots: Option<OfflineSnapshots>,
    /// See [`api::steward::store_location`].
    pub store_location: Option<String>,
    pub maintenance: Maintenance,
    pub operations: Operations,
    pub source_checks: SourceChecks,
    pub running_config: RunningConfig,
    pub registry: Registry,
}

impl Api {
    pub(super) fn backups(&self) -> Result<&BackupHandle, ApiError> {
        self.backups.as_ref().ok_or(ApiError::NoStore)
    }

    /// Fails if this steward has another store than `wanted`. That is empty if the caller takes any.
    pub(super) fn check_store(&self, wanted: &str) -> Result<(), ApiError> {
        if wanted.is_empty() || self.store_location.as_deref() == Some(wanted) {
            return Ok(());
        }
        Err(ApiError::OtherStore {
            wanted: wanted.to_owned(),
            current: self.store_location.clone(),
        })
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
