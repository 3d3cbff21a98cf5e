//! Takes a cluster over from etcd-druid, and hands it back. See docs/design/0033-takeover.md.
//!
//! Either move gives the StatefulSet the other operator's pod template, and leaves the pods to the usual rollout. Meanwhile
//! the other objects suit pods of both kinds.

pub(crate) mod checks;
pub(crate) mod decision;
pub(crate) mod record;

use std::time::Duration;

use api::{
    Namespaced,
    labels::annotation::{ALLOW_UPGRADE, USE_DEFAULT_VERSION},
    names,
    takeover::{Operator, STOPPED_AFTER, object_name, taken_over},
    v1alpha1::{Condition, Etcd},
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};
use kube::ResourceExt as _;
use operator::children::{controller_of, is_controlled_by};
use service::{clock, error_chain};

pub(crate) use self::decision::{Move, Stage};
use self::{
    checks::{ETCD_3_5, Situation, consents},
    record::{Phase, Record},
};
use crate::{
    model::{
        error::ReconcileError,
        etcd_version::{EtcdVersion, MemberVersions},
    },
    objects::{
        context::StepContext,
        read::{dereference::dereference, pods::list_pods, stateful_set::has_template_of_etcd_druid},
        requests::get,
    },
    validate::{policy, validate},
};

/// What [`assess`] has found besides the stage.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) taken_over: Option<Condition>,
    pub(crate) sole_operator: Option<Condition>,
    pub(crate) awaits_upgrade_consent: bool,
    /// A record that would hold a cluster whose EtcdMembers are lost at a version that can't read its data.
    pub(crate) outdated_record: Option<ConfigMap>,
}

/// Finds out whose the cluster is and where it moves.
pub(crate) async fn assess(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(Stage, Findings), ReconcileError> {
    let name = names::stateful_set(&etcd.name_any());
    let cached = ctx.caches.stateful_sets.get(&etcd.namespace_any(), &name);
    let is_concerned = etcd.wanted_operator().is_some()
        || etcd.is_of_etcd_druid()
        || etcd.condition(taken_over::TYPE).is_some()
        || Record::cached(ctx.caches, etcd).is_some()
        || cached.is_some_and(|set| set.0.as_ref().is_ok_and(has_template_of_etcd_druid));
    if !is_concerned {
        let findings = Findings {
            sole_operator: decision::sole_operator(etcd, true, clock::now()),
            ..Findings::default()
        };
        return Ok((Stage::Own, findings));
    }
    let seen = Box::pin(observe(ctx, etcd)).await?;
    let (stage, taken_over) = decision::decide(etcd, &seen);
    let is_druids = matches!(stage, Stage::Own) || seen.record.is_some();
    let awaits_upgrade_consent = matches!(stage, Stage::Watched(_))
        && !seen.may_upgrade
        && seen.new_record(etcd).is_some_and(|record| record.upgrades);
    let is_upgraded = seen
        .versions
        .is_some_and(|running| running.lowest.release() > ETCD_3_5);
    let record = seen.record.filter(|_| is_upgraded && matches!(stage, Stage::Own));
    let findings = Findings {
        taken_over,
        sole_operator: decision::sole_operator(etcd, is_druids, seen.now),
        awaits_upgrade_consent,
        outdated_record: record.map(|record| record.config_map(etcd)),
    };
    Ok((stage, findings))
}

/// The caches do for a cluster that has arrived. A move reads from the API server: each step depends on the last.
async fn observe(ctx: StepContext<'_>, etcd: &Etcd) -> Result<Situation, ReconcileError> {
    let mut seen = Situation {
        set: ctx.caches.stateful_set(etcd).as_deref().cloned(),
        record: Record::cached(ctx.caches, etcd),
        versions: MemberVersions::of(&ctx.caches.formed_members(etcd)),
        may_upgrade: ctx.config.takeover.allow_etcd_upgrade || consents(etcd, ALLOW_UPGRADE),
        now: clock::now(),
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
    let set: Option<StatefulSet> = get(ctx.client(), etcd, &names::stateful_set(&name)).await?;
    seen.set = set.filter(|set| controller_of(set).is_none() || is_controlled_by(set, etcd));
    let record: Option<ConfigMap> = get(ctx.client(), etcd, &object_name(&name)).await?;
    seen.record = record
        .and_then(|record| Record::decode(&record, etcd))
        .map(|record| record.with_certificates_of(&etcd.spec));
    if seen.record.is_some() {
        seen.pods = list_pods(ctx.client(), etcd).await?;
    }
    if seen.has_their_template() {
        seen.config = get(ctx.client(), etcd, &names::config_map(&name)).await?;
        let referenced = dereference(ctx.client(), ctx.caches, etcd).await?;
        seen.spec_error = match validate(etcd, &referenced, &ctx.config.images) {
            Ok(cluster) => policy::check_volumes(ctx.operator, etcd, &cluster.store.volumes)
                .err()
                .map(|refusal| refusal.to_string()),
            Err(error) => Some(error_chain(&error)),
        };
    }
    if let Err(refusal) = policy::check_spec(ctx.operator, &ctx.config.images, etcd, true) {
        seen.spec_error = Some(refusal.to_string());
    }
    Ok(seen)
}

impl Findings {
    /// When to look whether etcd-druid has stopped: no watch reports that.
    pub(crate) fn recheck_after(&self) -> Option<Duration> {
        self.sole_operator.as_ref()?.is_false().then_some(STOPPED_AFTER)
    }
}

/// The image of etcd 3.5, if a cluster from etcd-druid has to run it in place of the image that it would get. Data that no
/// steward has seen may be of 3.4, and a later default would close the way back, which only users may do.
pub(crate) fn held_image<'a>(ctx: StepContext<'a>, etcd: &Etcd) -> Option<&'a str> {
    let StepContext { caches, config, .. } = ctx;
    Record::cached(caches, etcd)?;
    let own = etcd.spec.etcd_image();
    let is_held = if let Some(running) = MemberVersions::of(&caches.formed_members(etcd)) {
        running.highest.release() <= ETCD_3_5 && own.is_none() && !consents(etcd, USE_DEFAULT_VERSION)
    } else {
        let applied = caches
            .stateful_set(etcd)
            .as_deref()
            .and_then(checks::template_version);
        applied <= Some(ETCD_3_5)
            && own.and_then(EtcdVersion::of_image).map(EtcdVersion::release) != Some(ETCD_3_5)
    };
    is_held.then_some(config.takeover_image.as_str())
}
