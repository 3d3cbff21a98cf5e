//! Takes the snapshot that is required before a hibernation, a change of etcd's minor version, or a hand-back, and after
//! an update of Druid.
//!
//! # Invariants
//!
//! - The snapshot goes to the store that the spec names, with the keys that its Secrets have. Otherwise it could be in
//!   a place that nobody restores from, or be unreadable.
//! - Requests are idempotent: the same ID finds the same snapshot, even after a restart of this controller. The ID
//!   changes with the spec, with the Secrets, and after each failure.
//!
//! # Example
//!
//! One edit names another bucket and sets `replicas` to 0. The backup owner still has the old store, so it refuses the
//! request. The snapshot counts as running for up to five minutes, in which pods may be replaced. Once the owner has
//! the new store, it accepts the same request.

use std::{fmt, time::Duration};

use api::{etcd_version::EtcdVersion, labels::annotation, v1alpha1::Etcd};
use jiff::Timestamp;
use kube::ResourceExt as _;
use operator::cache::decoded;
use process_basics::error_chain;
use reason_codes::Reason;
use steward_client::{
    StewardError,
    backup_owner::{SnapshotProgress, advance_snapshot},
    locator,
};
use steward_proto::v1::{CreateSnapshotRequest, SnapshotType};
use tokio::time::Instant;

use crate::{
    model::progress::Progress,
    objects::{context::StepContext, read::backup_secrets::read_backup_secrets},
};

/// How long to wait for the members to get a new store or new keys. Some changes need new pods.
const STORE_TIMEOUT: Duration = Duration::from_mins(5);

/// The change that a snapshot is taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Shows that backups work, before a hibernation takes anything from clients.
    BeforeHibernation,
    /// The final snapshot, from the database of the stopped member with this ordinal.
    Hibernation { ordinal: u32, applied_index: u64 },
    /// The members change to this minor version of etcd.
    Version(EtcdVersion),
    /// The cluster goes back to etcd-druid.
    HandBack,
    /// Shows that backups work with the setup that the members were given at this time.
    Update(Timestamp),
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BeforeHibernation => f.write_str("before-hibernation"),
            Self::Hibernation {
                ordinal,
                applied_index,
            } => write!(f, "hibernation-{ordinal}-{applied_index}"),
            Self::HandBack => f.write_str("hand-back"),
            Self::Update(time) => write!(f, "update-{}", time.as_second()),
            Self::Version(version) => write!(f, "etcd-{version}"),
        }
    }
}

/// The store in which a snapshot is required. `None` if the Etcd has no store, or the annotation skips the snapshot.
pub(crate) fn required_store(etcd: &Etcd) -> Option<String> {
    etcd.backup_access()
        .map(|access| access.store)
        .filter(|_| !etcd.annotations().contains_key(annotation::SKIP_SNAPSHOT))
}

/// The second store if the Etcd hibernates, and otherwise an empty string. The snapshot has to reach that store too,
/// because no steward copies to it once the pods are gone.
pub(crate) fn required_secondary_store(etcd: &Etcd) -> String {
    let secondary = etcd
        .spec
        .backup
        .secondary_access(None)
        .filter(|_| etcd.spec.replicas == 0);
    secondary.map_or_default(|access| access.store)
}

/// Starts or polls the snapshot for `purpose`. Returns `None` if [`required_store`] requires none.
pub(crate) async fn require_snapshot(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    purpose: Purpose,
) -> Result<Option<SnapshotProgress>, StewardError> {
    let Some(store) = required_store(etcd) else {
        return Ok(None);
    };
    let uid = etcd.uid().unwrap_or_default();
    // Back off after a failure: watches may trigger the next reconcile at once.
    if let Some(message) = ctx.attempts.recent_failure(&uid) {
        return Ok(Some(SnapshotProgress::Failed(message)));
    }
    let secrets = match read_backup_secrets(ctx.client(), etcd).await {
        Ok(secrets) => secrets.fingerprint(),
        Err(error) => return Ok(Some(SnapshotProgress::Failed(error_chain(&error)))),
    };
    let generation = etcd.metadata.generation.unwrap_or(0);
    // A delta is enough to check the backups before a hibernation. But after a failure, only a full snapshot shows that
    // another attempt is worth stopping etcd.
    let is_delta = purpose == Purpose::BeforeHibernation && ctx.attempts.failures(&uid) == 0;
    let type_ = if is_delta {
        SnapshotType::Delta
    } else {
        SnapshotType::Full
    };
    let request = CreateSnapshotRequest {
        r#type: type_.into(),
        r#final: matches!(purpose, Purpose::Hibernation { .. }),
        accept_fewer_keys: false,
        // The ID includes the Secrets, so that a snapshot doesn't count if they change while it is taken.
        request_id: format!(
            "{purpose}-{uid}-{generation}-{}-{secrets}",
            ctx.attempts.failures(&uid)
        ),
        r#async: true,
        store,
        secondary_store: required_secondary_store(etcd),
        secrets,
        compression: match purpose {
            Purpose::HandBack => etcd
                .spec
                .backup
                .clone()
                .readable_by_etcd_druid()
                .compression_name(),
            _ => String::new(),
        },
    };
    let stewards = match purpose {
        Purpose::Hibernation { ordinal, .. } => vec![locator::location(etcd, ordinal)],
        _ => locator::by_rank(etcd, &decoded(ctx.caches.members_of(etcd))),
    };
    let earlier = ctx.attempts.started(&uid, &request.request_id);
    let earlier = earlier.map(|started| (started.steward, started.operation.id));
    let started = match advance_snapshot(ctx.stewards, &stewards, &request, earlier).await {
        Ok(started) => started,
        Err(error) => return after_refusal(ctx, &uid, &request.request_id, error).map(Some),
    };
    let progress = SnapshotProgress::of(&started.operation);
    ctx.attempts.start(&uid, request.request_id, started);
    if let SnapshotProgress::Failed(message) = &progress {
        ctx.attempts.fail(&uid, message);
    }
    Ok(Some(progress))
}

/// The state of a snapshot that no steward has accepted. It counts as running for up to [`STORE_TIMEOUT`] while the
/// members get the new store. After that, or for any other cause, it has failed if the backup owner refused it, and
/// `error` is returned if no owner answered.
fn after_refusal(
    ctx: StepContext<'_>,
    uid: &str,
    request_id: &str,
    error: StewardError,
) -> Result<SnapshotProgress, StewardError> {
    let reason = error.given_reason();
    let has_other_store = error.has_reason(Reason::OtherStore);
    let owner_has_refused = reason.is_some_and(|reason| reason != Reason::NotOwner);

    let waited = ctx
        .attempts
        .await_store(uid, request_id, has_other_store, Instant::now());
    // A steward doesn't answer while it starts again with its new store.
    let may_get_store = has_other_store || !owner_has_refused;
    if may_get_store && waited.is_some_and(|waited| waited < STORE_TIMEOUT) {
        Ok(SnapshotProgress::Running)
    } else if owner_has_refused {
        Ok(SnapshotProgress::Failed(error_chain(&error)))
    } else {
        Err(error)
    }
}

/// The progress while a required snapshot runs. `Preparing` pauses the rollout, and `UnderWay` lets it replace pods.
pub(crate) fn while_snapshot_runs(ctx: StepContext<'_>, etcd: &Etcd, description: String) -> Progress {
    let uid = etcd.uid().unwrap_or_default();
    if ctx.attempts.awaits_store(&uid) {
        // Only new pods have the credentials of another store.
        Progress::UnderWay(format!(
            "{description}. Waiting until the members use the backup store and the keys in the spec"
        ))
    } else if ctx.attempts.failures(&uid) > 0 {
        // After a failure, the rollout may bring the change that repairs the backups.
        Progress::UnderWay(description)
    } else {
        // Replacing a pod could interrupt the snapshot.
        Progress::Preparing(description)
    }
}
