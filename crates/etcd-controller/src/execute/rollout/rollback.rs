//! Supervises a new [setup](crate::objects::setup) until all members serve with it, and rolls it back if one fails.
//!
//! This needs only the applied objects, so it goes on while the spec is invalid, or waits for a request. See
//! docs/design/0054-one-setup.md.
//!
//! # Invariants
//!
//! - This module forgets the earlier setup only after all members have served with the new one for [`PROBATION`].
//! - The failure is written to the ConfigMap before the template is restored. So the next reconcile completes a
//!   rollback that a crash has interrupted.
//! - A rollback restores no version of etcd that can't read the members' data, and no template whose Secrets or
//!   ConfigMaps are gone. The members couldn't start with either.
//!
//! # Example
//!
//! An edit lowers the memory limit, and the etcd in the new pod of `main-1` is killed at each start. The ConfigMap gets
//! the cause and the earlier settings, and the StatefulSet the earlier template. That makes pod `main-1` outdated, and
//! the rollout replaces it. `main-0` and `main-2` have served in their old pods all along.

mod decision;
mod sources;

use std::time::Duration;

use api::{
    AppliedState,
    etcd_version::{EtcdVersion, MemberVersions},
    names::ETCD_CONTAINER,
    v1alpha1::Etcd,
};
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
    model::{error::ReconcileError, pending_update::is_marked},
    objects::{
        context::StepContext,
        read::{pods::list_pods, stateful_set::replicas},
        setup::{self, LastServed, Members, Setup},
    },
    plan::version::{etcd_image, ready_images, template_image},
};

/// How long all members have to serve with a new setup before the old one is forgotten. An etcd with too little memory
/// answers at first, and is killed when its clients are back.
const PROBATION: Duration = Duration::from_mins(2);

#[derive(Default)]
pub(super) struct Supervision {
    /// Why the wanted setup was rolled back, if it was.
    pub(super) failure: Option<String>,
    /// When the probation of the new setup ends.
    pub(super) recheck_after: Option<Duration>,
}

/// The result of [`prune_earlier_setups`].
struct Pruned {
    config: ConfigMap,
    /// How long the applied setup is still on probation.
    probation_left: Option<Duration>,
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

/// Rolls the applied setup back if it has failed, and forgets earlier setups once it has passed its probation. Makes no
/// request unless the caches show that a change is under way.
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
    // The cache may lack a rollback, so the objects are normally read again. The exception is a healthy cluster whose
    // update of Druid waits for the maintenance window, because there may be thousands of those.
    let may_have_failed = LastServed::of(&config)
        .is_some_and(|record| record.failure.is_some() || members.is_any_down(&set) || !is_marked(&set));
    let pruned = prune_earlier_setups(members, &config, &set)?;
    if !may_have_failed && pruned.config == config {
        return Ok(Supervision {
            failure: None,
            recheck_after: pruned.probation_left,
        });
    }

    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(Supervision::default());
    };
    let record = match LastServed::of(&config) {
        Some(record) if record.failure.is_none() && members.is_any_down(&set) => {
            Some(check_for_failure(ctx, members, record, &config, &set).await?)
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
    let pruned = prune_earlier_setups(members, &config, &set)?;
    rewrite_config(ctx, etcd, &config, pruned.config).await?;
    Ok(Supervision {
        failure: None,
        recheck_after: pruned.probation_left,
    })
}

/// Returns the ConfigMap without what the members don't need of earlier setups. The settings for old pods go once all
/// members serve with the applied setup, and the setup to roll back to goes when the probation ends.
fn prune_earlier_setups(
    members: Members<'_>,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<Pruned, ReconcileError> {
    let (mut pruned, record) = (config.clone(), LastServed::of(config));
    if record.as_ref().is_some_and(|record| record.failure.is_some()) || !members.all_serve_with(config, set)
    {
        return Ok(Pruned {
            config: pruned,
            probation_left: None,
        });
    }
    // The probation starts anew whenever a member's readiness changes.
    let since = record.as_ref().map(|record| {
        members
            .last_transition(set)
            .map_or(record.changed_at, |at| at.max(record.changed_at))
    });
    let end = since
        .map(|since| since + PROBATION)
        .filter(|end| clock::now() < *end);
    setup::forget_earlier(&mut pruned, set, record.as_ref().filter(|_| end.is_some()))?;
    Ok(Pruned {
        config: pruned,
        probation_left: end.map(backoff::until),
    })
}

/// Adds the failure to `record` if a member has failed with the applied setup, and the earlier one could still start.
async fn check_for_failure(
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
        let kept = keep_version_of_data(&mut record.setup, set, &pods, versions.as_ref());
        record.failure = Some(match kept {
            Some(version) => format!("{cause}. The members stay on etcd {version}, whose data they have"),
            None => cause,
        });
    }
    Ok(record)
}

/// Writes the setup of `record` to the ConfigMap, and then to the StatefulSet. Idempotent, so it also completes a
/// rollback that a crash has interrupted between the two writes.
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

/// Keeps a rollback from restoring a version of etcd that can't read the data.
///
/// etcd converts its data once all members have run the next minor version. In that case, `served` gets an image that
/// reads the converted data: that of a ready pod, the applied one, or else that of any pod. Returns the data's version
/// then.
fn keep_version_of_data(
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
    let data_version = running
        .oldest_data
        .map_or(running.lowest, |data| data.max(running.lowest))
        .release();
    if data_version <= before.release() {
        return None;
    }
    let pod_images = pods.iter().filter_map(|pod| etcd_image(pod.spec.as_ref()?));
    let applied = template_image(applied);
    let proven = ready_images(pods, applied.as_deref());
    let mut images = proven.into_iter().chain(applied.clone()).chain(pod_images);
    let reads_data =
        |image: &String| EtcdVersion::of_image(image).is_none_or(|version| version >= data_version);
    etcd.image = images.find(reads_data).or(applied);
    served.template_hash = Some(hash(&served.template));
    Some(data_version)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::v1alpha1::EtcdMember;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(image: &str, ready: &str) -> Value {
        json!({
            "spec": {"containers": [{"name": ETCD_CONTAINER, "image": image}]},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        })
    }

    #[test]
    fn converted_data_is_served_with_the_image_of_a_ready_pod() {
        let settings = json!({"etcd": {}, "stores": {}});
        let mut served: Setup =
            from_value(json!({"template": pod("etcd:3.5.30", "True"), "settings": settings})).unwrap();
        let failed = pod("misspelled:3.6.16", "False");
        let applied = from_value(json!({"spec": {"template": failed}})).unwrap();
        let pods: Vec<Pod> = from_value(json!([failed, pod("etcd:3.6.16", "True")])).unwrap();
        let member = json!({"metadata": {}, "spec": {}, "status": {"etcdVersion": "3.6.16"}});
        let versions = MemberVersions::of(&[Arc::new(from_value::<EtcdMember>(member).unwrap())]);

        keep_version_of_data(&mut served, &applied, &pods, versions.as_ref());
        assert_eq!(etcd_image(&served.template.spec.unwrap()).unwrap(), "etcd:3.6.16");
    }
}
