//! What the commands share that change an Etcd or its pods, and wait for the controllers.

use std::time::Duration;

use api::{
    conditions::{ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, TLS_READY},
    labels::annotation,
    v1alpha1::{Etcd, LastOperationState, RollbackState},
};
use kube::ResourceExt as _;
use reason_codes::Reason;
use serde_json::{Value, json};
use user_input::time_flags;

use crate::{
    error::{Outcome, Result, refuse},
    progress::{Progress, watch},
    target::Target,
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Print the change without making it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return as soon as the change is requested, without waiting for it.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait, like 90s. The change continues in the cluster after the timeout.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = time_flags::duration)]
    timeout: Duration,
}

impl ChangeArgs {
    pub(crate) async fn wait(
        self,
        target: &Target,
        end: impl Future<Output = Result<Outcome>>,
    ) -> Result<Outcome> {
        if self.no_wait {
            return Ok(Outcome::Success);
        }
        within(self.timeout, std::slice::from_ref(target), end).await
    }
}

/// Waits for the `end` of a change to these Etcds.
pub(crate) async fn within(
    limit: Duration,
    targets: &[Target],
    end: impl Future<Output = Result<Outcome>>,
) -> Result<Outcome> {
    if let Ok(result) = tokio::time::timeout(limit, Box::pin(end)).await {
        return result;
    }
    if let Some(first) = targets.first() {
        let names = targets.iter().map(Target::path).collect::<Vec<_>>().join(" ");
        let text = format!(
            "the change isn't complete after {limit:?}, but Druid continues with it: \
             `druidctl status {names}` shows what Druid is waiting for"
        );
        Progress::start().record(Outcome::Failure, &first.scope.invocation.qualify(&text));
    }
    Ok(Outcome::Failure)
}

/// Shows what the controllers do, until `end` returns how the change has ended. It fails if a member is stuck with a change
/// that can't be rolled back.
pub(crate) async fn follow(
    target: &Target,
    mut end: impl FnMut(&Etcd) -> Option<(Outcome, String)>,
) -> Result<Outcome> {
    let progress = Progress::start();
    let (outcome, text) = watch(&target.scope, &target.name, |etcd: Option<Etcd>| {
        let Some(etcd) = etcd.filter(|etcd| etcd.uid() == target.etcd.uid()) else {
            return refuse(format!("Etcd {} was deleted", target.name));
        };
        let stuck = etcd
            .rollback()
            .filter(|rollback| rollback.state == RollbackState::Impossible);
        let ended = end(&etcd).or_else(|| Some((Outcome::Failure, stuck?.message.clone())));
        if ended.is_none() {
            progress.show(&activity(&etcd));
        }
        Ok(ended)
    })
    .await?;
    progress.record(outcome, &target.scope.invocation.qualify(&text));
    Ok(outcome)
}

/// Waits until the spec is carried out, or is rolled back.
pub(crate) async fn settle(target: &Target) -> Result<Outcome> {
    follow(target, |etcd| settled(target, etcd)).await
}

/// Like [`settle`], but certificates that don't fit are a failure. The members keep their old ones, so all else looks settled.
pub(crate) async fn settle_with_certificates(target: &Target) -> Result<Outcome> {
    follow(target, |etcd| {
        let end = settled(target, etcd)?;
        let unfit = etcd
            .condition(TLS_READY)
            .filter(|tls| tls.is_false() && tls.reason != Reason::CertificateExpiresSoon)
            .filter(|_| end.0 == Outcome::Success && etcd.spec.replicas > 0);
        Some(unfit.map_or(end, |tls| (Outcome::Failure, tls.message.clone())))
    })
    .await
}

fn settled(target: &Target, etcd: &Etcd) -> Option<(Outcome, String)> {
    // A hibernation needs no change to reach the members.
    let rollback = etcd.rollback().filter(|_| etcd.spec.replicas > 0);
    let failure = rollback.map(|rollback| (Outcome::Failure, rollback.message.clone()));
    failure.or_else(|| success(target, etcd))
}

/// Waits until all members serve again. A change that they can't be given doesn't fail their wake-up.
pub(crate) async fn wake_up(target: &Target) -> Result<Outcome> {
    follow(target, |etcd| {
        let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
        let blocked = errors.find(|error| error.is_of_rollout());
        let awake = blocked.filter(|_| holds(etcd, ALL_MEMBERS_READY)).map(|error| {
            let text = format!(
                "all members of {} serve clients, but the rollout of their pods is blocked: {}",
                target.path(),
                error.description
            );
            (Outcome::Success, text)
        });
        awake.or_else(|| success(target, etcd))
    })
    .await
}

fn success(target: &Target, etcd: &Etcd) -> Option<(Outcome, String)> {
    let text = match etcd.spec.replicas {
        0 => format!(
            "{0} is hibernated. To start it, run `druidctl wake {0}`",
            target.path()
        ),
        _ => format!("all members of {} serve, and are up to date", target.path()),
    };
    is_settled(etcd).then_some((Outcome::Success, text))
}

/// The patch that sets these fields of the spec, and has them carried out.
pub(crate) fn spec_patch(etcd: &Etcd, spec: &Value) -> Value {
    let mut patch = json!({"spec": spec});
    // An installation may reconcile specs only on request. Another request, such as for a new CA, has to stay.
    if !etcd.annotations().contains_key(annotation::OPERATION) {
        patch["metadata"] = json!({"annotations": {annotation::OPERATION: annotation::OPERATION_RECONCILE}});
    }
    patch
}

/// What the controllers do with an Etcd, or what keeps them from it.
pub(crate) fn activity(etcd: &Etcd) -> String {
    let status = etcd.status.clone().unwrap_or_default();
    let operation = status
        .last_operation
        .filter(|last| last.state != LastOperationState::Succeeded);
    let error = status
        .last_errors
        .into_iter()
        .next()
        .map(|error| error.description);
    let members = status.members_ready.map(|ready| format!("{ready} members serve"));
    let known = error.or_else(|| Some(operation?.description)).or(members);
    known.unwrap_or_else(|| "waiting for the etcd-controller".to_owned())
}

/// Conditions only count for the generation that they were determined for.
fn holds(etcd: &Etcd, type_: &str) -> bool {
    etcd.condition(type_)
        .is_some_and(|found| found.is_true() && found.observed_generation == etcd.metadata.generation)
}

pub(crate) fn is_settled(etcd: &Etcd) -> bool {
    let (Some(status), generation) = (&etcd.status, etcd.metadata.generation) else {
        return false;
    };
    let members_followed = match etcd.spec.replicas {
        0 => status.replicas.unwrap_or(0) == 0,
        _ => holds(etcd, ALL_MEMBERS_READY) && holds(etcd, ALL_MEMBERS_UPDATED),
    };
    members_followed
        && status.observed_generation == generation
        && status
            .last_operation
            .as_ref()
            .is_some_and(|last| last.state == LastOperationState::Succeeded)
        && etcd
            .annotations()
            .get(annotation::OPERATION)
            .is_none_or(|value| value != annotation::OPERATION_RECONCILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_status_doesnt_end_the_wait() {
        let condition = |type_| json!({"type": type_, "status": "True", "observedGeneration": 2});
        let settled = json!({
            "metadata": {"generation": 2, "annotations": {}}, "spec": {"replicas": 3},
            "status": {
                "observedGeneration": 2, "replicas": 3, "lastOperation": {"type": "Reconcile", "state": "Succeeded"},
                "conditions": [condition("AllMembersReady"), condition("AllMembersUpdated")],
            },
        });
        assert!(is_settled(&serde_json::from_value(settled.clone()).unwrap()));
        for (field, value) in [
            ("/status/observedGeneration", json!(1)),
            ("/status/conditions/1/observedGeneration", json!(1)),
            ("/status/lastOperation/state", json!("Processing")),
            (
                "/metadata/annotations",
                json!({annotation::OPERATION: "reconcile"}),
            ),
            ("/spec/replicas", json!(0)),
        ] {
            let mut etcd = settled.clone();
            *etcd.pointer_mut(field).unwrap() = value;
            assert!(!is_settled(&serde_json::from_value(etcd).unwrap()), "{field}");
        }
    }
}
