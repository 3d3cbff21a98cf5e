//! Takes a cluster over from etcd-druid, and hands it back. See docs/design/0033-takeover.md.
//!
//! Either move gives the StatefulSet the other operator's pod template, and leaves the pods to the usual rollout. Meanwhile
//! the other objects suit pods of both kinds, and [`Move::apply`] takes the place of planning and applying the spec.

mod checks;
mod decision;
mod field_managers;
mod objects;
mod record;
mod snapshot;
mod steps;

use api::{
    Namespaced, names,
    takeover::{Operator, object_name, taken_over},
    v1alpha1::{Condition, ConditionStatus, Etcd},
};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};
use kube::{Api, ResourceExt as _};
use operator::{
    RequestError,
    apply::{Applicable, Applier},
    children::{controller_of, delete, is_controlled_by},
    request_error,
};
use serde_json::json;
use service::error_chain;

pub(crate) use self::decision::{Move, Stage};
use self::{
    checks::{ETCD_3_5, Situation},
    record::{Phase, Record},
};
use crate::{
    cluster::ValidatedCluster,
    config::Config,
    context::StepContext,
    error::ReconcileError,
    etcd_version::{EtcdVersion, MemberVersions},
    observe::{
        caches::Caches, dereference::dereference, pods::list_pods, stateful_set::has_template_of_etcd_druid,
    },
    policy,
    validate::validate,
};

/// Owns the condition `TakenOver`, which is also written while the rest of the status is still etcd-druid's.
const FIELD_MANAGER: &str = "etcd-controller-takeover";

/// Finds out whose the cluster is and where it moves, and reports that in the condition `TakenOver`.
pub(crate) async fn assess(
    ctx: StepContext<'_>,
    config: &Config,
    etcd: &Etcd,
) -> Result<Stage, ReconcileError> {
    let name = names::stateful_set(&etcd.name_any());
    let cached = ctx.caches.stateful_sets.get(&etcd.namespace_any(), &name);
    let is_concerned = etcd.wanted_operator().is_some()
        || etcd.is_of_etcd_druid()
        || etcd.condition(taken_over::TYPE).is_some()
        || Record::cached(ctx.caches, etcd).is_some()
        || cached.is_some_and(|set| set.0.as_ref().is_ok_and(has_template_of_etcd_druid));
    if !is_concerned {
        return Ok(Stage::Own);
    }
    let seen = Box::pin(observe(ctx, config, etcd)).await?;
    let (stage, condition) = decision::decide(etcd, &seen);
    if let (Stage::Own, Some(record), Some(versions)) = (&stage, &seen.record, &seen.versions)
        && versions.lowest.release() > ETCD_3_5
    {
        // The record would hold a cluster whose EtcdMembers are lost at a version that can't read its data.
        delete(ctx.client(), &record.config_map(etcd)).await?;
    }
    if let Some(condition) = condition {
        report(ctx, etcd, condition).await?;
    }
    Ok(stage)
}

/// The caches do for a cluster that has arrived. A move reads from the API server: each step depends on the last.
async fn observe(ctx: StepContext<'_>, config: &Config, etcd: &Etcd) -> Result<Situation, ReconcileError> {
    let mut seen = Situation {
        set: ctx.caches.stateful_set(etcd),
        record: Record::cached(ctx.caches, etcd),
        versions: MemberVersions::of(&ctx.caches.formed_members(etcd)),
        now: Timestamp::now(),
        ..Situation::default()
    };
    let has_arrived = seen.set.is_some()
        && seen
            .record
            .as_ref()
            .is_none_or(|record| record.phase == Phase::TakenOver)
        && !seen.has_their_template()
        && !etcd.is_of_etcd_druid();
    if has_arrived && etcd.wanted_operator() != Some(Operator::EtcdDruid) {
        return Ok(seen);
    }
    let name = etcd.name_any();
    let set: Option<StatefulSet> = read(ctx, etcd, &names::stateful_set(&name)).await?;
    seen.set = set.filter(|set| controller_of(set).is_none() || is_controlled_by(set, etcd));
    let record: Option<ConfigMap> = read(ctx, etcd, &object_name(&name)).await?;
    seen.record = record.and_then(|record| Record::decode(&record, etcd));
    if seen.record.is_some() {
        seen.pods = list_pods(ctx.client(), etcd).await?;
    }
    if seen.has_their_template() {
        seen.config = read(ctx, etcd, &names::config_map(&name)).await?;
        let referenced = dereference(ctx.client(), ctx.caches, etcd).await?;
        seen.spec_error = match validate(etcd, &referenced, &config.images) {
            Ok(cluster) => policy::check_volumes(ctx.operator, etcd, &cluster.store.volumes)
                .err()
                .map(|refusal| refusal.to_string()),
            Err(error) => Some(error_chain(&error)),
        };
    }
    if let Err(refusal) = policy::check_spec(ctx.operator, &config.images, etcd, true) {
        seen.spec_error = Some(refusal.to_string());
    }
    Ok(seen)
}

async fn read<K: Applicable>(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    name: &str,
) -> Result<Option<K>, RequestError> {
    let api = Api::<K>::namespaced(ctx.client().clone(), &etcd.namespace_any());
    api.get_opt(name)
        .await
        .map_err(request_error(format!("read {} {name}", K::kind(&()))))
}

async fn report(ctx: StepContext<'_>, etcd: &Etcd, condition: Condition) -> Result<(), ReconcileError> {
    let previous = etcd.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let condition = condition
        .observed(etcd.metadata.generation)
        .since(previous, Timestamp::now());
    let applier = Applier::new(ctx.client().clone(), FIELD_MANAGER);
    applier
        .apply_status(etcd, &json!({"conditions": [condition]}), &["conditions"])
        .await?;
    let is_news = etcd
        .condition(taken_over::TYPE)
        .is_some_and(|last| last.reason != condition.reason);
    if is_news && condition.status != ConditionStatus::Unknown {
        ctx.operator
            .events
            .normal(etcd, "Takeover", &condition.reason, condition.message.clone())
            .await;
    }
    Ok(())
}

/// The image of etcd 3.5, if a cluster from etcd-druid has to run it in place of the image that it would get. Data that no
/// steward has seen may be of 3.4, and a later default would close the way back, which the label keeps open.
pub(crate) fn held_image<'a>(caches: &Caches, config: &'a Config, etcd: &Etcd) -> Option<&'a str> {
    Record::cached(caches, etcd)?;
    let own = etcd.spec.etcd_image();
    let is_held = if let Some(running) = MemberVersions::of(&caches.formed_members(etcd)) {
        running.highest.release() <= ETCD_3_5 && own.is_none() && etcd.wanted_operator().is_some()
    } else {
        let applied = caches
            .stateful_set(etcd)
            .as_ref()
            .and_then(checks::template_version);
        applied <= Some(ETCD_3_5)
            && own.and_then(EtcdVersion::of_image).map(EtcdVersion::release) != Some(ETCD_3_5)
    };
    is_held.then_some(config.takeover_image.as_str())
}

/// Gives the cluster its [`held_image`].
pub(crate) fn hold_version(
    ctx: StepContext<'_>,
    config: &Config,
    etcd: &Etcd,
    cluster: &mut ValidatedCluster,
) {
    if let Some(image) = held_image(ctx.caches, config, etcd) {
        cluster.images.etcd = ctx.operator.platform.image(image);
    }
}
