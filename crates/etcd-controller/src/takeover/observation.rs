//! Finds out which operator runs a cluster, and whether an operator switch may take its next step. Writes nothing.

use std::time::Duration;

use api::{
    Namespaced,
    etcd_version::{EtcdVersion, MemberVersions},
    labels::annotation::{ALLOW_UPGRADE, USE_DEFAULT_VERSION},
    names,
    takeover::{Operator, STOPPED_AFTER, TAKEN_OVER, object_name},
    v1alpha1::{Condition, Etcd, EtcdMemberStatus},
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};
use kube::ResourceExt as _;
use operator::children::{controller_of, is_controlled_by};
use process_basics::{clock, error_chain};

use super::{
    checks::{ETCD_3_5, Situation, consents, template_version},
    decision::{self, Stage},
    record::{Phase, Record},
};
use crate::{
    model::error::ReconcileError,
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
    /// The condition `TakenOver` to publish, if any.
    pub(crate) taken_over: Option<Condition>,
    /// The condition `SoleOperator` to publish, if any.
    pub(crate) sole_operator: Option<Condition>,
    /// Whether the takeover would update etcd from 3.4 to 3.5, and nobody has agreed to that.
    pub(crate) awaits_upgrade_consent: bool,
    /// The record of a takeover that is to be deleted, because all members have left etcd 3.5. If their EtcdMembers
    /// were lost, it could [pin](pinned_image) the cluster to a version that can't read its data.
    pub(crate) outdated_record: Option<ConfigMap>,
}

/// Finds out which operator runs the cluster, and whether it switches to the other one.
pub(crate) async fn assess(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(Stage, Findings), ReconcileError> {
    let name = names::stateful_set(&etcd.name_any());
    let cached = ctx.caches.stateful_sets.get(&etcd.namespace_any(), &name);
    let involves_etcd_druid = etcd.wanted_operator().is_some()
        || etcd.is_of_etcd_druid()
        || etcd.condition(TAKEN_OVER).is_some()
        || Record::cached(ctx.caches, etcd).is_some()
        || cached.is_some_and(|set| set.0.as_ref().is_ok_and(has_template_of_etcd_druid));
    if !involves_etcd_druid {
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

/// Reads what the decision needs. The caches suffice for a cluster that is Druid's and stays so. Otherwise the objects
/// are read from the API server, because each step of a switch depends on the last, and a stale read could undo it.
async fn observe(ctx: StepContext<'_>, etcd: &Etcd) -> Result<Situation, ReconcileError> {
    let members = ctx.caches.formed_members(etcd);
    let reports = members.iter().filter_map(|member| member.status.as_ref());
    let newest = EtcdMemberStatus::last_stored(reports);
    let mut seen = Situation {
        set: ctx.caches.stateful_set(etcd).as_deref().cloned(),
        record: Record::cached(ctx.caches, etcd),
        versions: MemberVersions::of(&members),
        has_zstd_chain: newest.is_some_and(|snapshot| snapshot.name.contains(".zst")),
        may_upgrade: ctx.config.takeover.allow_etcd_upgrade || consents(etcd, ALLOW_UPGRADE),
        now: clock::now(),
        ..Situation::default()
    };
    let is_settled_with_druid = seen.set.is_some()
        && seen
            .record
            .as_ref()
            .is_none_or(|record| record.phase == Phase::TakenOver)
        && !seen.has_etcd_druid_template()
        && !etcd.is_of_etcd_druid();
    if is_settled_with_druid && etcd.wanted_operator() != Some(Operator::EtcdDruid) {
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
    if seen.has_etcd_druid_template() {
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
    /// When to check whether etcd-druid has stopped. No watch reports that it has ceased to write.
    pub(crate) fn recheck_after(&self) -> Option<Duration> {
        self.sole_operator.as_ref()?.is_false().then_some(STOPPED_AFTER)
    }
}

/// The image of etcd 3.5 to which a cluster from etcd-druid is pinned, if it is.
///
/// There are two reasons for the pin. Until a steward has reported a version, the data may be of etcd 3.4, and a later
/// version than 3.5 would skip one. After that, Druid's default image would make a hand-back impossible, which only the
/// user may decide: by naming an image, or with an annotation.
pub(crate) fn pinned_image<'a>(ctx: StepContext<'a>, etcd: &Etcd) -> Option<&'a str> {
    let StepContext { caches, config, .. } = ctx;
    Record::cached(caches, etcd)?;
    let own = etcd.spec.etcd_image();
    let is_pinned = if let Some(running) = MemberVersions::of(&caches.formed_members(etcd)) {
        running.highest.release() <= ETCD_3_5 && own.is_none() && !consents(etcd, USE_DEFAULT_VERSION)
    } else {
        let applied = caches.stateful_set(etcd).as_deref().and_then(template_version);
        applied <= Some(ETCD_3_5)
            && own.and_then(EtcdVersion::of_image).map(EtcdVersion::release) != Some(ETCD_3_5)
    };
    is_pinned.then_some(config.takeover_image.as_str())
}
