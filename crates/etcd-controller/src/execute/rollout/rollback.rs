//! Supervises a new [setup](crate::objects::setup) until all members serve with it, and rolls it back if one fails.
//! Also withholds a setup while it doesn't pass its preflight.
//!
//! This needs only the applied objects, so it goes on while the spec is invalid, or waits for a request. See
//! docs/design/0054-one-setup.md.
//!
//! # Invariants
//!
//! - This module forgets the earlier setup only after all members have served with the new one for [`PROBATION`].
//! - The failure is written to the ConfigMap before the template is restored. So the next reconcile completes a
//!   rollback that a crash has interrupted.
//! - A rollback is an edit, and passes the [`checks`] of one. The earlier setup has served, but the data may have outgrown
//!   it, and its Secrets or its admission may be gone.
//!
//! # Example
//!
//! An edit lowers the memory limit, and the etcd in the new pod of `main-1` is killed at each start. The ConfigMap gets
//! the cause and the earlier settings, and the StatefulSet the earlier template. That makes pod `main-1` outdated, and
//! the rollout replaces it. `main-0` and `main-2` have served in their old pods all along.

mod checks;
mod decision;

use std::time::Duration;

use api::{
    AppliedState,
    names::ETCD_CONTAINER,
    v1alpha1::{Etcd, Rollback, RollbackState},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use kube::ResourceExt as _;
use operator::cache::decoded;
use service::{backoff, clock};
use tracing::{info, warn};

pub(super) use self::checks::missing_source;
use self::decision::Suspect;
use super::{
    ASK_AGAIN_AFTER,
    trial::{self, Proof},
};
use crate::{
    execute::apply::setup::{read, rewrite_config, rewrite_set},
    model::{error::ReconcileError, pending_update::is_marked},
    objects::{
        context::StepContext,
        diagnose::pod_fault,
        read::{
            pods::{list_pods, pod_of},
            stateful_set::replicas,
        },
        setup::{self, LastServed, Members, Setup, Trial, image_of},
        update_halt::update_id,
    },
};

/// How long all members have to serve with a new setup before the old one is forgotten. An etcd with too little memory
/// answers at first, and is killed when its clients are back.
const PROBATION: Duration = Duration::from_mins(2);

#[derive(Default)]
pub(super) struct Supervision {
    pub(super) rollback: Option<Rollback>,
    /// When the probation of the new setup ends.
    pub(super) recheck_after: Option<Duration>,
}

/// The result of [`prune_earlier_setups`].
struct Pruned {
    config: ConfigMap,
    /// How long the applied setup is still on probation.
    probation_left: Option<Duration>,
}

/// The rollback of the wanted setup, as far as the cache knows of one.
pub(super) fn known(ctx: StepContext<'_>, etcd: &Etcd) -> Option<Rollback> {
    let record = LastServed::of(&ctx.caches.applied_config(etcd)?).filter(|_| etcd.spec.replicas > 0)?;
    rolled_back(&record, &*ctx.caches.stateful_set(etcd)?)
}

/// The setup that is withheld from this StatefulSet.
pub(super) fn withheld(ctx: StepContext<'_>, etcd: &Etcd, set: &StatefulSet) -> Option<Box<Setup>> {
    let record = LastServed::of(&ctx.caches.applied_config(etcd)?)?;
    record.withheld.filter(|_| AppliedState::of(set).is_withheld)
}

fn rolled_back(record: &LastServed, set: &StatefulSet) -> Option<Rollback> {
    let message = format!(
        "the change is rolled back, because {}. Correct the spec, or remove the cause and run `druidctl restart {}/{}` to try again",
        record.failure.as_ref()?,
        set.namespace().unwrap_or_default(),
        set.name_any()
    );
    Some(report(RollbackState::RolledBack, message, set))
}

fn report(state: RollbackState, message: String, set: &StatefulSet) -> Rollback {
    Rollback {
        state,
        message,
        observed_generation: AppliedState::of(set).generation.unwrap_or_default(),
    }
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
    let may_have_failed = LastServed::of(&config).is_some_and(|record| {
        record.stands_in()
            || (record.trial.is_some() && members.all_serve_with(&config, &set))
            || members.is_any_down(&set)
            || !is_marked(&set)
    });
    let pruned = prune_earlier_setups(members, &config, &set)?;
    if !may_have_failed && pruned.config == config {
        return Ok(Supervision {
            rollback: None,
            recheck_after: pruned.probation_left,
        });
    }

    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(Supervision::default());
    };
    let (applied, record) = ((&config, &set), LastServed::of(&config));
    let serves = members.all_serve_with(&config, &set);
    // No watch reports the end of a snapshot or of a probation.
    let is_on_trial = serves && record.as_ref().is_some_and(|record| record.trial.is_some());
    let mut recheck_after = is_on_trial.then_some(ASK_AGAIN_AFTER);
    let rollback = match record {
        Some(mut record) if record.stands_in() => {
            if is_on_trial && AppliedState::of(&set).template_hash == record.setup.template_hash {
                let probation = probation(members, &record, &set);
                Box::pin(trial::conclude(ctx, etcd, &mut record, probation)).await?;
            }
            put_back(ctx, etcd, &record, &config, &set).await?;
            rolled_back(&record, &set)
        }
        Some(record) if members.is_any_down(&set) => {
            Box::pin(roll_back_if_failed(ctx, members, record, applied)).await?
        }
        record => {
            let mut proven = config.clone();
            if let Some(mut record) = record.filter(|_| serves) {
                let probation = probation(members, &record, &set);
                if let Proof::Failed(cause) =
                    Box::pin(trial::prove_backups(ctx, etcd, &mut record, probation)).await
                {
                    let pods = list_pods(ctx.client(), etcd).await?;
                    let rollback =
                        Box::pin(roll_back(ctx, members, record, applied, &pods, (0, cause))).await?;
                    return Ok(Supervision {
                        rollback,
                        recheck_after,
                    });
                }
                LastServed::write(Some(&record), &mut proven);
            }
            let pruned = prune_earlier_setups(members, &proven, &set)?;
            rewrite_config(ctx, etcd, &config, pruned.config).await?;
            recheck_after = recheck_after.or(pruned.probation_left);
            None
        }
    };
    Ok(Supervision {
        rollback,
        recheck_after,
    })
}

/// The beginning and the end of the probation of a setup that all members serve with. It starts anew whenever a member's
/// readiness changes.
fn probation(members: Members<'_>, record: &LastServed, set: &StatefulSet) -> (Timestamp, Timestamp) {
    let changed = members.last_transition(set);
    let since = changed.map_or(record.changed_at, |at| at.max(record.changed_at));
    (since, since + PROBATION)
}

/// Returns the ConfigMap without what the members don't need of earlier setups. The settings for old pods go once all
/// members serve with the applied setup, and the setup to roll back to goes when the probation ends.
fn prune_earlier_setups(
    members: Members<'_>,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<Pruned, ReconcileError> {
    let (mut pruned, record) = (config.clone(), LastServed::of(config));
    if record.as_ref().is_some_and(LastServed::stands_in) || !members.all_serve_with(config, set) {
        return Ok(Pruned {
            config: pruned,
            probation_left: None,
        });
    }
    let end = record.as_ref().map(|record| probation(members, record, set).1);
    let end = end.filter(|end| clock::now() < *end);
    let is_kept = |record: &&LastServed| {
        end.is_some() || record.trial.as_ref().is_some_and(|trial| trial.needs_snapshot)
    };
    setup::forget_earlier(&mut pruned, set, record.as_ref().filter(is_kept))?;
    Ok(Pruned {
        config: pruned,
        probation_left: end.map(backoff::until),
    })
}

/// Rolls the applied setup back if a member has failed with it.
async fn roll_back_if_failed(
    ctx: StepContext<'_>,
    members: Members<'_>,
    record: LastServed,
    applied: (&ConfigMap, &StatefulSet),
) -> Result<Option<Rollback>, ReconcileError> {
    let (etcd, pods) = (members.etcd, list_pods(ctx.client(), members.etcd).await?);
    let Some(failure) = failure(ctx, members, &record, applied, &pods).await else {
        // A container that crashes shows no fault while it runs, and the status must not come and go with that.
        let reported = etcd.rollback().cloned();
        return Ok(reported.filter(|rollback| rollback.state == RollbackState::Impossible));
    };
    roll_back(ctx, members, record, applied, &pods, failure).await
}

/// Puts the earlier setup back if it passes the checks, because the member with this ordinal has failed.
async fn roll_back(
    ctx: StepContext<'_>,
    members: Members<'_>,
    mut record: LastServed,
    (config, set): (&ConfigMap, &StatefulSet),
    pods: &[Pod],
    (ordinal, cause): (u32, String),
) -> Result<Option<Rollback>, ReconcileError> {
    let (etcd, is_update) = (members.etcd, record.awaits_update(set));
    let served_etcd = image_of(&record.setup.template, ETCD_CONTAINER).map(str::to_owned);
    let kept = checks::fit_to_data(
        &mut record.setup,
        members,
        (config, set),
        pods,
        &ctx.caches.formed_members(etcd),
    );
    let pod = pod_of(etcd, pods, ordinal);
    if let Some(obstacle) = checks::obstacle(ctx.client(), etcd, &record.setup, set, ordinal, pod).await? {
        let message = format!(
            "the change can't be rolled back, because {obstacle}. It has failed, because {cause}. Correct the spec, or remove either cause"
        );
        return Ok(Some(report(RollbackState::Impossible, message, set)));
    }
    warn!(cause, "rolling back to the setup that has served");
    record.failure = Some([vec![cause], kept].concat().join(". "));
    record.changed_at = clock::now();
    if is_update {
        // An eviction may have brought the update, without a trial.
        let trial = record.trial.get_or_insert_with(|| Trial {
            update: update_id(&ctx.config.images),
            needs_snapshot: false,
            is_conclusive: false,
        });
        // If the data needs the new etcd, the earlier setup keeps that, and failing backups don't clear the update.
        trial.needs_snapshot &= image_of(&record.setup.template, ETCD_CONTAINER) == served_etcd.as_deref();
    }
    put_back(ctx, etcd, &record, config, set).await?;
    Ok(rolled_back(&record, set))
}

/// The first member that has failed with the applied setup, and how.
async fn failure(
    ctx: StepContext<'_>,
    members: Members<'_>,
    record: &LastServed,
    applied: (&ConfigMap, &StatefulSet),
    pods: &[Pod],
) -> Option<(u32, String)> {
    let now = clock::now();
    for ordinal in 0..replicas(applied.1) {
        let Some(suspect) = Suspect::new(members, record, applied, pods, ordinal) else {
            continue;
        };
        let fault = match &suspect.pod {
            Some(pod) => pod_fault(ctx.client(), pod, now).await,
            None => None,
        };
        if let Some(cause) = suspect.failure(fault.as_ref(), now) {
            return Some((ordinal, cause));
        }
    }
    None
}

/// Takes the setup of the `tried` StatefulSet out of the applied objects, because it doesn't work in place of the `pod` of
/// this ordinal. It stays if no other setup has served, or if that one wouldn't work any more.
pub(super) async fn withhold(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    tried: &StatefulSet,
    ordinal: u32,
    pod: Option<&Pod>,
) -> Result<(), ReconcileError> {
    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(());
    };
    if let Some(mut record) = LastServed::of(&config).filter(|record| !record.stands_in())
        && set.metadata.generation == tried.metadata.generation
        && AppliedState::of(&set).template_hash != record.setup.template_hash
        && checks::obstacle(ctx.client(), etcd, &record.setup, &set, ordinal, pod)
            .await?
            .is_none()
    {
        info!("withholding a setup that doesn't pass its preflight");
        record.trial = None;
        record.withheld = Setup::of(&config, &set).map(Box::new);
        put_back(ctx, etcd, &record, &config, &set).await?;
    }
    Ok(())
}

/// Applies the withheld setup, which is on probation from now on. The record changes last, so a crash in between only
/// withholds the setup again.
pub(super) async fn release(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(), ReconcileError> {
    let (Some(config), Some(set)) = read(ctx, etcd).await? else {
        return Ok(());
    };
    let Some(mut record) = LastServed::of(&config) else {
        return Ok(());
    };
    let Some(wanted) = record.withheld.take() else {
        return Ok(());
    };
    info!("applying a setup that was withheld");
    let mut with_settings = config.clone();
    wanted.add_settings(&mut with_settings, &set)?;
    rewrite_config(ctx, etcd, &config, with_settings.clone()).await?;
    rewrite_set(ctx, wanted.in_place_of(&set)).await?;
    let mut on_probation = with_settings.clone();
    record.changed_at = clock::now();
    LastServed::write(Some(&record), &mut on_probation);
    rewrite_config(ctx, etcd, &with_settings, on_probation).await
}

/// Writes `record` and its setup to the ConfigMap, and then its template to the StatefulSet. Idempotent, so it also
/// completes what a crash has interrupted between the two writes.
async fn put_back(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    record: &LastServed,
    config: &ConfigMap,
    set: &StatefulSet,
) -> Result<(), ReconcileError> {
    let (mut old_config, old_set) = (config.clone(), record.restore_template(set));
    record.setup.add_settings(&mut old_config, set)?;
    LastServed::write(Some(record), &mut old_config);
    rewrite_config(ctx, etcd, config, old_config).await?;
    if AppliedState::of(set).template_hash != record.setup.template_hash {
        rewrite_set(ctx, old_set).await?;
    }
    Ok(())
}
