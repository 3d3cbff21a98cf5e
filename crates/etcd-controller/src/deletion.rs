//! Deletes an Etcd's children before the Etcd itself. Backups stay, and so do volumes unless the spec says otherwise.
//!
//! # Invariants
//!
//! - Members leave a cluster whose foreign voters need them for a quorum before their pods stop. [`foreign_voters`] has
//!   the exceptions. The chart's `deletion-policy.yaml` keeps Kubernetes from stopping them earlier, after a deletion in the
//!   foreground or of the namespace.
//! - The members' records are deleted after the pods, and before the finalizer is removed. An Etcd that is created
//!   under the same name must not find what these members have recorded.
//! - If the Etcd has backups and they are in doubt, its claims are kept whatever the spec says. They may have the only
//!   copy of the data. The annotation `skip-snapshot` waives this.
//!
//! # Example
//!
//! An Etcd whose claims have the policy `whenDeleted: Delete` is deleted while its bucket is unreachable. The
//! StatefulSet is deleted with its pods, and then the EtcdMembers. `BackupReady` is False, so the claims stay, with the
//! Warning `ClaimsKept`. Then the Secrets are released, and the finalizer is removed.

use std::{sync::Arc, time::Duration};

use api::{
    Namespaced,
    conditions::BACKUP_READY,
    labels::{self, finalizer},
    member_record::Record,
    names,
    v1alpha1::{Condition, Etcd},
};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{DeleteParams, ListParams, PropagationPolicy},
    runtime::{controller::Action, reflector::ObjectRef},
};
use operator::{RequestError, cache::Cache, children, finalizers, reconcile::Guarded, request_error};
use process_basics::{clock, error_chain};
use reason_codes::Reason;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::{
    execute::actions::foreign_voters,
    model::{error::ReconcileError, ownership::has_finalizer},
    objects::{
        context::StepContext,
        diagnose::{Diagnosis, diagnose},
        read::{backup_secrets::read_backup_secrets, dereference::is_recorded, pods::list_pods},
        write::{Child, claims::delete_all_claims, protected_secrets::release_secrets},
    },
    report::{status::ReconcileOutcome, write_status},
    stewards::snapshot::required_store,
};

/// How often a deletion is checked, in case a watch has missed that the children are gone.
const RECHECK_AFTER: Duration = Duration::from_secs(30);
/// How often terminating pods without a StatefulSet are checked: no watch reports when they are gone.
const TERMINATION_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for a cache to show a step of the deletion, and how often the cache is read meanwhile.
const MAX_CACHE_DELAY: Duration = Duration::from_secs(1);
const CACHE_INTERVAL: Duration = Duration::from_millis(10);

/// The finalizer with which Kubernetes keeps an object after `--cascade=orphan`, until its children are orphaned.
const ORPHAN_FINALIZER: &str = "orphan";

/// Deletes the StatefulSet with its pods, then what the members have recorded, and removes the finalizer once they are
/// gone. Kubernetes deletes all other children after the Etcd.
pub(crate) async fn finalize(ctx: StepContext<'_>, etcd: &Etcd) -> Result<Action, ReconcileError> {
    let (namespace, name) = (etcd.namespace_any(), etcd.name_any());

    if keeps_children(ctx, etcd).await? {
        remove_finalizers(ctx, etcd).await?;
        info!("deleted the Etcd, and kept the objects that it owned");
        return Ok(Action::await_change());
    }
    if let Some(set) = ctx.caches.stateful_sets.get(&namespace, &name) {
        if set.meta().deletion_timestamp.is_none() {
            let leaving = foreign_voters::leave(ctx, etcd).await?;
            if let Some(pause) = leaving.continue_after() {
                report(
                    ctx,
                    etcd,
                    &ReconcileOutcome::Unfinished(leaving),
                    &Diagnosis::default(),
                )
                .await;
                return Ok(Action::requeue(pause));
            }
            report(ctx, etcd, &ReconcileOutcome::Deleting, &Diagnosis::default()).await;
            // In the foreground, the StatefulSet exists until its pods are gone.
            children::delete_with(ctx.client(), &*set, PropagationPolicy::Foreground).await?;
            wait_for_cache(|| {
                ctx.caches
                    .stateful_sets
                    .get(&namespace, &name)
                    .iter()
                    .all(is_terminating)
            })
            .await;
        } else if time_since_deletion(etcd) >= RECHECK_AFTER {
            // The pods take unusually long to terminate, so report why.
            report(
                ctx,
                etcd,
                &ReconcileOutcome::Deleting,
                &diagnose(ctx, etcd).await?,
            )
            .await;
        }
        return Ok(Action::requeue(RECHECK_AFTER));
    }
    let members = ctx.caches.etcd_members_of(etcd);
    let leases = ctx.caches.record_leases_of(etcd);
    let are_deleted = members.iter().all(is_terminating) && leases.is_empty();
    if !are_deleted && delete_orphaned_pods(ctx.client(), etcd).await? {
        return Ok(Action::requeue(TERMINATION_INTERVAL));
    }
    // An Etcd that is created under this name afterwards must not find what these members have recorded.
    if !members.is_empty() || !leases.is_empty() {
        for lease in &leases {
            children::delete(ctx.client(), &**lease).await?;
        }
        if !members.iter().all(is_terminating) {
            delete_etcd_members(ctx.client(), etcd).await?;
            wait_for_cache(|| ctx.caches.etcd_members_of(etcd).iter().all(is_terminating)).await;
        }
        return Ok(Action::requeue(RECHECK_AFTER));
    }
    if etcd.spec.deletes_claims_when_deleted() {
        if let Some(doubt) = doubt_about_backups(ctx.client(), etcd).await? {
            let note = format!(
                "the PersistentVolumeClaims are kept, because they may contain the only copy of the data. Delete \
                 them if you don't need the data. {doubt}"
            );
            ctx.operator
                .events
                .warning(etcd, "Delete", Reason::ClaimsKept, note)
                .await;
        } else {
            delete_all_claims(ctx.client(), etcd).await?;
        }
    }
    remove_finalizers(ctx, etcd).await?;
    info!("deleted the Etcd, and kept its backups");
    Ok(Action::await_change())
}

fn is_terminating<K: Resource>(object: &Arc<Guarded<K>>) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// Waits until a cache shows a step of the deletion. Each object that disappears triggers a reconcile, which would
/// otherwise repeat the step's requests. That does no harm, so the wait is limited.
async fn wait_for_cache(shows_step: impl Fn() -> bool) {
    let deadline = Instant::now() + MAX_CACHE_DELAY;
    while !shows_step() && Instant::now() < deadline {
        sleep(CACHE_INTERVAL).await;
    }
}

/// Returns why the backups may not have the data, in which case the claims are kept. `None` if the backups were ready
/// when the members stopped, if the user wants none, or if no cluster has formed.
///
/// Ready backups may still lack the last writes. That is accepted, or a cluster under load could never be deleted.
async fn doubt_about_backups(client: &Client, etcd: &Etcd) -> Result<Option<String>, RequestError> {
    if required_store(etcd).is_none() || !is_recorded(etcd) {
        return Ok(None);
    }
    let ready = etcd.condition(BACKUP_READY);
    if !ready.is_some_and(Condition::is_true) {
        let cause = ready.map_or("the condition has never been reported", |ready| &ready.message);
        return Ok(Some(format!("The condition BackupReady wasn't True: {cause}")));
    }
    // An edit just before the deletion may not have reached the condition.
    let secrets = read_backup_secrets(client, etcd).await?;
    let compared = etcd.spec.backup.access(Some(&secrets)).zip(etcd.newest_chain());
    let mismatch = compared.and_then(|(access, chain)| access.opens(chain).err());
    Ok(mismatch.map(|mismatch| {
        format!(
            "The backups may not be restorable, because the spec or a Secret has changed: \
        {mismatch}"
        )
    }))
}

fn time_since_deletion(etcd: &Etcd) -> Duration {
    let deleted = etcd.metadata.deletion_timestamp.as_ref();
    deleted.map_or(Duration::ZERO, |deleted| {
        clock::now().duration_since(deleted.0).unsigned_abs()
    })
}

/// Writes the status. A failure is only logged: an Etcd whose status the API server refuses must be deletable too.
async fn report(ctx: StepContext<'_>, etcd: &Etcd, outcome: &ReconcileOutcome, diagnosis: &Diagnosis) {
    if let Err(error) = write_status(ctx, etcd, outcome, diagnosis, None, None).await {
        warn!(
            error = error_chain(&error),
            "failed to write the status of an Etcd that is being deleted"
        );
    }
}

/// Removes the finalizers from the Etcd's Secrets, and then from the Etcd.
async fn remove_finalizers(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(), RequestError> {
    release_secrets(ctx, etcd).await?;
    let removed = finalizers::remove(ctx.client(), etcd, finalizer::DRUID).await;
    removed.map_err(request_error("remove the finalizer"))?;
    wait_for_cache(|| !has_cached_finalizer(ctx, etcd)).await;
    Ok(())
}

fn has_cached_finalizer(ctx: StepContext<'_>, etcd: &Etcd) -> bool {
    let reference = ObjectRef::new(&etcd.name_any()).within(&etcd.namespace_any());
    let cached = ctx.caches.etcds.get(&reference);
    cached.is_some_and(|cached| cached.uid() == etcd.uid() && cached.0.as_ref().is_ok_and(has_finalizer))
}

/// Whether the Etcd was deleted with `--cascade=orphan`. Kubernetes may have orphaned the children and removed its
/// finalizer already, so a child without an owner counts too.
async fn keeps_children(ctx: StepContext<'_>, etcd: &Etcd) -> Result<bool, RequestError> {
    if etcd.finalizers().iter().any(|name| name == ORPHAN_FINALIZER) {
        return Ok(true);
    }
    let (client, caches) = (ctx.client(), ctx.caches);
    match is_orphaned(client, &caches.stateful_sets, etcd, names::stateful_set).await? {
        Some(is_orphaned) => Ok(is_orphaned),
        // This deletion has removed the StatefulSet, so it cascades.
        None if etcd.has_reported_deletion() => Ok(false),
        // The members also run without a StatefulSet while that is created again for other volumes.
        None => Ok(is_orphaned(client, &caches.config_maps, etcd, names::config_map).await? == Some(true)),
    }
}

/// Whether a child of the Etcd has lost its owner. `None` if the child is missing or terminating.
async fn is_orphaned<K: Child>(
    client: &Client,
    cache: &Cache<K>,
    etcd: &Etcd,
    name: fn(&str) -> String,
) -> Result<Option<bool>, RequestError> {
    let (namespace, name) = (etcd.namespace_any(), name(&etcd.name_any()));
    let cached = cache.get(&namespace, &name);
    if cached.is_none_or(|child| child.meta().deletion_timestamp.is_some()) {
        return Ok(None);
    }
    // The cached child may still have its owner reference.
    let api = Api::<K>::namespaced(client.clone(), &namespace);
    let live = api.get_metadata_opt(&name).await;
    let live = live.map_err(request_error(format!("read {} {name}", K::kind(&()))))?;
    Ok(live.map(|child| children::controller_of(&child).is_none()))
}

/// Deletes pods whose StatefulSet was deleted to enlarge its volumes. Returns whether any still exist.
async fn delete_orphaned_pods(client: &Client, etcd: &Etcd) -> Result<bool, RequestError> {
    let mut pods = list_pods(client, etcd).await?;
    pods.retain(|pod| children::controller_of(pod).is_none());
    for pod in &pods {
        if pod.metadata.deletion_timestamp.is_none() {
            children::delete(client, pod).await?;
        }
    }
    Ok(!pods.is_empty())
}

/// Deletes all EtcdMembers with one request, also those without an owner or that can't be decoded.
async fn delete_etcd_members(client: &Client, etcd: &Etcd) -> Result<(), RequestError> {
    let namespace = etcd.namespace_any();
    let api = Api::<Record>::namespaced(client.clone(), &namespace);
    // Selects the objects that the cache has.
    let selector = format!(
        "{}={},{}={}",
        labels::MANAGED_BY,
        labels::MANAGED_BY_VALUE,
        labels::OWNED_BY,
        etcd.name_any()
    );
    let of_etcd = ListParams::default().labels(&selector);
    info!("deleting the EtcdMembers");
    let deleted = api.delete_collection(&DeleteParams::background(), &of_etcd).await;
    deleted.map(drop).map_err(request_error("delete the EtcdMembers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_lasts_as_long_as_the_cache_lags_but_is_limited() {
        let short = 20 * CACHE_INTERVAL;
        for (lag, expected) in [
            (Duration::ZERO, Duration::ZERO),
            (short, short),
            (Duration::MAX, MAX_CACHE_DELAY),
        ] {
            let begin = Instant::now();
            wait_for_cache(|| begin.elapsed() >= lag).await;
            assert!(
                begin.elapsed().abs_diff(expected) <= 2 * CACHE_INTERVAL,
                "{lag:?}"
            );
        }
    }
}
