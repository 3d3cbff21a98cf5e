//! Restores the backups into a new data directory, which replaces the old one when it is complete.

pub(super) mod auth;
mod damaged_data;
mod engine;
pub(super) mod interrupted;
mod progress;
mod report;
pub(super) mod rewind;
mod survivor;

use std::{collections::BTreeSet, time::Instant};

use api::{
    conditions::member as condition,
    v1alpha1::{MemberState, MemberSubState, Recovery, RecoverySource, transition_reason as reason},
};
use etcd_backup::{
    catalog::{Catalog, FindError, PlanError, RestorePlan, RestorePoint},
    snapshot::setting_at_fault,
};
use etcd_storage::{assemble, cluster, full::IntegrityOverrides, restore::Restored};
use service::error_chain;
use tokio::runtime::Handle;
use tracing::{info, instrument, warn};

pub(super) use self::report::finish_interrupted_report;
use self::{
    damaged_data::NewerDatabase,
    engine::{FirstRevision, NewDataDir, Source, write_data_dir},
    report::{RestoreReport, RestoredFrom},
};
use super::{
    backup_source::{BackupSource, catalog_point},
    expected_backups::{ExpectedBackups, Mismatch, admit},
    observation::recovery::{is_wanted, member_with_newer_data},
};
use crate::{
    etcd::hex_id,
    member::{MemberContext, rewind::aborted},
    volume::{self, VolumeError},
};

/// Why the backups weren't restored. The old data directory is still in place.
#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    #[error("no backup store is configured")]
    NoStore,
    #[error("backup store {location}: {source}")]
    Store {
        location: String,
        #[source]
        source: snapstore::Error,
    },
    #[error("snapshot {0} was stored a moment ago, and has no manifest yet: waiting for it for a minute")]
    ManifestPending(String),
    /// The snapshots don't form a chain.
    #[error("the backups can't be restored: {0}")]
    Plan(#[from] PlanError),
    /// A snapshot is damaged, or the result can't be written.
    #[error("the backups can't be restored: {0}")]
    Engine(#[from] assemble::Error),
    /// The configuration doesn't describe a valid cluster.
    #[error("the restored cluster: {0}")]
    Cluster(#[from] cluster::Error),
    #[error("the restored data directory: {0}")]
    Volume(#[from] VolumeError),
    #[error("record the restored cluster in this member's EtcdMember: {0}")]
    Record(#[source] Box<kube::Error>),
    #[error("the restore was aborted: {0}")]
    Aborted(String),
    #[error("the source of the recovery can't be used: {0}")]
    SourceUnusable(String),
    #[error(
        "the damaged data directory has an intact database up to revision {revision}, and the backups end at \
         {backups_end}, but nothing shows that both are of the same cluster. Nothing was changed. Choose between them \
         with a task of type quorumLossRecovery, or move the data directory away"
    )]
    NewerDatabase { revision: i64, backups_end: i64 },
    #[error(
        "the backups aren't restored, because anybody could read the data: authentication is off in their full \
         snapshot, but {0}. Keep clients away, set spec.backup.restoreWithoutAuthentication, and enable it again"
    )]
    AuthenticationLost(&'static str),
    #[error(
        "{0}. Nothing was changed. Put the right backups into the store, or accept these with a task of type \
         quorumLossRecovery and source Backup"
    )]
    Unexpected(Mismatch),
    #[error("read what the members have recorded about their backups: {0}")]
    RecordsUnreadable(#[source] Box<kube::Error>),
    /// Two clusters might serve.
    #[error(
        "the restored data wasn't used: meanwhile, other members or their data have come back, or can't be asked. \
         Deciding again"
    )]
    Superseded,
}

impl RestoreError {
    /// The reason in the member's condition.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NoStore => condition::NO_STORE,
            Self::Store { source, .. } => source.reason(),
            Self::ManifestPending(_) => condition::MANIFEST_PENDING,
            Self::Plan(_) => condition::CHAIN_DAMAGED,
            Self::Unexpected(mismatch) => mismatch.reason(),
            Self::Engine(error) => setting_at_fault(error).unwrap_or(condition::RESTORATION_FAILED),
            Self::RecordsUnreadable(_) => condition::RESTORATION_FAILED,
            Self::AuthenticationLost(_) => condition::AUTHENTICATION_LOST,
            Self::Cluster(_) => condition::INVALID_CONFIGURATION,
            Self::Volume(error) => error.reason(),
            Self::Record(_) => condition::RECORD_UNWRITABLE,
            Self::Aborted(_) | Self::Superseded => condition::BROKEN_OFF,
            Self::SourceUnusable(_) => condition::RECOVERY_SOURCE_UNUSABLE,
            Self::NewerDatabase { .. } => condition::NEWER_DATABASE,
        }
    }

    /// Whether backups were downloaded in vain, which shouldn't be repeated often.
    pub(super) fn has_downloaded(&self) -> bool {
        matches!(
            self,
            Self::Engine(_)
                | Self::SourceUnusable(_)
                | Self::NewerDatabase { .. }
                | Self::Volume(_)
                | Self::AuthenticationLost(_)
                | Self::Record(_)
                | Self::Aborted(_)
                | Self::Superseded
        )
    }
}

/// Why a member restores.
#[derive(Debug, Clone, Copy)]
pub(super) enum Occasion<'a> {
    /// No member has usable data. If their cluster had formed, the text says what is lost.
    NoData(Option<&'a str>),
    Recovery(&'a Recovery),
    /// A new Etcd begins with the backups of `spec.restoreFrom`.
    Source,
}

/// Restores the newest state as a cluster of this member alone, which the others join. `still_decided` is awaited when the
/// new data is complete: if it returns false, nothing is changed.
#[instrument(name = "restore", skip_all, fields(member = context.member.name))]
pub(super) async fn run(
    context: &MemberContext,
    source: Option<&BackupSource>,
    occasion: Occasion<'_>,
    still_decided: impl Future<Output = bool>,
) -> Result<(), RestoreError> {
    let (why, message, recovery_uid) = match occasion {
        Occasion::NoData(_) => (
            reason::DB_VALIDATION_FAILED,
            "fills the data directory from the backups",
            None,
        ),
        Occasion::Source => (condition::RESTORE_SOURCE, "restores spec.restoreFrom", None),
        Occasion::Recovery(recovery) => (
            condition::RECOVERING,
            "makes a new cluster",
            Some(recovery.uid.clone()),
        ),
    };
    let step = Some(MemberSubState::Restoration);
    context
        .status
        .transition(MemberState::Initializing, step, why, message);
    let report = RestoreReport::start(&context.status, recovery_uid);
    if matches!(occasion, Occasion::Source) {
        report.set_reason(why);
    }
    let start = Instant::now();
    let result = restore(context, source, occasion, still_decided).await;
    context.metrics.restored(result.is_ok(), start.elapsed());
    match result {
        Ok((restored, from)) => {
            info!(?restored, ?from, "restored");
            let message = from.describe(&restored);
            report.succeeded(&restored, &from, &message);
            context.normal_event("Restore", "Restored", &message).await;
            if let Some(kubernetes) = &context.kubernetes {
                let note = format!("{}: {message}", context.member.name);
                kubernetes
                    .normal_event_of_cluster("Restore", "Restored", &note)
                    .await;
            }
            Ok(())
        }
        Err(error) => {
            let message = error_chain(&error);
            report.failed(&message);
            context
                .status
                .record_failure(reason::RESTORATION_FAILED, &message);
            Err(error)
        }
    }
}

async fn restore(
    context: &MemberContext,
    source: Option<&BackupSource>,
    occasion: Occasion<'_>,
    still_decided: impl Future<Output = bool>,
) -> Result<(Restored, RestoredFrom), RestoreError> {
    let (new, from) = match occasion {
        Occasion::NoData(data_loss) => {
            let source = source.ok_or(RestoreError::NoStore)?;
            let expected = Box::pin(ExpectedBackups::read(context)).await;
            let expected = expected.map_err(RestoreError::RecordsUnreadable)?;
            restore_newest(context, source, data_loss, Some(&expected)).await?
        }
        Occasion::Source => restore_newest(context, source.ok_or(RestoreError::NoStore)?, None, None).await?,
        Occasion::Recovery(recovery) => Box::pin(recover(context, source, recovery)).await?,
    };
    if !still_decided.await {
        volume::remove(&new.path)?;
        return Err(RestoreError::Superseded);
    }
    // This process may end before it reports its success.
    context.status.update(|status| {
        if let Some(restoration) = &mut status.last_restoration {
            restoration.revision = Some(new.restored.data_revision);
        }
    });
    let (cluster_id, previous) = (hex_id(new.restored.cluster_id.0), from.cluster.as_deref());
    let record = record_cluster(context, &cluster_id, previous);
    match occasion {
        Occasion::NoData(_) | Occasion::Source => record.await?,
        Occasion::Recovery(recovery) => record_unless_aborted(context, recovery, record).await?,
    }
    volume::replace(&context.data_dir, &new.path)?;
    Ok((new.restored, from))
}

/// Restores the source that a person has chosen, and no other one.
async fn recover(
    context: &MemberContext,
    backups: Option<&BackupSource>,
    recovery: &Recovery,
) -> Result<(NewDataDir, RestoredFrom), RestoreError> {
    let raised = FirstRevision::Raised(Some(recovery.highest_revision));
    if let Some(point) = &recovery.rewind_to {
        let backups = backups.ok_or(RestoreError::NoStore)?;
        let restore = rewind::restore(
            context,
            backups,
            catalog_point(point),
            recovery.min_revision,
            raised,
        );
        // The old data can serve at once, so an abort waits neither for the restore nor for a store that hangs.
        return tokio::select! {
            restored = Box::pin(restore) => restored,
            () = aborted(context) => Err(RestoreError::Aborted("its task has ended".to_owned())),
        };
    }
    let (new, from) = match &recovery.source {
        RecoverySource::Survivor => survivor::restore(context, recovery, raised).await?,
        RecoverySource::Backup => {
            let source = backups.ok_or(RestoreError::NoStore)?;
            let catalog = read_catalog(context, source).await?;
            restore_backups(
                context,
                source,
                catalog,
                raised,
                Some(recovery.min_revision),
                None,
            )
            .await?
        }
        RecoverySource::Unrecognized(source) => {
            return Err(RestoreError::SourceUnusable(format!(
                "this version doesn't know {source:?}"
            )));
        }
    };
    let (reached, wanted) = (new.restored.data_revision, recovery.min_revision);
    if reached < wanted {
        volume::remove(&new.path)?;
        return Err(RestoreError::SourceUnusable(format!(
            "it ends at revision {reached}, before {wanted}"
        )));
    }
    if let Some(member) = member_with_newer_data(context, recovery).await {
        volume::remove(&new.path)?;
        return Err(RestoreError::SourceUnusable(format!(
            "{member} has come back with newer data"
        )));
    }
    Ok((new, from))
}

async fn read_catalog(context: &MemberContext, source: &BackupSource) -> Result<Catalog, RestoreError> {
    let store = &source.store;
    let listing = store.list().await.map_err(|error| store_error(source, error))?;
    if let Some(pending) = listing.awaiting_manifest.first() {
        return Err(RestoreError::ManifestPending(pending.name.to_string()));
    }
    let mut catalog = Catalog::new(listing);
    let excluded = catalog.exclude_other_clusters(store, &context.cluster.uid).await;
    excluded.map_err(|error| store_error(source, error))?;
    Ok(catalog)
}

fn store_error(source: &BackupSource, error: snapstore::Error) -> RestoreError {
    RestoreError::Store {
        location: source.store.location().to_owned(),
        source: error,
    }
}

/// Restores the database of the damaged data directory if it is intact and newer than the backups, else the backups.
async fn restore_newest(
    context: &MemberContext,
    source: &BackupSource,
    data_loss: Option<&str>,
    expected: Option<&ExpectedBackups>,
) -> Result<(NewDataDir, RestoredFrom), RestoreError> {
    let mut catalog = read_catalog(context, source).await?;
    let first_revision = if source.bump_revision {
        FirstRevision::Raised(None)
    } else {
        FirstRevision::Kept
    };
    let mut unused = None;
    if let Some(database) = NewerDatabase::find(context, source, &mut catalog).await? {
        info!(
            ?database,
            "the damaged data directory has a newer database than the backups"
        );
        let behind = expected.and_then(|expected| expected.behind(database.revision()));
        admit(context, behind).await.map_err(RestoreError::Unexpected)?;
        unused = match database.restore(context, first_revision).await? {
            Ok(new) => return Ok((new, RestoredFrom::database(&database))),
            Err(why) => Some(why),
        };
    }
    if let Some(data_loss) = data_loss {
        warn!(data_loss, "restoring a cluster that has lost all its data");
        context
            .warning_event("Restore", condition::ALL_DATA_LOST, data_loss)
            .await;
    }
    let (new, mut from) = restore_backups(context, source, catalog, first_revision, None, expected).await?;
    from.data_loss = data_loss.map(str::to_owned);
    from.unused_database = unused;
    Ok((new, from))
}

/// Tries again without each snapshot that turns out to be damaged, as long as no revision is lost by that.
/// `accepted_end`: the revision after which a person has consented to lose what the backups have.
/// `expected` is `None` if a person has chosen these backups.
async fn restore_backups(
    context: &MemberContext,
    source: &BackupSource,
    mut catalog: Catalog,
    first_revision: FirstRevision,
    accepted_end: Option<i64>,
    expected: Option<&ExpectedBackups>,
) -> Result<(NewDataDir, RestoredFrom), RestoreError> {
    let store = &source.store;
    loop {
        let mut found = catalog.find_plan(store, &source.point, false).await;
        if let Err(FindError::Plan(PlanError::Damaged(damage))) = &found
            && let (Some(fallback), Some(end)) = (damage.fallback, accepted_end)
            && fallback.revision >= end
        {
            found = catalog.find_plan(store, &source.point, true).await;
        }
        let plan = match found {
            Ok(plan) => plan,
            Err(FindError::Plan(error)) => return Err(error.into()),
            Err(FindError::Store(error)) => return Err(store_error(source, error)),
        };
        if let Some(expected) = expected {
            let foreign = Box::pin(expected.foreign(store, &catalog, &plan.chain)).await;
            let foreign = foreign.map_err(|error| store_error(source, error))?;
            let mismatch = foreign.or_else(|| expected.behind(plan.chain.end));
            admit(context, mismatch).await.map_err(RestoreError::Unexpected)?;
        }
        let keys = catalog.require_keys(store, &plan.chain);
        keys.map_err(|error| store_error(source, error))?;
        for snapshot in &plan.left_out {
            warn!(%snapshot, lost = ?plan.lost, "restores without it");
        }
        match restore_plan(context, source, &catalog, &plan, first_revision).await {
            Err(RestoreError::Engine(error)) if catalog.mark_damaged_by(&error) => {
                warn!(error = error_chain(&error), "a snapshot turned out to be damaged");
            }
            result => return result,
        }
    }
}

async fn restore_plan(
    context: &MemberContext,
    source: &BackupSource,
    catalog: &Catalog,
    plan: &RestorePlan,
    first_revision: FirstRevision,
) -> Result<(NewDataDir, RestoredFrom), RestoreError> {
    let newest_auth = catalog.newest_auth(&source.store).await;
    let newest_auth = newest_auth.map_err(|error| store_error(source, error))?;
    let mut from = RestoredFrom::backups(catalog, plan);
    let chain = Source {
        chain: catalog.open(&source.store, &plan.chain, &Handle::current()),
        end: plan.chain.end,
        target: plan.target,
        covered_until: from.covered_until,
        overrides: IntegrityOverrides::default(),
    };
    let first_revision = match first_revision {
        // Clients have seen the revisions after the point, and later restores choose backups by their revisions.
        FirstRevision::Raised(seen) if source.point != RestorePoint::Latest => {
            FirstRevision::Raised(seen.max(Some(catalog.last_revision())))
        }
        other => other,
    };
    let new = write_data_dir(context, chain, first_revision).await?;
    from.auth_warning = auth::check(context, source, &new.path, newest_auth)?;
    Ok((new, from))
}

/// Records the new cluster before its data replaces the old one: etcd is never started on data of a cluster
/// that isn't recorded. `previous`: the cluster of the database that was restored. Should the data not be replaced, the next
/// restore has to recognize it.
async fn record_cluster(
    context: &MemberContext,
    cluster_id: &str,
    previous: Option<&str>,
) -> Result<(), RestoreError> {
    let mut replaced = BTreeSet::new();
    if let Some(kubernetes) = &context.kubernetes {
        let statuses = kubernetes.member_statuses().await.into_iter();
        replaced.extend(statuses.filter_map(|(_, status)| status.ok()??.cluster_id));
    }
    let identity = context.identity();
    identity.record_restored_cluster(&context.volume, cluster_id, previous)?;
    context.status.update(|status| {
        (status.id, status.cluster_id) = (None, Some(cluster_id.to_owned()));
        status.raft_applied_index = Some(0);
        if let Some(restoration) = &mut status.last_restoration {
            restoration.cluster_id = Some(cluster_id.to_owned());
            restoration.replaced_cluster_ids = replaced.into_iter().collect();
        }
    });
    if let Some(kubernetes) = &context.kubernetes {
        let reported = kubernetes.report_now(&context.status).await;
        let reported = reported.map_err(|error| RestoreError::Record(Box::new(error)))?;
        if reported.cluster_id.as_deref() != Some(cluster_id) {
            return Err(RestoreError::Aborted(
                "this member's EtcdMember was deleted".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Takes the record back unless the recovery is still wanted after it was written. So the members that an abort releases either
/// find the new cluster in the records, or it never starts.
async fn record_unless_aborted(
    context: &MemberContext,
    recovery: &Recovery,
    record: impl Future<Output = Result<(), RestoreError>>,
) -> Result<(), RestoreError> {
    let identity = context.identity().recorded(&context.volume)?;
    let before = context.status.read(Clone::clone);
    let error = match record.await {
        Ok(()) if is_wanted(context, recovery).await => return Ok(()),
        Ok(()) => RestoreError::Superseded,
        Err(error) => error,
    };
    context.status.update(|status| {
        (status.id, status.cluster_id) = (before.id, before.cluster_id);
        status.raft_applied_index = before.raft_applied_index;
    });
    identity.write(&context.volume)?;
    Err(error)
}

#[cfg(test)]
mod tests;
