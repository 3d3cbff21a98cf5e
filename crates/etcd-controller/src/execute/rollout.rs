//! Replaces the pods of an Etcd after their template has changed, one at a time, so that the quorum is kept.
//!
//! The StatefulSet has the update strategy `OnDelete`, so its controller creates a pod with the newest template
//! whenever this module deletes one. See docs/design/0020-pod-rollouts.md.
//!
//! # Invariants
//!
//! - Each reconcile replaces at most one outdated pod, and derives that step from the cluster's state. So a rollout
//!   continues after a crash, and follows a template that changes meanwhile.
//! - Pods are read from the API server. A cache might lack the last deletion, and a second member would be stopped.
//! - An outdated pod is only deleted if its successor passes admission in a dry run, or lacks only the quota that the
//!   old pod frees. Otherwise the member would stay down.
//! - A template that has failed that dry run or its preflight isn't in the StatefulSet, if there is one that has served.
//! - Only serving pods wait for the maintenance window and the rollout limit. The template may repair a broken pod.
//!
//! # Example
//!
//! An edit raises the memory of three members, of which `main-0` leads. A steward confirms that all three serve, a
//! preflight pod shows that the new size fits, and pod `main-1` is deleted. Later reconciles wait until `main-1` serves
//! again, and then replace `main-2`. Last, `main-0` transfers the leadership and is replaced. If etcd kept crashing in
//! the new pod of `main-1`, the edit would be rolled back, and the other two would keep their pods.

mod canaries;
mod decision;
mod etcd_druid;
pub(crate) mod limit;
mod lost_volumes;
mod member;
pub(crate) mod obstacle;
mod offline_resize;
mod outdated_volumes;
mod preflight;
mod quota;
mod rollback;
mod serving;
mod slots;
pub(crate) mod stage;
mod successor;
mod trial;

use std::{sync::Once, time::Duration};

use api::{
    AppliedState, Namespaced, names,
    v1alpha1::{Etcd, RecoveryPhase, Rollback},
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Pod};
use kube::{Resource as _, ResourceExt as _};
use operator::{Context, RequestError, cache::decoded, children::is_controlled_by};
use service::{backoff, clock, error_chain};
use steward_client::{StewardCalls, StewardError, locator, members::list_members};
use tokio::time::Instant;
use tracing::info;

use self::{
    canaries::Canaries,
    decision::{RolloutStep, next_step, next_step_while_withheld},
    limit::RolloutLimit,
    lost_volumes::replace_lost_volume,
    member::{Health, Member, STUCK_AFTER, apply_live_view, observe},
    obstacle::{Obstacle, Obstacles, with_rollback},
    serving::Cluster,
};
use crate::{
    model::{
        error::{ReconcileError, ValidateError},
        operation::{is_observed, is_suspended},
        pending_update::{Due, due, has_outdated_pods, is_marked},
        progress::{Blockage, Progress},
    },
    objects::{
        context::StepContext,
        read::{
            claims::Claims,
            pods::{list_pods, pod_of, runs_steward, waiting_reason},
        },
        requests::{delete_unchanged, get},
    },
};

/// The pause after a step. It is short because another broken pod can be replaced at once.
const NEXT_STEP_AFTER: Duration = Duration::from_secs(1);
/// How often a queued rollout checks for a free slot in the [`RolloutLimit`].
const OTHER_ROLLOUTS_INTERVAL: Duration = Duration::from_secs(30);
/// How often a rollout polls for what usually takes seconds, and no watch reports. For example, a new pod is ready
/// before the other members know its address.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a rollout checks whether etcd has converted its data or has restarted, or an obstacle is gone.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The StatefulSet and its pods, read from the API server.
struct Observed {
    set: StatefulSet,
    pods: Vec<Pod>,
}

/// Whether pods that serve may be replaced.
enum Permission {
    Now,
    /// Not before this time has passed. `None` means not before a change of the spec or of the template, or a request.
    Later(Option<Duration>),
}

/// How a step of the rollout has ended.
enum Attempt {
    /// Nothing is in the way. The next step follows after this time, or when a watch reports a change.
    Continue(Option<Duration>),
    /// An obstacle prevents the step, which is repeated after this time.
    Blocked(Obstacle, Duration),
}

/// The result of [`Rollouts::proceed`].
pub(crate) struct Rollout {
    pub(crate) blockage: Option<Blockage>,
    /// A fault of the preflight pod that may still pass.
    pub(crate) fault: Option<Blockage>,
    pub(crate) rollback: Option<Rollback>,
    /// When to reconcile again, since the rollout may wait for something that no watch reports.
    pub(crate) next_step: Result<Option<Duration>, ReconcileError>,
}

/// What the rollouts of all Etcds keep between reconciles.
pub(crate) struct Rollouts {
    pub(crate) limit: RolloutLimit,
    obstacles: Obstacles,
    canaries: Canaries,
    slots_restored: Once,
}

impl Rollouts {
    pub(crate) fn new(limit: RolloutLimit) -> Self {
        Self {
            limit,
            obstacles: Obstacles::default(),
            canaries: Canaries::new(),
            slots_restored: Once::new(),
        }
    }

    /// Takes one step of the rollout and one towards replacing a lost volume, if the Etcd allows that.
    ///
    /// Members with `outdated` claims take their turns like those with outdated pods. `progress` is how far this
    /// reconcile has come with the spec: while that is [`Progress::Preparing`], no serving pod is replaced.
    pub(crate) async fn proceed(
        &self,
        ctx: StepContext<'_>,
        etcd: &Etcd,
        progress: &Progress,
        outdated: &Claims,
    ) -> Rollout {
        if !may_roll_out(etcd) {
            return self.only_roll_back(ctx, etcd).await;
        }
        let began = Instant::now();
        // With a list of namespaces, reconciles begin before the caches have them all.
        if ctx.operator.readiness.pending().is_empty() {
            self.slots_restored
                .call_once(|| slots::restore(ctx.caches, &self.limit));
        }
        slots::keep_for_trial(ctx.caches, &self.limit, etcd);
        self.canaries.note(ctx, etcd);
        let supervision = match rollback::supervise(ctx, etcd).await {
            Ok(supervision) => supervision,
            Err(error) => {
                return Rollout {
                    next_step: Err(error),
                    ..self.skip(ctx, etcd)
                };
            }
        };
        let replaces_serving = !matches!(progress, Progress::Preparing(_));
        let failure =
            |error: &ReconcileError| Some(Obstacle::failure("outdated pods aren't replaced", error));
        let (obstacle, pod) = match take_step(ctx, self, etcd, outdated, replaces_serving).await {
            Ok(Attempt::Continue(pause)) => (None, Ok(pause)),
            Ok(Attempt::Blocked(obstacle, pause)) => (Some(obstacle), Ok(Some(pause))),
            Err(error @ ReconcileError::Steward(_)) => {
                info!(error = error_chain(&error), "a rollout waits for a steward");
                slots::free_if_ready(ctx.caches, &self.limit, etcd);
                (failure(&error), Ok(Some(POLL_INTERVAL)))
            }
            Err(error) => (failure(&error), Err(error)),
        };
        // This runs even if the step has failed: the rollout may be waiting for the member whose volume is lost.
        let volume = replace_lost_volume(ctx, etcd).await;
        let obstacle = match &volume {
            Err(error) => Some(Obstacle::failure("a lost volume isn't replaced", error)),
            Ok(_) => obstacle,
        };
        let meanwhile = obstacle.as_ref().and_then(|obstacle| obstacle.meanwhile.clone());
        let blockage = self.obstacles.record(etcd, obstacle, began);
        let next_step = pod.and_then(|pause| {
            let pause = blockage.as_ref().map(|_| ASK_AGAIN_AFTER).or(pause);
            Ok(pause
                .into_iter()
                .chain(volume?)
                .chain(supervision.recheck_after)
                .min())
        });
        Rollout {
            fault: meanwhile.filter(|_| blockage.is_none()),
            blockage: with_rollback(supervision.rollback.as_ref(), blockage),
            rollback: supervision.rollback,
            next_step,
        }
    }

    /// Rolls a failed setup back and replaces broken pods, but leaves serving pods alone.
    ///
    /// This is all that a rollout may do while the spec can't be applied, or while a recovery starts the members again:
    /// an earlier edit must not keep them down. During a recovery, a broken pod is replaced even without a rollback: it
    /// may have options that were corrected since, or an older etcd than the restored data.
    pub(crate) async fn only_roll_back(&self, ctx: StepContext<'_>, etcd: &Etcd) -> Rollout {
        let mut rollback = rollback::known(ctx, etcd);
        let next_step = async {
            let recovery_starts_members = !is_suspended(etcd)
                && etcd.recovery().is_some_and(|recovery| {
                    matches!(recovery.phase, RecoveryPhase::Restoring | RecoveryPhase::Joining)
                });
            if !may_roll_out(etcd) && !recovery_starts_members {
                return Ok(None);
            }
            let supervision = rollback::supervise(ctx, etcd).await?;
            rollback = supervision.rollback;
            if rollback.is_none() && !recovery_starts_members {
                return Ok(supervision.recheck_after);
            }
            let replaces_serving = false;
            let (Attempt::Continue(Some(pause)) | Attempt::Blocked(_, pause)) =
                take_step(ctx, self, etcd, &Claims::new(), replaces_serving).await?
            else {
                return Ok(supervision.recheck_after);
            };
            Ok(Some(pause))
        };
        let next_step = next_step.await;
        Rollout {
            blockage: with_rollback(rollback.as_ref(), None),
            rollback,
            next_step,
            ..self.skip(ctx, etcd)
        }
    }

    /// Skips the rollout in this reconcile. A rollback is still reported, or the Etcd would seem to match its spec.
    pub(crate) fn skip(&self, ctx: StepContext<'_>, etcd: &Etcd) -> Rollout {
        slots::free_if_ready(ctx.caches, &self.limit, etcd);
        self.canaries.note(ctx, etcd);
        self.obstacles.forget(&etcd.uid().unwrap_or_default());
        let rollback = rollback::known(ctx, etcd);
        Rollout {
            blockage: with_rollback(rollback.as_ref(), None),
            fault: None,
            rollback,
            next_step: Ok(None),
        }
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.obstacles.forget(uid);
        self.canaries.forget(uid);
        self.limit.finish(uid);
    }

    /// Whether an update of Druid has to wait: because it is halted, or because other clusters come first. A user who requests
    /// the update doesn't wait for those.
    fn holds_back(&self, ctx: StepContext<'_>, etcd: &Etcd, set: &StatefulSet) -> bool {
        let record = || trial::record(ctx.caches, etcd);
        if ctx.caches.update_halt.is_halted() {
            return is_marked(set) || record().is_some_and(|record| record.awaits_update(set));
        }
        is_marked(set)
            && (!self.slots_restored.is_completed() || self.canaries.awaited(ctx, etcd).is_some())
            && record().is_none_or(|record| record.trial.is_none())
    }
}

/// Whether pods and volumes may be replaced: not while the Etcd is suspended or being recovered.
pub(crate) fn may_roll_out(etcd: &Etcd) -> bool {
    !is_suspended(etcd) && etcd.recovery().is_none()
}

/// Takes the next step of a rollout, if there is one. Unless `replaces_serving` is set, only broken pods are replaced.
async fn take_step(
    ctx: StepContext<'_>,
    rollouts: &Rollouts,
    etcd: &Etcd,
    outdated: &Claims,
    replaces_serving: bool,
) -> Result<Attempt, ReconcileError> {
    let limit = &rollouts.limit;
    if let Some(set) = ctx.caches.stateful_set(etcd)
        && stage::is_ready_to_go_on(etcd, &set)
        && (rollouts.holds_back(ctx, etcd, &set) || !stage::has_slot(limit, etcd, &set))
    {
        slots::free_if_ready(ctx.caches, limit, etcd);
        return Ok(Attempt::Continue(Some(OTHER_ROLLOUTS_INTERVAL)));
    }
    let Some(Observed { set, pods }) = observe_rollout(ctx, etcd, outdated).await? else {
        slots::free_if_ready(ctx.caches, limit, etcd);
        // The new spec may have reverted an edit whose preflight pod still exists.
        if !is_observed(etcd) && !ctx.caches.formed_members(etcd).is_empty() {
            preflight::cancel(ctx.client(), etcd).await?;
        }
        return Ok(Attempt::Continue(None));
    };
    // A withheld setup is tried as if the StatefulSet had it, once no pod is left with it.
    let withheld = rollback::withheld(ctx, etcd, &set).filter(|_| !has_outdated_pods(&set));
    if withheld.is_some() && preflight::is_skipped(etcd) {
        rollback::release(ctx, etcd).await?;
        return Ok(Attempt::Continue(Some(NEXT_STEP_AFTER)));
    }
    let mut members = observe_members(ctx, etcd, &set, &pods).await?;
    for member in &mut members {
        member.is_outdated |= outdated_volumes::claim_of(member, outdated).is_some();
        // A broken pod isn't replaced for a withheld setup: it would come back with the applied one.
        member.is_outdated |= withheld.is_some() && member.health == Health::Serving;
    }
    let set = withheld
        .as_ref()
        .map(|setup| setup.in_place_of(&set))
        .unwrap_or(set);
    let mut asked_steward = false;
    if matches!(next_step(&members), RolloutStep::ReplaceServing(_)) {
        let replaces_serving = replaces_serving && !rollouts.holds_back(ctx, etcd, &set);
        if let Permission::Later(pause) = permission(limit, etcd, &set, &members, replaces_serving)? {
            slots::free_if_ready(ctx.caches, limit, etcd);
            return Ok(Attempt::Continue(pause));
        }
        // Kubernetes notices a lost node only after 40 seconds or more, so a steward has to confirm that all serve.
        asked_steward = members.len() > 1;
        if asked_steward {
            ask_members(ctx.stewards, etcd, &pods, &mut members).await?;
        }
    }
    let step = match withheld {
        Some(_) => next_step_while_withheld(&members),
        None => next_step(&members),
    };
    let cluster = Cluster {
        set: &set,
        pods: &pods,
        members: &members,
        outdated,
        withheld: withheld.as_deref(),
    };
    if let RolloutStep::ReplaceBroken(member) | RolloutStep::ReplaceServing(member) = step
        && let pod @ Some(_) = pod_of(etcd, &pods, member.ordinal)
        && let Some(refusal) = successor::refusal(ctx.client(), &set, pod, member.ordinal).await?
    {
        // A broken pod may have an earlier edit that never served. It is replaced once the served setup is back.
        cluster.withhold(ctx, etcd, member).await?;
        slots::free_if_ready(ctx.caches, limit, etcd);
        return Ok(Attempt::Blocked(Obstacle::refusal(&refusal), ASK_AGAIN_AFTER));
    }
    match step {
        RolloutStep::Done => Ok(Attempt::Continue(None)),
        RolloutStep::WaitFor(other) => Ok(wait_for(etcd, cluster, other, asked_steward)?),
        RolloutStep::ReplaceBroken(member) => {
            let why = why_broken(pod_of(etcd, &pods, member.ordinal), member);
            replace(ctx.operator, etcd, &pods, member, &why).await?;
            Ok(Attempt::Continue(Some(NEXT_STEP_AFTER)))
        }
        RolloutStep::ReplaceServing(member) => {
            serving::stop_when_safe(ctx, limit, etcd, cluster, member).await
        }
    }
}

/// Waits for a member that doesn't serve. `asked_steward` says that only a steward has seen that, so no watch will report its end.
fn wait_for(
    etcd: &Etcd,
    cluster: Cluster<'_>,
    other: &Member,
    asked_steward: bool,
) -> Result<Attempt, ValidateError> {
    info!(member = other.name, health = ?other.health, "a rollout waits for a member");
    // A deferred update isn't blocked. It only has to notice when a member gets stuck, and replace that pod.
    if due(etcd, cluster.set, clock::now())? != Due::Now {
        let may_get_stuck = cluster
            .members
            .iter()
            .any(|member| member.health == Health::Unsettled);
        return Ok(Attempt::Continue(may_get_stuck.then_some(STUCK_AFTER)));
    }
    let pause = if asked_steward {
        POLL_INTERVAL
    } else {
        ASK_AGAIN_AFTER
    };
    let pod = pod_of(etcd, cluster.pods, other.ordinal);
    Ok(Attempt::Blocked(Obstacle::member(other, pod), pause))
}

/// The members with their health, and whether their pods are outdated.
async fn observe_members(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    set: &StatefulSet,
    pods: &[Pod],
) -> Result<Vec<Member>, ReconcileError> {
    let records = decoded(ctx.caches.members_of(etcd));
    let mut members = observe(etcd, set, pods, &records, clock::now());
    etcd_druid::add_roles(ctx.caches, etcd, pods, &mut members);
    offline_resize::mark_outdated(ctx.client(), etcd, pods, &mut members).await?;
    // After a rollback, the template is known to work, so a pod that crashes with the failed one is replaced at once.
    if rollback::known(ctx, etcd).is_some() {
        for member in &mut members {
            if member.is_outdated && member.is_crashing && member.health == Health::Stuck {
                member.health = Health::NotRunning;
            }
        }
    }
    Ok(members)
}

/// Whether pods that serve may be replaced now. If so, this takes a slot in the rollout limit.
fn permission(
    limit: &RolloutLimit,
    etcd: &Etcd,
    set: &StatefulSet,
    members: &[Member],
    replaces_serving: bool,
) -> Result<Permission, ValidateError> {
    if !replaces_serving {
        return Ok(Permission::Later(None));
    }
    match due(etcd, set, clock::now())? {
        Due::Now => {}
        Due::At(time) => return Ok(Permission::Later(Some(backoff::until(time)))),
        Due::OnRequest => return Ok(Permission::Later(None)),
    }
    let is_under_way = members.iter().any(|member| !member.is_outdated);
    let uid = etcd.uid().unwrap_or_default();
    let namespace = etcd.namespace_any();
    if limit.start(&namespace, &uid, stage::cause(set), is_under_way) {
        return Ok(Permission::Now);
    }
    info!("a rollout waits for those of other clusters");
    Ok(Permission::Later(Some(OTHER_ROLLOUTS_INTERVAL)))
}

/// Reads the StatefulSet and its pods from the API server. Returns `None` if there is nothing to replace, and makes no
/// request if the cache already shows that.
async fn observe_rollout(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    outdated: &Claims,
) -> Result<Option<Observed>, RequestError> {
    let name = names::stateful_set(&etcd.name_any());
    let cached = ctx.caches.stateful_sets.get(&etcd.namespace_any(), &name);
    if !cached.is_some_and(|set| set.0.as_ref().is_ok_and(|set| is_rolling(etcd, set, outdated))) {
        return Ok(None);
    }
    let set: Option<StatefulSet> = get(ctx.client(), etcd, &name).await?;
    let Some(set) = set.filter(|set| is_controlled_by(set, etcd) && is_rolling(etcd, set, outdated)) else {
        return Ok(None);
    };
    let pods = list_pods(ctx.client(), etcd).await?;
    Ok(Some(Observed { set, pods }))
}

/// Corrects `members` with a steward's live view. If no pod runs a steward, the kubelets' reports have to suffice.
async fn ask_members(
    stewards: &dyn StewardCalls,
    etcd: &Etcd,
    pods: &[Pod],
    members: &mut [Member],
) -> Result<(), StewardError> {
    let running = pods.iter().filter(|pod| runs_steward(pod));
    let running: Vec<_> = running
        .filter_map(|pod| locator::in_pod(etcd, &pod.name_any()))
        .collect();
    if !running.is_empty() {
        apply_live_view(members, &list_members(stewards, &running).await?);
    }
    Ok(())
}

/// Deletes the member's pod with an optimistic lock, so that a broken pod which has begun to serve meanwhile stays.
async fn replace(
    context: &Context,
    etcd: &Etcd,
    pods: &[Pod],
    member: &Member,
    why: &str,
) -> Result<(), RequestError> {
    let Some(pod) = pod_of(etcd, pods, member.ordinal) else {
        return Ok(());
    };
    if delete_unchanged(&context.client, pod).await? {
        let name = pod.name_any();
        info!(pod = name, why, "replacing an outdated pod");
        let note = format!("replacing pod {name}, which is outdated: {why}");
        let events = context.events.related_to(pod.object_ref(&()));
        events.normal(etcd, "Update", "PodReplaced", note).await;
    }
    Ok(())
}

/// Whether there are pods or volumes to replace, and the update strategy leaves that to this controller.
fn is_rolling(etcd: &Etcd, set: &StatefulSet, outdated: &Claims) -> bool {
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
    let is_on_delete = strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("OnDelete"));
    let is_current = set
        .status
        .as_ref()
        .is_some_and(|status| status.observed_generation >= set.metadata.generation);
    let has_other_work =
        AppliedState::of(set).is_withheld || offline_resize::is_due(etcd) || !outdated.is_empty();
    let has_work = has_outdated_pods(set) || (is_current && has_other_work);
    is_on_delete && set.metadata.deletion_timestamp.is_none() && has_work
}

fn why_broken(pod: Option<&Pod>, member: &Member) -> String {
    let state = match member.health {
        Health::Stuck => "its etcd crashes, or hasn't served for a minute",
        _ => "no etcd runs in it",
    };
    match pod.and_then(waiting_reason) {
        Some(reason) => format!("{state} ({reason})"),
        None => state.to_owned(),
    }
}
