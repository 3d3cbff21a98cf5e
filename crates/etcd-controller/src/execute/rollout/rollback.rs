//! Follows a new [setup](crate::objects::setup) until all members serve with it, and rolls it back if one of them fails.
//!
//! This works on the applied objects alone. So it goes on while the spec is invalid, or waits for a request.

mod decision;
mod sources;

use std::time::Duration;

use api::{AppliedState, names::ETCD_CONTAINER, v1alpha1::Etcd};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use operator::{apply::hash, cache::decoded};
use service::{backoff, clock};
use tracing::warn;

use self::decision::failure;
use crate::{
    execute::apply::setup::{read, rewrite_config, rewrite_set},
    model::{
        error::ReconcileError,
        etcd_version::{EtcdVersion, MemberVersions},
        pending_update::is_marked,
    },
    objects::{
        context::StepContext,
        read::{pods::list_pods, stateful_set::replicas},
        setup::{self, LastServed, Members, Setup},
    },
    plan::version::{etcd_image, template_image},
};

/// How long all members have to serve with a new setup before the old one is forgotten. An etcd with too little memory answers at
/// first, and is killed when its clients are back.
const PROBATION: Duration = Duration::from_mins(2);

#[derive(Default)]
pub(super) struct Supervision {
    /// Why the wanted setup was rolled back, if it was.
    pub(super) failure: Option<String>,
    /// When the probation of the new setup ends.
    pub(super) recheck_after: Option<Duration>,
}

/// Why the wanted setup was rolled back, as far as the cache knows.
pub(super) fn known_failure(ctx: StepContext<'_>, etcd: &Etcd) -> Option<String> {
    LastServed::of(&ctx.caches.applied_config(etcd)?)?
        .failure
        .filter(|_| etcd.spec.replicas > 0)
}

/// Whether the applied setup would be rolled back if a member failed with it.
pub(super) fn is_on_probation(ctx: StepContext<'_>, etcd: &Etcd) -> bool {
    let record = ctx.caches.applied_config(etcd).as_ref().and_then(LastServed::of);
    record.is_some_and(|record| record.failure.is_none())
}

/// Makes no request unless the caches show a change that is under way.
pub(super) async fn supervise(ctx: StepContext<'_>, etcd: &Etcd) -> Result<Supervision, ReconcileError> {
    let (Some(config), Some(set)) = (ctx.caches.applied_config(etcd), ctx.caches.stateful_set(etcd)) else {
        return Ok(Supervision::default());
    };
    if !setup::has_earlier(&config) || replicas(&set) == 0 {
        return Ok(Supervision::default());
    }
    let records = decoded(ctx.caches.members_of(etcd));
    let members = Members {
        etcd,
        records: &records,
    };
    // The cache may lack a rollback. Only an update of Druid that waits for its window is trusted to it: there may be thousands.
    let may_have_failed = LastServed::of(&config)
        .is_some_and(|record| record.failure.is_some() || members.is_any_down(&set) || !is_marked(&set));
    let (settled, recheck_after) = settle(members, &config, &set)?;
    if !may_have_failed && settled == config {
        return Ok(Supervision {
            failure: None,
            recheck_after,
        });
    }

    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(Supervision::default());
    };
    let record = match LastServed::of(&config) {
        Some(record) if record.failure.is_none() && members.is_any_down(&set) => {
            Some(judge(ctx, members, record, &config, &set).await?)
        }
        record => record,
    };
    if let Some(record) = record.filter(|record| record.failure.is_some()) {
        roll_back(ctx, etcd, &record, &config, &set).await?;
        return Ok(Supervision {
            failure: record.failure,
            recheck_after: None,
        });
    }
    let (settled, recheck_after) = settle(members, &config, &set)?;
    rewrite_config(ctx, etcd, &config, settled).await?;
    Ok(Supervision {
        failure: None,
        recheck_after,
    })
}

/// The ConfigMap without what is left of earlier setups, as far as the members have proven the applied one. Also returns the rest
/// of its probation.
fn settle(
    members: Members<'_>,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<(ConfigMap, Option<Duration>), ReconcileError> {
    let (mut settled, record) = (config.clone(), LastServed::of(config));
    if record.as_ref().is_some_and(|record| record.failure.is_some()) || !members.all_serve_with(config, set)
    {
        return Ok((settled, None));
    }
    let since = record.as_ref().map(|record| {
        members
            .last_transition(set)
            .map_or(record.changed_at, |at| at.max(record.changed_at))
    });
    let end = since
        .map(|since| since + PROBATION)
        .filter(|end| clock::now() < *end);
    setup::forget_earlier(&mut settled, set, record.as_ref().filter(|_| end.is_some()))?;
    Ok((settled, end.map(backoff::until)))
}

/// Adds the failure to `record`, if a member has failed and the earlier setup could do better.
async fn judge(
    ctx: StepContext<'_>,
    members: Members<'_>,
    mut record: LastServed,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<LastServed, ReconcileError> {
    let (etcd, pods) = (members.etcd, list_pods(ctx.client(), members.etcd).await?);
    if let Some(cause) = failure(members, &record, (config, set), &pods, clock::now())
        && let Some(applied) = &set.spec
        && sources::still_exist(ctx.client(), etcd, &record.setup.template, &applied.template).await?
    {
        warn!(cause, "rolling back to the setup that has served");
        let versions = MemberVersions::of(&ctx.caches.formed_members(etcd));
        let kept = keep_version(&mut record.setup, set, &pods, versions.as_ref());
        record.failure = Some(match kept {
            Some(version) => format!("{cause}. The members stay on etcd {version}, whose data they have"),
            None => cause,
        });
    }
    Ok(record)
}

/// Also completes a rollback that a crash has interrupted between its two writes.
async fn roll_back(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    record: &LastServed,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<(), ReconcileError> {
    let (mut old_config, mut old_set) = (config.clone(), set.clone());
    setup::roll_back(&mut old_config, &mut old_set, record)?;
    rewrite_config(ctx, etcd, config, old_config).await?;
    if AppliedState::of(set).template_hash != record.setup.template_hash {
        rewrite_set(ctx, old_set).await?;
    }
    Ok(())
}

/// etcd converts its data once all members have run the next minor version, and the earlier one can't read it then. In that
/// case `served` gets an image of the data's version, which is returned: the applied one, or else that of a pod.
fn keep_version(
    served: &mut Setup,
    applied: &StatefulSet,
    pods: &[Pod],
    running: Option<&MemberVersions>,
) -> Option<EtcdVersion> {
    let containers = &mut served.template.spec.as_mut()?.containers;
    let etcd = containers
        .iter_mut()
        .find(|container| container.name == ETCD_CONTAINER)?;
    let (before, running) = (EtcdVersion::of_image(etcd.image.as_deref()?)?, running?);
    // The last member may have started the next version, and have crashed before it could report that.
    let of_data = running
        .oldest_data
        .map_or(running.lowest, |data| data.max(running.lowest))
        .release();
    if of_data <= before.release() {
        return None;
    }
    let of_pods = pods.iter().filter_map(|pod| etcd_image(pod.spec.as_ref()?));
    let mut images = template_image(applied).into_iter().chain(of_pods);
    let reads_data = |image: &String| EtcdVersion::of_image(image).is_none_or(|version| version >= of_data);
    etcd.image = images.find(reads_data).or_else(|| template_image(applied));
    served.template_hash = Some(hash(&served.template));
    Some(of_data)
}
