//! Starts operations, whether they are requested by gRPC or by HTTP.

use api::{defragmentation::reason, quantity, v1alpha1::EtcdMemberStatus};
use etcd_backup::{
    continuous::{BackupHandle, SnapshotMarks},
    key_restore::{KeyRestore, Mode, Objects, ProgressReporter, ReadKeys, Subject},
    keys,
    restore::RestorePoint,
};
use kube_objects::{Registry, Scope, Selector};
use snapstore::{SnapshotKind, StoredSnapshot};
use steward_proto::v1::{
    CreateSnapshotRequest, DefragmentRequest, Operation, RestoreKeysRequest, Snapshot, SnapshotResult,
    SnapshotType, operation,
};
use tokio::sync::watch;

use super::{Api, error::ApiError, recovery::restore_point};
use crate::{
    backup::OfflineSnapshots,
    key_restore::{self, names},
    maintenance::{MaintenanceError, Selection, Threshold},
    member::rewind,
    operations::{OperationFailure, OperationRequest},
};

/// In bytes.
const MAX_REQUEST_ID_LENGTH: usize = 128;

impl Api {
    /// Starts a snapshot. It is taken from the database file if etcd is held and the snapshot is final, or if etcd is
    /// stopped for a rewind and the snapshot is full. `wanted` has the request ID, and what [`Api::check_store`]
    /// checks.
    pub(super) async fn start_snapshot(
        &self,
        wanted: &CreateSnapshotRequest,
        kind: SnapshotKind,
        marks: SnapshotMarks,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        let is_offline = if marks.is_final() {
            self.context.etcd.is_held()
        } else {
            kind == SnapshotKind::Full && rewind::is_stopped(&self.context)
        };
        let offline = self.offline_snapshots.clone().filter(|_| is_offline);
        self.start_snapshot_of(offline, wanted, kind, marks).await
    }

    /// Starts a snapshot of the stopped etcd with `offline`. Without it, the snapshot is of the running cluster, and
    /// this steward has to be the backup owner.
    pub(super) async fn start_snapshot_of(
        &self,
        offline: Option<OfflineSnapshots>,
        wanted: &CreateSnapshotRequest,
        kind: SnapshotKind,
        marks: SnapshotMarks,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        let request_id = wanted.request_id.as_str();
        check_request_id(request_id)?;
        if kind == SnapshotKind::Delta {
            require_no_marks(marks)?;
        }
        let Some(backups) = self.backups.clone() else {
            return self.check_store(wanted).and(Err(ApiError::NoStore));
        };
        if offline.is_none() && !backups.accepts_requests() {
            return Err(Box::pin(self.not_owner_error(&backups, wanted)).await);
        }
        self.check_store(wanted)?;
        let request = OperationRequest {
            type_: "CreateSnapshot",
            parameters: format!("{} {marks:?}", kind.as_str()),
            request_id,
        };
        let status = self.context.status.clone();
        let operation = self.operations.start(&request, |_| async move {
            let taken = match offline {
                Some(offline) => offline.take_final(marks).await.map(Some),
                None => backups.take(kind, marks).await,
            };
            match taken {
                Ok(stored) => Ok(operation::Result::Snapshot(SnapshotResult {
                    skipped: stored.is_none(),
                    snapshot: stored.map(|stored| {
                        status.read(|status| with_uncompressed_size(snapshot(&stored), status))
                    }),
                })),
                Err(error) => Err(OperationFailure::from(&error)),
            }
        });
        Ok(operation?)
    }

    /// Explains why this steward takes no snapshots. If its own member leads, the error names no owner, because a
    /// redirect would lead back here.
    async fn not_owner_error(&self, backups: &BackupHandle, wanted: &CreateSnapshotRequest) -> ApiError {
        match self.backup_owner().await {
            Some(owner) if owner.name != self.context.member.name => {
                ApiError::NotOwner(owner.steward_url.clone())
            }
            Some(_) => {
                if let Err(other_store) = self.check_store(wanted) {
                    return other_store;
                }
                let failure = backups.state.borrow().failures.newest().cloned();
                failure.map_or(ApiError::OwnerUnknown, |failure| ApiError::BackupsFailing {
                    reason: failure.reason,
                    message: failure.message,
                })
            }
            None => ApiError::OwnerUnknown,
        }
    }

    /// Starts the defragmentation of all members that reach the thresholds.
    pub(super) fn start_defragmentation(
        &self,
        wanted: &DefragmentRequest,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        check_request_id(&wanted.request_id)?;
        if wanted.min_quota_percent > 100 {
            return Err(invalid("minQuotaPercent", "must not be more than 100"));
        }
        let maintenance = self.maintenance.clone();
        let threshold = Threshold {
            bytes: non_negative("minReclaimableBytes", wanted.min_reclaimable_bytes)?,
            percent: 0,
            size: maintenance.quota_bytes() / 100 * u64::from(wanted.min_quota_percent),
        };
        let request = OperationRequest {
            type_: "Defragment",
            parameters: format!(
                "{} {} {}",
                threshold.bytes, wanted.min_quota_percent, wanted.force
            ),
            request_id: &wanted.request_id,
        };
        let reason = if wanted.reason.is_empty() {
            reason::REQUESTED
        } else {
            &wanted.reason
        };
        let selection = Selection {
            excluded: wanted.exclude_members.clone(),
            ..Selection::new(threshold, reason)
        };
        let backups = self.backups.clone().filter(|_| !wanted.force);
        let operation = self.operations.start(&request, |progress| async move {
            if let Some(mut backups) = backups.filter(|backups| backups.state.borrow().reads_database) {
                progress.report(
                    "waiting until a full snapshot has been read from etcd",
                    0,
                    0,
                    "members",
                );
                // Without a sender, there are no backups any more.
                let _ = backups.state.wait_for(|state| !state.reads_database).await;
            }
            let result = maintenance.defragment_and_disarm(&selection, &progress).await;
            let result = result.map_err(|error| OperationFailure::from(&error))?;
            Ok(operation::Result::Defragment(result))
        });
        Ok(operation?)
    }

    /// Starts to compare keys in the backups with the cluster's. The keys are written only if the request has a
    /// consent.
    pub(super) fn start_key_restore(
        &self,
        wanted: &RestoreKeysRequest,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        check_request_id(&wanted.request_id)?;
        let point = wanted.point.as_ref().and_then(restore_point);
        let subject = restored_subject(wanted)?;
        let point = point.or_else(|| wanted.objects.as_ref().map(|_| RestorePoint::Latest));
        let restore = KeyRestore {
            timeline: wanted.point.as_ref().and_then(|point| point.timeline.clone()),
            site: key_restore::site(&self.context, self.backups()?, &self.running_config),
            subject,
            point: point.ok_or_else(|| invalid("point", "set snapshot, revision or time"))?,
            mode: Mode::of_flags(wanted.overwrite, wanted.exact),
            consent: wanted.consent.clone().map(key_restore::consent),
            start_revision: wanted.start_revision,
        };
        let request = OperationRequest {
            type_: "RestoreKeys",
            parameters: format!(
                "{:?}",
                (
                    &wanted.prefix,
                    &wanted.key,
                    &wanted.objects,
                    &wanted.point,
                    restore.mode,
                    &wanted.consent
                )
            ),
            request_id: &wanted.request_id,
        };
        let (file, request_id) = (self.key_names.clone(), wanted.request_id.clone());
        let operation = self.operations.start(&request, |progress| async move {
            let progress = ProgressReporter::new(move |message, done, total, unit| {
                progress.report(message, done, total, unit);
            });
            let summary = restore.run(&mut ReadKeys::default(), &progress).await;
            let summary = summary.map_err(|error| OperationFailure::from(&error))?;
            if let Err(error) = names::keep(&file, request_id, &summary.keys) {
                tracing::warn!(%error, "failed to save the names of the keys for druidctl");
            }

            Ok(operation::Result::RestoreKeys(Box::new(key_restore::result(
                summary,
            ))))
        });
        Ok(operation?)
    }

    /// Starts to hash the keys at `revision`, or at the current revision if that is 0.
    pub(super) fn start_hash(
        &self,
        revision: i64,
        request_id: &str,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        let maintenance = self.maintenance.clone();
        self.start_at_revision("HashKeyspace", revision, request_id, async move {
            let hash = maintenance.hash_keyspace(revision).await?;
            Ok(operation::Result::HashKeyspace(hash))
        })
    }

    /// Starts to compact the history at `revision`, or as far as is safe if that is 0.
    pub(super) fn start_compaction(
        &self,
        revision: i64,
        request_id: &str,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        let maintenance = self.maintenance.clone();
        self.start_at_revision("Compact", revision, request_id, async move {
            maintenance
                .compact(revision)
                .await
                .map(operation::Result::Compact)
        })
    }

    /// Starts an operation whose only parameter is a revision.
    fn start_at_revision(
        &self,
        type_: &'static str,
        revision: i64,
        request_id: &str,
        work: impl Future<Output = Result<operation::Result, MaintenanceError>> + Send + 'static,
    ) -> Result<watch::Receiver<Operation>, ApiError> {
        check_request_id(request_id)?;
        non_negative("revision", revision)?;
        let request = OperationRequest {
            type_,
            parameters: revision.to_string(),
            request_id,
        };
        let operation = self.operations.start(&request, |_| async move {
            work.await.map_err(|error| OperationFailure::from(&error))
        });
        Ok(operation?)
    }
}

fn invalid(parameter: &'static str, message: impl Into<String>) -> ApiError {
    ApiError::InvalidArgument {
        parameter,
        message: message.into(),
    }
}

fn require_no_marks(marks: SnapshotMarks) -> Result<(), ApiError> {
    if marks.is_final() {
        return Err(invalid(
            "final",
            "only a full snapshot can be marked as final (the cluster's last backup): request a full \
             snapshot, or omit this parameter",
        ));
    }
    if marks.accepts_fewer_keys {
        return Err(invalid(
            "acceptFewerKeys",
            "only a full snapshot can confirm that a drop in the number of keys is intended: request a full \
             snapshot, or omit this parameter",
        ));
    }
    Ok(())
}

fn check_request_id(request_id: &str) -> Result<(), ApiError> {
    if request_id.len() > MAX_REQUEST_ID_LENGTH {
        return Err(invalid(
            "requestId",
            format!("must not be longer than {MAX_REQUEST_ID_LENGTH} characters"),
        ));
    }
    Ok(())
}

fn non_negative(parameter: &'static str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value).map_err(|_| invalid(parameter, format!("{value} is negative")))
}

pub(super) fn snapshot(stored: &StoredSnapshot) -> Snapshot {
    let type_ = match stored.name.kind {
        SnapshotKind::Full => SnapshotType::Full,
        SnapshotKind::Delta => SnapshotType::Delta,
    };
    Snapshot {
        r#type: type_.into(),
        name: stored.name.to_string(),
        start_revision: stored.name.start_revision,
        end_revision: stored.name.last_revision,
        create_time: Some(std::time::SystemTime::from(stored.name.created_on).into()),
        size_bytes: i64::try_from(stored.object.size).unwrap_or(i64::MAX),
        r#final: stored.name.is_final,
        uncompressed_size_bytes: 0,
    }
}

/// Adds the uncompressed size, which the member's status has only for the newest full and delta snapshots.
fn with_uncompressed_size(mut snapshot: Snapshot, status: &EtcdMemberStatus) -> Snapshot {
    let mut newest = status
        .snapshots
        .last_full
        .iter()
        .chain(&status.snapshots.last_delta);
    let reported = newest.find(|reported| reported.name == snapshot.name);
    let size = reported.and_then(|reported| quantity::bytes(reported.size.as_ref()?).ok());
    snapshot.uncompressed_size_bytes = size.and_then(|size| size.try_into().ok()).unwrap_or(0);
    snapshot
}

fn restored_subject(wanted: &RestoreKeysRequest) -> Result<Subject, ApiError> {
    let objects = match (wanted.prefix.as_str(), wanted.key.as_str(), &wanted.objects) {
        (prefix, "", None) => return Ok(Subject::Keys(keys::selection(prefix, false))),
        ("", key, None) => return Ok(Subject::Keys(keys::selection(key, true))),
        ("", "", Some(_)) if wanted.exact => {
            return Err(invalid("exact", "applies only to keys, not to objects"));
        }
        ("", "", Some(objects)) => objects,
        _ => return Err(invalid("prefix", "set only one of prefix, key and objects")),
    };
    let scope = match objects.namespace.as_str() {
        "" if objects.all_namespaces => Scope::AllNamespaces,
        "" => Scope::NoNamespace,
        name => Scope::Namespace(name.to_owned()),
    };
    let registry = Registry::new(objects.etcd_prefix.as_deref().unwrap_or(Registry::DEFAULT_PREFIX));
    let selector = Selector::new(registry, scope, &objects.select).and_then(|selector| {
        selector.with_filter(objects.label_selector.as_deref(), objects.helm_release.as_deref())
    });
    Ok(Subject::Objects(Objects {
        selector: selector.map_err(|error| invalid("objects", error.to_string()))?,
        is_partial: objects.partial,
        known_keys: objects.known_keys.clone(),
    }))
}
