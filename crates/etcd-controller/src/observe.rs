//! The first step of a reconcile: reads what exists of a cluster, and decides what the controller may do with it.
//! Nothing is written.
//!
//! The result is an [`Observed`], on which the later steps decide. Most of it comes from the caches. Pods and claims
//! aren't cached, so they are listed only if a decision may depend on them.
//!
//! # Invariants
//!
//! - The spec is applied only if the cluster is Druid's or switches operators, and the policy allows it. Otherwise two
//!   operators would overwrite each other's objects, or a tenant would bypass the policy.
//! - `None` in [`Observed::pods`] or [`Observed::claims`] means "not listed", and not "there are none".
//!
//! # Example
//!
//! Automatic reconciles are off, as under Gardener, and a user edits `storageClass`. The mode is
//! [`ReconcileMode::Deferred`], and no claims are listed. When the annotation requests a reconcile, the spec is to be
//! applied. Its generation is new, so the claims are listed, and `plan` can mark those of the old class.

mod outdated_steward;

use std::{sync::Arc, time::Duration};

use api::{
    AppliedState, MemberOrders,
    conditions::DATA_VOLUMES_READY,
    v1alpha1::{Etcd, EtcdMember},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod},
};
use kube::ResourceExt as _;
use operator::{policy::Refusal, reconcile::Guarded};
use process_basics::clock;
use reason_codes::Reason;

use crate::{
    model::{
        cluster::{ClientEndpoints, MemberObjects, Storage},
        error::ReconcileError,
        operation::{is_observed, is_suspended, may_reconcile_spec},
        outdated_steward::OutdatedSteward,
        pending_update::has_outdated_pods,
        raft_snapshots::{RaftSnapshotProgress, RaftSnapshots},
    },
    objects::{
        build::services::endpoints_of,
        context::StepContext,
        read::{
            claims::{Claims, Mark, list_claims},
            dereference::has_formed,
            pods::list_pods,
            stateful_set::{applied_storage, replicas, storage},
        },
    },
    takeover::{Findings, OperatorSwitch, Stage, assess},
    validate::policy,
};

/// What this reconcile may do with the spec, as users, the policy and etcd-druid allow it.
pub(crate) enum ReconcileMode {
    /// The spec is applied. During an operator switch, it is applied only as far as the pods of both operators allow.
    Apply(Option<Box<OperatorSwitch>>),
    /// The installation's policy refuses the spec.
    Refused(Refusal),
    /// The spec is suspended, or waits for a request or for the end of a recovery.
    Deferred,
    /// The cluster is etcd-druid's, or its operator switch is blocked. Its objects are left alone, and it is checked
    /// again after this time.
    Watch(Duration),
}

/// The state of one Etcd's cluster at the beginning of a reconcile.
pub(crate) struct Observed<'a> {
    pub(crate) etcd: &'a Etcd,
    /// Whether the cluster is Druid's, and no operator switch is under way.
    pub(crate) is_own: bool,
    pub(crate) is_update_halted: bool,
    pub(crate) mode: ReconcileMode,
    pub(crate) takeover: Findings,
    pub(crate) set: Option<StatefulSet>,
    /// The members' ConfigMap, as it was last applied.
    pub(crate) config: Option<ConfigMap>,
    /// The pods to which the client Service leads; `None` if the Service doesn't exist.
    pub(crate) endpoints: Option<ClientEndpoints>,
    /// The records of all members, also those that can't be decoded.
    pub(crate) members: Vec<Arc<Guarded<EtcdMember>>>,
    /// The members that have recorded a cluster ID.
    pub(crate) formed_members: Vec<Arc<EtcdMember>>,
    pub(crate) member_objects: MemberObjects,
    /// The members' pods; `None` if they weren't listed, because the StatefulSet's status says enough.
    pub(crate) pods: Option<Vec<Pod>>,
    /// The members' claims; `None` if they weren't listed, because nothing suggests that they differ from the spec.
    pub(crate) claims: Option<Claims>,
    /// While this is set, nothing is attempted but the update of the pods.
    pub(crate) outdated_steward: Option<OutdatedSteward>,
    pub(crate) raft_snapshots: Option<RaftSnapshots>,
    pub(crate) now: Timestamp,
}

/// Reads the state of the cluster, and decides what may be done with its spec.
pub(crate) async fn observe<'a>(
    ctx: StepContext<'_>,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &'a Etcd,
) -> Result<Observed<'a>, ReconcileError> {
    let (stage, takeover) = Box::pin(assess(ctx, etcd)).await?;
    let mut seen = Observed {
        etcd,
        is_update_halted: ctx.caches.update_halt.is_halted(),
        is_own: matches!(stage, Stage::Own),
        mode: mode(ctx, etcd, stage),
        takeover,
        set: ctx.caches.stateful_set(etcd).as_deref().cloned(),
        config: ctx.caches.applied_config(etcd),
        endpoints: ctx.caches.client_service(etcd).as_ref().map(endpoints_of),
        members: ctx.caches.members_of(etcd),
        formed_members: ctx.caches.formed_members(etcd),
        member_objects: ctx.member_objects(etcd),
        pods: None,
        claims: None,
        outdated_steward: None,
        raft_snapshots: raft_snapshots.get(&etcd.uid().unwrap_or_default()),
        now: clock::now(),
    };
    if seen.needs_claims() {
        seen.claims = Some(list_claims(ctx.client(), etcd).await?);
    }
    if seen.is_own && seen.needs_pods() {
        seen.pods = Some(list_pods(ctx.client(), etcd).await?);
    }
    seen.outdated_steward = outdated_steward::find(ctx, &seen);
    Ok(seen)
}

fn mode(ctx: StepContext<'_>, etcd: &Etcd, stage: Stage) -> ReconcileMode {
    let switch = match stage {
        Stage::Watched(pause) => return ReconcileMode::Watch(pause),
        Stage::Switching(switch) => Some(switch),
        Stage::Own if !is_suspended(etcd) && may_reconcile_spec(etcd, ctx.config.auto_reconcile) => None,
        Stage::Own => return ReconcileMode::Deferred,
    };
    match policy::check_spec(ctx.operator, &ctx.config.images, etcd, switch.is_some()) {
        Ok(()) => ReconcileMode::Apply(switch),
        Err(refusal) => ReconcileMode::Refused(refusal),
    }
}

impl Observed<'_> {
    /// Whether anything shows that the cluster has formed: a member's record, the Etcd's status, or a ready pod.
    pub(crate) fn has_formed(&self) -> bool {
        has_formed(self.etcd, &self.formed_members, self.set.as_ref())
    }

    /// Whether the members are to be stopped. An outdated steward may not be able to store a final snapshot, so its pod
    /// is updated first.
    pub(crate) fn is_to_hibernate(&self) -> bool {
        self.etcd.spec.replicas == 0 && self.outdated_steward.is_none()
    }

    /// Whether the cluster has formed and has pods, but none of them is ready.
    pub(crate) fn is_unready(&self) -> bool {
        let pods = self.set.as_ref().and_then(|set| set.status.as_ref());
        !self.formed_members.is_empty()
            && pods.is_some_and(|pods| pods.replicas > 0 && pods.ready_replicas.unwrap_or(0) == 0)
    }

    pub(crate) fn claim(&self, ordinal: u32) -> Option<&PersistentVolumeClaim> {
        self.claims.as_ref()?.get(&ordinal)
    }

    /// Whether the member's record has the order to leave. Only then does its steward not rejoin after a removal.
    pub(crate) fn is_ordered_to_leave(&self, member: &str) -> bool {
        let mut records = self.members.iter();
        records.any(|record| record.name_any() == member && MemberOrders::of(&**record).leaves)
    }

    /// Whether the claims have to be listed, because the spec is applied and they may have to change.
    ///
    /// A hibernated Etcd keeps its volumes as they are until it wakes up. An edit of the class or size must still mark
    /// its claims at once: the edit can't be detected any more once the StatefulSet has recorded it.
    fn needs_claims(&self) -> bool {
        let (etcd, wanted) = (self.etcd, self.etcd.spec.replicas);
        let runs = wanted > 0 || self.set.as_ref().map(replicas) > Some(0);
        // A new Etcd has no claims to change, unless it has one member: it may find the claim of a spare member that an
        // earlier Etcd of this name has left.
        let is_edited = !is_observed(etcd) && (self.set.is_some() || self.config.is_some() || wanted == 1);
        let differs =
            |found: Option<Storage>| found.is_some() && found != Storage::wanted_by(&etcd.spec).ok();
        let set = self.set.as_ref();
        // Only the custodian watches the claims, so its condition has to tell whether they differ from the spec.
        let may_differ = etcd.condition(DATA_VOLUMES_READY).is_some_and(|volumes| {
            !Reason::is_among(
                &volumes.reason,
                &[
                    Reason::VolumesBound,
                    Reason::VolumeOutgrown,
                    Reason::VolumeClaimNotFound,
                ],
            )
        });
        let may_have_spare = wanted == 1 && self.members.len() > 1;
        let may_change = is_edited || differs(set.and_then(storage)) || may_differ || may_have_spare;
        matches!(self.mode, ReconcileMode::Apply(None))
            && ((runs && may_change) || differs(set.and_then(applied_storage)))
    }

    /// Whether the pods have to be listed, because the StatefulSet's status doesn't say enough about them.
    fn needs_pods(&self) -> bool {
        if outdated_steward::suspects(self).next().is_some() {
            return true;
        }
        // A replacement of volumes depends on the pods of single members.
        if self
            .claims
            .iter()
            .flatten()
            .any(|(_, claim)| Mark::of(claim).is_some())
        {
            return true;
        }
        let is_forming = !self.has_formed() && self.etcd.spec.replicas > 0;
        match &self.set {
            // A change of etcd's version may have to be prepared with the image of an old pod.
            Some(set) if has_outdated_pods(set) && AppliedState::of(set).awaited_etcd_image.is_some() => true,
            // An etcd may serve in an unready pod, and the pods of a failed first start may still terminate.
            Some(set) => self.is_unready() || (is_forming && replicas(set) == 0),
            // Pods outlive a StatefulSet that was deleted without them.
            None => !self.formed_members.is_empty() || (is_forming && self.config.is_some()),
        }
    }
}
