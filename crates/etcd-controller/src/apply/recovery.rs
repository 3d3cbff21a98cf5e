//! Passes a recovery on from the status of the Etcd to its members, whose stewards can't read the Etcd. See
//! docs/design/0031-quorum-loss-recovery.md.

use api::{
    labels::annotation,
    v1alpha1::{Etcd, EtcdMember, Recovery, RecoveryPhase},
};
use kube::ResourceExt as _;
use operator::{RequestError, reconcile::Guarded};
use serde_json::json;

use crate::{children::members::annotate_member, context::StepContext};

/// Annotates the members with the Etcd's recovery, even while the Etcd is suspended: a person has asked for it.
pub(crate) async fn pass_on_recovery(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(), RequestError> {
    // Members need no order to join the new cluster, or to start on their data.
    let recovery = etcd
        .recovery()
        .filter(|recovery| !matches!(recovery.phase, RecoveryPhase::Joining | RecoveryPhase::Resuming));
    let wanted = recovery.map(Recovery::to_annotation);
    let mut members = ctx.caches.members_of(etcd);
    // After an abort, the others must not start while this one can still complete the new cluster.
    members.sort_by_key(|member| !restores(member));
    for member in members {
        if member.annotations().get(annotation::RECOVERY) != wanted.as_ref() {
            let annotations = json!({annotation::RECOVERY: wanted});
            annotate_member(
                ctx,
                etcd,
                &member.name_any(),
                &annotations,
                "pass a recovery on to a member",
            )
            .await?;
        }
    }
    Ok(())
}

fn restores(member: &Guarded<EtcdMember>) -> bool {
    let annotation = member.annotations().get(annotation::RECOVERY);
    let recovery = annotation.and_then(|annotation| Recovery::from_annotation(annotation));
    recovery.is_some_and(|recovery| recovery.restoring_member == member.name_any())
}
