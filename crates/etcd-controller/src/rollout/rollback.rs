//! Follows a new [setup](crate::setup) until all members serve with it, and rolls it back if one of them fails.
//!
//! This works on the applied objects alone. So it goes on while the spec is invalid, or waits for a request.

mod decision;

use api::{AppliedState, names::ETCD_CONTAINER, v1alpha1::Etcd};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::ConfigMap};
use operator::{apply::hash, cache::decoded};
use service::clock;
use tracing::warn;

use self::decision::{Members, all_serve, failure};
use crate::{
    apply::setup::{read, rewrite_config, rewrite_set},
    context::StepContext,
    error::ReconcileError,
    etcd_version::{EtcdVersion, MemberVersions},
    observe::{pods::list_pods, stateful_set::replicas},
    plan::version::template_image,
    setup::{self, LastServed, Setup},
};

/// Returns why the wanted setup was rolled back, if it was. Makes no request unless the caches show something to do.
pub(super) async fn supervise(ctx: StepContext<'_>, etcd: &Etcd) -> Result<Option<String>, ReconcileError> {
    let (Some(config), Some(set)) = (ctx.caches.applied_config(etcd), ctx.caches.stateful_set(etcd)) else {
        return Ok(None);
    };
    if !setup::has_earlier(&config) || replicas(&set) == 0 {
        return Ok(None);
    }
    let records = decoded(ctx.caches.members_of(etcd));
    let members = Members {
        etcd,
        records: &records,
    };
    let record = LastServed::of(&config);
    let is_due = match &record {
        // The spec may have changed in this reconcile, which ends the rollback.
        Some(record) if record.failure.is_some() => true,
        Some(_) if members.may_fail(&set) => true,
        _ => all_serve(members, &config, &set),
    };
    if !is_due {
        return Ok(None);
    }

    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(None);
    };
    let mut record = LastServed::of(&config);
    if record.as_ref().is_none_or(|record| record.failure.is_none()) && all_serve(members, &config, &set) {
        let mut settled = config.clone();
        setup::forget_earlier(&mut settled, &set)?;
        return rewrite_config(ctx, etcd, &config, settled).await.map(|()| None);
    }
    if let Some(record) = record.as_mut().filter(|record| record.failure.is_none()) {
        let pods = list_pods(ctx.client(), etcd).await?;
        if let Some(cause) = failure(members, record, (&config, &set), &pods, clock::now()) {
            warn!(cause, "rolling back to the setup that has served");
            let versions = MemberVersions::of(&ctx.caches.formed_members(etcd));
            record.failure = Some(match keep_version(&mut record.setup, &set, versions.as_ref()) {
                Some(version) => format!("{cause}. The members stay on etcd {version}, whose data they have"),
                None => cause,
            });
        }
    }
    match record.filter(|record| record.failure.is_some()) {
        Some(record) => roll_back(ctx, etcd, &record, &config, &set)
            .await
            .map(|()| record.failure),
        None => Ok(None),
    }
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
/// case `served` gets the applied image, whose version is returned.
fn keep_version(
    served: &mut Setup,
    applied: &StatefulSet,
    running: Option<&MemberVersions>,
) -> Option<EtcdVersion> {
    let containers = &mut served.template.spec.as_mut()?.containers;
    let etcd = containers
        .iter_mut()
        .find(|container| container.name == ETCD_CONTAINER)?;
    let (before, lowest) = (
        EtcdVersion::of_image(etcd.image.as_deref()?)?,
        running?.lowest.release(),
    );
    if lowest <= before.release() {
        return None;
    }
    etcd.image = template_image(applied);
    served.template_hash = Some(hash(&served.template));
    Some(lowest)
}
