//! The backups that `spec.restoreFrom` names.

use api::{
    conditions::member as condition,
    v1alpha1::{EtcdMemberStatus, RestorationStatus},
};
use etcd_backup::catalog::{Catalog, FindError, RestorePoint};
use jiff::Timestamp;
use snapstore::{SnapshotKind, SnapshotStore, StoredSnapshot};

use super::{
    backup_source::BackupSource,
    decision::input::SourceState,
    restore::{self, Occasion, RestoreError},
};
use crate::member::MemberContext;

#[derive(Debug, Clone)]
pub struct RestoreSource {
    pub backups: BackupSource,
    /// Whether the Etcd stores its own backups in the same place.
    pub is_own_store: bool,
}

/// Why the source wasn't restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("there are no snapshots")]
    Empty,
    #[error("{0} is in the future")]
    Future(Timestamp),
    #[error(
        "another Etcd has stored backups in spec.backup.store since that point, up to {0}, so it may have been restored \
         before. To go on with the newest backups, remove the field; to restore the point, give spec.backup.store a new \
         prefix"
    )]
    UsedBefore(String),
    #[error(transparent)]
    Store(#[from] snapstore::Error),
    #[error(transparent)]
    Find(#[from] FindError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl RestoreSource {
    pub(super) fn state(&self, status: &EtcdMemberStatus) -> SourceState {
        let is_unfinished = status.last_restoration.as_ref().is_some_and(|last| {
            last.reason.as_deref() == Some(condition::RESTORE_SOURCE)
                && last.status != RestorationStatus::Success
        });
        SourceState {
            is_own_store: self.is_own_store,
            // A member has an ID once its etcd has run.
            was_interrupted: is_unfinished && status.cluster_id.is_some() && status.id.is_none(),
        }
    }

    /// `own` are the Etcd's own backups. See [`restore::run`] for `still_decided`.
    pub(super) async fn restore(
        &self,
        context: &MemberContext,
        own: Option<&BackupSource>,
        still_decided: impl Future<Output = bool>,
    ) -> Result<(), SourceError> {
        self.check(own).await?;
        Ok(Box::pin(restore::run(
            context,
            Some(&self.backups),
            Occasion::Source,
            still_decided,
        ))
        .await?)
    }

    /// Finds what is wrong without a download. The pod of a member that reports a restore isn't replaced, and only a new
    /// pod gets a corrected source.
    async fn check(&self, own: Option<&BackupSource>) -> Result<(), SourceError> {
        let BackupSource { store, point, .. } = &self.backups;
        if let RestorePoint::Time(time) = point
            && *time > Timestamp::now()
        {
            return Err(SourceError::Future(*time));
        }
        let listing = store.list().await?;
        if listing.is_empty() {
            return Err(SourceError::Empty);
        }
        let mut catalog = Catalog::new(listing);
        let plan = catalog.find_plan(store, point, false).await?;
        let base = catalog.snapshots(&plan.chain).next();
        // A manifest that is applied again, for example after a disaster, must not take the data back a second time.
        if let (Some(own), Some(base)) = (own, base)
            && let Some(newest) = newest_full(&own.store).await?
            && etcd_uid(&own.store, &newest).await? != etcd_uid(store, base).await?
        {
            return Err(SourceError::UsedBefore(newest.name.to_string()));
        }
        Ok(())
    }
}

async fn newest_full(store: &SnapshotStore) -> Result<Option<StoredSnapshot>, snapstore::Error> {
    let snapshots = store.list().await?.snapshots.into_iter();
    let fulls = snapshots.filter(|stored| stored.name.kind == SnapshotKind::Full && !stored.excluded);
    Ok(fulls.max_by_key(|full| (full.name.last_revision, full.name.created_on)))
}

async fn etcd_uid(
    store: &SnapshotStore,
    stored: &StoredSnapshot,
) -> Result<Option<String>, snapstore::Error> {
    Ok(store
        .metadata(stored)
        .await?
        .and_then(|metadata| metadata.etcd_uid))
}
