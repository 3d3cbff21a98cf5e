//! The third step of a reconcile: whether the objects are built from the spec, or stay as they are. Nothing is written.

pub(crate) mod pod_defaults;

use self::pod_defaults::pod_defaults;
use crate::{
    certificates::{Certificates, Faults},
    model::{cluster::ValidatedCluster, error::ReconcileError, operation::is_observed, progress::Progress},
    objects::context::StepContext,
    observe::{
        Mandate, Observed,
        takeover::{Move, held_image},
    },
    validate::{policy, validate},
};

pub(crate) enum Target<'a> {
    /// The cluster follows its spec. The progress is that of cert-manager.
    Spec(Box<ValidatedCluster>, Progress),
    /// The cluster moves between the operators.
    Move(Box<ValidatedCluster>, &'a Move),
    /// The objects stay, but for certificates, the clients' endpoints and a hibernation. Has the error of a failed spec.
    Keep(Option<ReconcileError>),
}

pub(crate) async fn target<'a>(
    ctx: StepContext<'_>,
    seen: &'a Observed<'_>,
    tls: &Certificates,
    faults: Faults,
) -> Target<'a> {
    let wanted = match faults.secrets {
        Some(error) => Err(error),
        None => of_mandate(ctx, seen, tls).await,
    };
    if wanted.is_err() || faults.issuer.is_some() {
        // Somebody may be about to correct a Secret.
        ctx.caches.recent_secrets.forget(seen.etcd);
    }
    match (wanted, faults.issuer) {
        (Ok(target), None) => target,
        (Err(error), None) => Target::Keep(Some(error)),
        // A spec that was reconciled before goes on with the existing certificates.
        (Ok(Target::Spec(cluster, _)), Some(error)) if is_observed(seen.etcd) => {
            Target::Spec(cluster, Progress::not_renewed(&error))
        }
        (Ok(target), Some(_)) if is_observed(seen.etcd) => target,
        // The issuer's error comes first: it explains a missing Secret.
        (_, Some(error)) => Target::Keep(Some(error.into())),
    }
}

async fn of_mandate<'a>(
    ctx: StepContext<'_>,
    seen: &'a Observed<'_>,
    tls: &Certificates,
) -> Result<Target<'a>, ReconcileError> {
    let (moving, referenced) = match (&seen.mandate, &tls.referenced) {
        (Mandate::Apply(moving), Some(referenced)) => (moving, referenced),
        (Mandate::Refused(refusal), _) => return Err(refusal.clone().into()),
        _ => return Ok(Target::Keep(None)),
    };
    let etcd = seen.etcd;
    let mut cluster = Box::new(validate(etcd, referenced, &ctx.config.images)?);
    policy::check_volumes(ctx.operator, etcd, &cluster.store.volumes)?;
    let of_move = etcd.spec.etcd_image().unwrap_or(&ctx.config.takeover_image);
    if let Some(image) = moving.as_ref().map(|_| of_move).or_else(|| held_image(ctx, etcd)) {
        image.clone_into(&mut cluster.images.etcd);
    }
    let has_store = matches!(etcd.spec.backup_store(), Ok(Some(_)));
    if ctx.config.start_empty_without_store && matches!(etcd.spec.backup_store(), Ok(None)) {
        cluster
            .steward
            .backup
            .start_empty_if_data_lost
            .get_or_insert(true);
    }
    cluster.steward.anonymous_snapshots = ctx.config.anonymous_snapshots && has_store;
    cluster.steward.snapshot_leases = ctx.config.snapshot_leases && has_store;
    let defaults = pod_defaults(ctx.operator, ctx.caches, etcd, &cluster).await?;
    *cluster = cluster.on_platform(&ctx.operator.platform, defaults);
    Ok(match moving {
        Some(moving) => Target::Move(cluster, moving),
        None => Target::Spec(cluster, Progress::Done),
    })
}
