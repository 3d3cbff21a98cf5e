//! The first step of a reconcile: what exists, and what the controller may do about it. Nothing is written.

pub(crate) mod takeover;

use std::{sync::Arc, time::Duration};

use api::{
    MemberOrders,
    conditions::data_volumes_ready,
    v1alpha1::{Etcd, EtcdMember},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod},
};
use kube::ResourceExt as _;
use operator::{policy::Refusal, reconcile::Guarded};
use service::clock;

use self::takeover::{Move, Stage};
use crate::{
    model::{
        cluster::{ClientEndpoints, MemberObjects, Storage},
        error::ReconcileError,
        operation::{is_observed, is_suspended, may_reconcile_spec},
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
    validate::policy,
};

/// What users, the policy and etcd-druid allow in this reconcile.
pub(crate) enum Mandate {
    /// The spec is applied, during a move between the operators only as far as pods of both kinds allow.
    Apply(Option<Box<Move>>),
    Refused(Refusal),
    /// The spec is suspended, or waits for a request or for the end of a recovery.
    Deferred,
    /// The cluster is etcd-druid's, and is looked at again after this time.
    Watch(Duration),
}

pub(crate) struct Observed<'a> {
    pub(crate) etcd: &'a Etcd,
    /// Whether the cluster is Druid's, and doesn't move.
    pub(crate) is_own: bool,
    pub(crate) mandate: Mandate,
    pub(crate) takeover: takeover::Findings,
    pub(crate) set: Option<StatefulSet>,
    pub(crate) config: Option<ConfigMap>,
    /// Where the client Service leads, if it exists.
    pub(crate) endpoints: Option<ClientEndpoints>,
    /// The records of all members, also those that can't be decoded.
    pub(crate) members: Vec<Arc<Guarded<EtcdMember>>>,
    pub(crate) formed_members: Vec<Arc<EtcdMember>>,
    pub(crate) member_objects: MemberObjects,
    /// `None` if they weren't listed, because the StatefulSet says enough about them.
    pub(crate) pods: Option<Vec<Pod>>,
    /// `None` if they weren't listed, because nothing suggests that they differ from the spec.
    pub(crate) claims: Option<Claims>,
    pub(crate) raft_snapshots: Option<RaftSnapshots>,
    pub(crate) now: Timestamp,
}

pub(crate) async fn observe<'a>(
    ctx: StepContext<'_>,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &'a Etcd,
) -> Result<Observed<'a>, ReconcileError> {
    let (stage, takeover) = Box::pin(takeover::assess(ctx, etcd)).await?;
    let mut seen = Observed {
        etcd,
        is_own: matches!(stage, Stage::Own),
        mandate: mandate(ctx, etcd, stage),
        takeover,
        set: ctx.caches.stateful_set(etcd).as_deref().cloned(),
        config: ctx.caches.applied_config(etcd),
        endpoints: ctx.caches.client_service(etcd).as_ref().map(endpoints_of),
        members: ctx.caches.members_of(etcd),
        formed_members: ctx.caches.formed_members(etcd),
        member_objects: ctx.member_objects(etcd),
        pods: None,
        claims: None,
        raft_snapshots: raft_snapshots.get(&etcd.uid().unwrap_or_default()),
        now: clock::now(),
    };
    if seen.needs_claims() {
        seen.claims = Some(list_claims(ctx.client(), etcd).await?);
    }
    if seen.is_own && seen.needs_pods() {
        seen.pods = Some(list_pods(ctx.client(), etcd).await?);
    }
    Ok(seen)
}

fn mandate(ctx: StepContext<'_>, etcd: &Etcd, stage: Stage) -> Mandate {
    let moving = match stage {
        Stage::Watched(pause) => return Mandate::Watch(pause),
        Stage::Moving(moving) => Some(moving),
        Stage::Own if !is_suspended(etcd) && may_reconcile_spec(etcd, ctx.config.auto_reconcile) => None,
        Stage::Own => return Mandate::Deferred,
    };
    match policy::check_spec(ctx.operator, &ctx.config.images, etcd, moving.is_some()) {
        Ok(()) => Mandate::Apply(moving),
        Err(refusal) => Mandate::Refused(refusal),
    }
}

impl Observed<'_> {
    pub(crate) fn has_formed(&self) -> bool {
        has_formed(self.etcd, &self.formed_members, self.set.as_ref())
    }

    /// Whether members that have formed a cluster have pods, and none of those is ready.
    pub(crate) fn is_unready(&self) -> bool {
        let pods = self.set.as_ref().and_then(|set| set.status.as_ref());
        !self.formed_members.is_empty()
            && pods.is_some_and(|pods| pods.replicas > 0 && pods.ready_replicas.unwrap_or(0) == 0)
    }

    pub(crate) fn claim(&self, ordinal: u32) -> Option<&PersistentVolumeClaim> {
        self.claims.as_ref()?.get(&ordinal)
    }

    /// Whether the record of this member has the order, so that its steward won't have it join again.
    pub(crate) fn is_ordered_to_leave(&self, member: &str) -> bool {
        let mut records = self.members.iter();
        records.any(|record| record.name_any() == member && MemberOrders::of(&**record).leaves)
    }

    /// An Etcd that hibernates keeps its volumes as they are until it wakes up, but an edit must mark them at once.
    fn needs_claims(&self) -> bool {
        let (etcd, wanted) = (self.etcd, self.etcd.spec.replicas);
        let runs = wanted > 0 || self.set.as_ref().map(replicas) > Some(0);
        // A new Etcd with one member may find the claim of a spare one.
        let is_edited = !is_observed(etcd) && (self.set.is_some() || self.config.is_some() || wanted == 1);
        let differs =
            |found: Option<Storage>| found.is_some() && found != Storage::wanted_by(&etcd.spec).ok();
        let set = self.set.as_ref();
        // Only the custodian watches the claims.
        let may_differ = etcd.condition(data_volumes_ready::TYPE).is_some_and(|volumes| {
            ![
                data_volumes_ready::BOUND,
                data_volumes_ready::OUTGROWN,
                data_volumes_ready::CLAIM_NOT_FOUND,
            ]
            .contains(&volumes.reason.as_str())
        });
        let may_have_spare = wanted == 1 && self.members.len() > 1;
        let may_change = is_edited || differs(set.and_then(storage)) || may_differ || may_have_spare;
        matches!(self.mandate, Mandate::Apply(None))
            && ((runs && may_change) || differs(set.and_then(applied_storage)))
    }

    /// Pods outlive a StatefulSet that was deleted without them, and those of a failed start may still terminate.
    fn needs_pods(&self) -> bool {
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
            Some(set) => self.is_unready() || (is_forming && replicas(set) == 0),
            None => !self.formed_members.is_empty() || (is_forming && self.config.is_some()),
        }
    }
}
