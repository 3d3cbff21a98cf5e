//! The writes of a move. Each can be repeated, and the record comes before those that depend on it.

mod conditions;
mod field_managers;
mod objects;
mod snapshot;

use api::{
    Namespaced,
    labels::annotation,
    v1alpha1::{Etcd, LastOperationState},
};
use kube::ResourceExt as _;
use operator::children::{delete, is_controlled_by};
use serde_json::{Map, Value, json};

use self::{
    field_managers::{adopt, release_status},
    objects::for_both,
};
use crate::{
    execute::apply,
    model::{
        cluster::{Layout, ValidatedCluster},
        error::{ChildError, ReconcileError},
        ownership::is_applied,
        progress::Progress,
    },
    objects::{
        build::{Objects, build},
        context::StepContext,
        read::stateful_set::{has_template_of_etcd_druid, replicas},
        requests::patch,
        write::apply_child,
    },
    observe::takeover::{
        checks::is_settled,
        decision::Move,
        record::{Phase, Record},
    },
};

const TAKING_OVER: &str = "Druid's pods replace those of etcd-druid, one at a time";
const HANDING_BACK: &str = "etcd-druid's pods replace those of Druid, one at a time";

/// What Druid records in a member's Lease. It would be outdated at the next takeover.
const LEASE_ANNOTATIONS: [&str; 4] = [
    annotation::RAFT_INDEX,
    annotation::RAFT_INDEX_ETCD_UID,
    annotation::MEMBER_STATUS,
    annotation::WANTED_CONFIG_HASH,
];

impl Move {
    /// Takes the objects one step towards the other operator.
    pub(crate) async fn apply(
        &self,
        ctx: StepContext<'_>,
        etcd: &Etcd,
        cluster: &ValidatedCluster,
        layout: &Layout,
    ) -> Result<Progress, ReconcileError> {
        let goes_back = self.record.phase == Phase::HandingBack;
        if self.needs_snapshot && replicas(&self.set) > 0 {
            let progress = if goes_back {
                snapshot::before_hand_back(ctx, etcd).await
            } else {
                Box::pin(snapshot::before_takeover(ctx, etcd, cluster)).await?
            };
            if progress != Progress::Done {
                return Ok(progress);
            }
        }
        if goes_back {
            // The policy would select etcd-druid's pods too, and keep their operator out.
            Box::pin(apply::network_policy(ctx, etcd, None)).await?;
        }
        if goes_back && self.has_arrived && is_settled(&self.set) {
            return Box::pin(self.leave(ctx, etcd)).await;
        }
        save(ctx, etcd, &self.record).await?;
        let is_taken_over = self.has_arrived && !goes_back;
        let objects = if is_taken_over {
            build(cluster, layout)?
        } else {
            for_both(cluster, layout, &self.record)?
        };
        if has_template_of_etcd_druid(&self.set) {
            Box::pin(snapshot::delete_pod(ctx, etcd)).await?;
            Box::pin(release_status(ctx.operator, etcd)).await?;
            Box::pin(adopt_fields(ctx, &objects)).await?;
        }
        Box::pin(apply::objects(ctx, etcd, layout, objects)).await?;
        if is_taken_over {
            save(ctx, etcd, &self.record.with_phase(Phase::TakenOver)).await?;
        }
        let step = if goes_back { HANDING_BACK } else { TAKING_OVER };
        Ok(Progress::UnderWay(step.to_owned()))
    }

    /// Ends a hand-back. The record goes last, when the status has the end: nothing is reported afterwards.
    async fn leave(&self, ctx: StepContext<'_>, etcd: &Etcd) -> Result<Progress, ReconcileError> {
        let namespace = etcd.namespace_any();
        for member in ctx.caches.etcd_members_of(etcd) {
            delete(ctx.client(), &*member).await?;
        }
        let removal: Map<_, _> = LEASE_ANNOTATIONS
            .into_iter()
            .map(|key| (key.to_owned(), Value::Null))
            .collect();
        let fields = json!({"metadata": {"annotations": removal}});
        for lease in ctx.caches.leases.owned_by(&namespace, &etcd.name_any()) {
            if let Ok(lease) = &lease.0
                && is_controlled_by(lease, etcd)
                && removal.keys().any(|key| lease.annotations().contains_key(key))
            {
                patch(ctx.client(), lease, &fields, "hand a Lease back").await?;
            }
        }
        if is_applied(&self.set) {
            apply::stateful_set::hand_back(ctx, &self.set).await?;
            return Ok(Progress::UnderWay(HANDING_BACK.to_owned()));
        }
        let reported = etcd
            .status
            .as_ref()
            .and_then(|status| status.last_operation.as_ref());
        if reported.is_none_or(|last| last.state != LastOperationState::Processing) {
            delete(ctx.client(), &self.record.config_map(etcd)).await?;
        }
        Ok(Progress::Done)
    }
}

async fn save(ctx: StepContext<'_>, etcd: &Etcd, record: &Record) -> Result<(), ChildError> {
    apply_child(ctx.operator, &ctx.caches.config_maps, &record.config_map(etcd))
        .await
        .map(drop)
}

/// Of the other objects, an apply replaces all that etcd-druid has written.
async fn adopt_fields(ctx: StepContext<'_>, objects: &Objects) -> Result<(), ChildError> {
    adopt(ctx.operator, &objects.config_map).await?;
    adopt(ctx.operator, &objects.peer_service).await?;
    adopt(ctx.operator, &objects.client_service).await?;
    if let Some(budget) = &objects.disruption_budget {
        adopt(ctx.operator, budget).await?;
    }
    adopt(ctx.operator, &objects.stateful_set).await
}
