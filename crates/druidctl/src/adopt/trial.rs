//! Tries the Etcd before the adoption: creates it without members, runs one pod like theirs, and deletes both.
//!
//! Only the etcd-controller knows the installation's policy, its images and what it makes of a Secret. Only a pod with
//! the members' identity and network can tell whether they will reach the store. So the Etcd has the name that the real
//! one will have.
//!
//! # Invariants
//!
//! - A trial changes nothing that outlasts it. What could only be tested by such a change is skipped, with a warning.
//! - The clean-up never deletes an Etcd that may have data. The Etcd must have the trial's annotation, no replicas and
//!   no cluster ID, and must be unchanged since that was checked.
//!
//! # Example
//!
//! Two users run the command for `db`. The second run deletes the trial's Etcd `db-main` as a leftover, and creates its
//! own under the same name. The first run notices by the UID that its Etcd is gone, and fails. Its clean-up compares
//! the UID too, and leaves the second run's Etcd alone.

pub(super) mod account;
pub(super) mod certificates;
pub(super) mod class;
pub(super) mod pod;
mod pull;
pub(super) mod removal;
pub(super) mod store;

use std::{process, thread, time::Duration};

use api::{
    conditions::TLS_READY,
    labels::annotation::TRIAL_FOR,
    v1alpha1::{Etcd, LastOperationState},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    ResourceExt as _,
    api::{ApiResource, PostParams},
};
use reason_codes::Reason;
use serde_json::{Value, from_value, json};
use tokio::{signal::ctrl_c, time::timeout};

pub(super) use self::removal::clean_up;
use super::{
    credentials,
    facts::Facts,
    fields::includes,
    observe::Observer,
    obstacles::{Obstacle, ObstacleKind},
};
use crate::{
    change::activity,
    error::{INTERRUPTED, Result, io_error, refuse, request_error},
    progress::{Progress, watch},
    scope::Scope,
    target::Target,
};

/// How long the etcd-controller may take to apply or delete the Etcd, and an issuer to sign its certificates.
const CONTROLLER_TIMEOUT: Duration = Duration::from_mins(1);
/// An error counts once it has lasted this long. The controller may meet an object that is just being deleted.
const ERROR_GRACE_PERIOD: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) obstacles: Vec<Obstacle>,
    pub(super) warnings: Vec<String>,
    /// Something wasn't tried, and a warning says what.
    pub(super) is_partial: bool,
}

impl Findings {
    pub(super) fn not_tried(&mut self, what: &str, cause: &str) {
        self.warnings.push(format!("{what} wasn't tested: {cause}."));
        self.is_partial = true;
    }

    /// The last line of the output if no obstacle was found.
    pub(super) fn summary(&self) -> &'static str {
        if self.is_partial {
            "Some checks were skipped: see the lines marked `!`. To move the cluster anyway, add --move."
        } else {
            "All checks passed. To move the cluster, add --move."
        }
    }
}

pub(super) async fn run(observer: &Observer, facts: &Facts, findings: &mut Findings) -> Result<()> {
    let mut created = None;
    let result = tokio::select! {
        result = Box::pin(try_all(observer, facts, &mut created, findings)) => Some(result),
        Ok(()) = ctrl_c() => None,
    };
    exit_at_interrupt();
    // The Etcd of this name may belong to another run by now, so the UID has to match. After an interrupt the UID may
    // be unknown, because the answer to the creation hasn't arrived.
    let is_interrupted = result.is_none();
    let is_own = |etcd: &Etcd| {
        created
            .as_deref()
            .map_or(is_interrupted, |uid| has_uid(etcd, uid))
    };
    clean_up(&observer.scope, &facts.source, is_own).await?;
    result.unwrap_or_else(|| refuse("the trial was interrupted, and nothing was moved"))
}

/// Makes SIGINT end the process again, which it no longer does once tokio has caught it. A thread of its own sees the
/// signal even while a prompt blocks this one.
fn exit_at_interrupt() {
    thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        if runtime.and_then(|runtime| runtime.block_on(ctrl_c())).is_ok() {
            process::exit(INTERRUPTED.into());
        }
    });
}

/// `created` gets the UID of the Etcd as soon as that exists.
async fn try_all(
    observer: &Observer,
    facts: &Facts,
    created: &mut Option<String>,
    findings: &mut Findings,
) -> Result<()> {
    let scope = &observer.scope;
    pull_secrets(scope, facts, findings).await?;
    let class = class::check(scope, facts).await?;
    class.report(findings);
    let uid = created.insert(Box::pin(create(scope, facts)).await?);
    let etcd = Box::pin(await_applied(scope, &facts.name(), uid)).await?;
    if let Some(obstacle) = refusal(&etcd) {
        findings.obstacles.push(obstacle);
        return Ok(());
    }
    let target = Target::new(scope, *etcd);
    Box::pin(certificates::check(observer, facts, &target.etcd, findings)).await?;
    Box::pin(pod::run(&target, facts, class.needs_volume(), findings)).await
}

/// Checks that the pull secrets exist. The trial's pod doesn't prove that, because a node that has the image needs
/// none.
async fn pull_secrets(scope: &Scope, facts: &Facts, findings: &mut Findings) -> Result<()> {
    for secret in &facts.etcd.spec.image_pull_secrets {
        if scope.get::<Secret>(&secret.name).await?.is_some() {
            continue;
        }
        let message = format!(
            "there is no Secret {}, although spec.imagePullSecrets refers to it",
            secret.name
        );
        if includes(&facts.wishes.etcd["spec"]["imagePullSecrets"], &json!([secret])) {
            let remedy = "Create the Secret, or correct your Etcd manifest (-f).";
            findings
                .obstacles
                .push(ObstacleKind::Refused.because(message, remedy));
        } else {
            let warning = format!("A pull secret of the old pods is missing: {message}.");
            findings.warnings.push(warning);
        }
    }
    Ok(())
}

/// The manifest of the trial's Etcd. It has no members, no scheduled proofs and no policy that deletes claims. It
/// doesn't need the copy of the old members' credentials, which doesn't exist yet.
pub(super) fn manifest(facts: &Facts) -> Value {
    let (mut etcd, copy) = (facts.manifest.clone(), credentials::secret_name(&facts.source));
    let changes = json!({
        "metadata": {"annotations": {TRIAL_FOR: facts.source.name}, "finalizers": null},
        "spec": {"replicas": 0, "persistentVolumeClaimRetentionPolicy": null, "backup": {"proof": null}},
    });
    json_patch::merge(&mut etcd, &changes);
    let spec = &mut etcd["spec"];
    account::spare(facts, spec);
    if spec["etcd"]["authSecretRef"]["name"] == copy {
        json_patch::merge(spec, &json!({"etcd": {"authSecretRef": null}}));
    }
    // A load balancer would cost money, and take longer to delete than the trial lasts.
    if spec["etcd"]["clientService"]["type"] == "LoadBalancer" {
        json_patch::merge(spec, &json!({"etcd": {"clientService": null}}));
    }
    let volumes = spec.get_mut("volumes").and_then(Value::as_array_mut);
    for volume in volumes.into_iter().flatten() {
        if volume["secret"]["secretName"] == copy {
            volume["secret"]["optional"] = json!(true);
        }
    }
    etcd
}

/// Creates the Etcd, and returns its UID.
async fn create(scope: &Scope, facts: &Facts) -> Result<String> {
    let action = format!("create Etcd {} for a trial", facts.name());
    let object = from_value(manifest(facts)).map_err(io_error(&action))?;
    let etcds = scope.dynamic_api(&ApiResource::erase::<Etcd>(&()));
    let created = etcds.create(&PostParams::default(), &object).await;
    Ok(created.map_err(request_error(action))?.uid().unwrap_or_default())
}

/// Returns the Etcd once the etcd-controller has applied it, or isn't going to.
async fn await_applied(scope: &Scope, name: &str, uid: &str) -> Result<Box<Etcd>> {
    let progress = Progress::start();
    progress.show_on_terminal(&format!(
        "checking that Druid can apply Etcd {name}, without starting any members"
    ));
    let has_result = |etcd: &Etcd| is_applied(etcd) || has_failed(etcd);
    let etcd = await_state(scope, name, uid, CONTROLLER_TIMEOUT, has_result).await?;
    if has_failed(&etcd) {
        return await_state(scope, name, uid, ERROR_GRACE_PERIOD, is_applied).await;
    }
    Ok(etcd)
}

/// Returns the Etcd when it is in the state, or else after the `limit`.
async fn await_state(
    scope: &Scope,
    name: &str,
    uid: &str,
    limit: Duration,
    is_reached: fn(&Etcd) -> bool,
) -> Result<Box<Etcd>> {
    let reached = watch(scope, name, |etcd: Option<Etcd>| {
        let own = etcd.as_ref().filter(|etcd| is_of_this_run(etcd, uid));
        Ok(own.is_none_or(is_reached).then_some(()))
    });
    timeout(limit, Box::pin(reached)).await.unwrap_or(Ok(()))?;
    match scope.get(name).await?.filter(|etcd| is_of_this_run(etcd, uid)) {
        Some(etcd) => Ok(Box::new(etcd)),
        None => refuse(format!(
            "Etcd {name} was deleted during its trial: is another adoption of this StatefulSet running?"
        )),
    }
}

/// Whether the Etcd is the one that this run has created, and isn't being deleted. A concurrent run deletes it, and
/// creates its own under the same name.
pub(super) fn is_of_this_run(etcd: &Etcd, uid: &str) -> bool {
    has_uid(etcd, uid) && etcd.metadata.deletion_timestamp.is_none()
}

fn has_uid(etcd: &Etcd, uid: &str) -> bool {
    etcd.metadata.uid.as_deref() == Some(uid)
}

fn is_applied(etcd: &Etcd) -> bool {
    let last = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_operation.as_ref());
    last.is_some_and(|last| last.state == LastOperationState::Succeeded)
}

fn has_failed(etcd: &Etcd) -> bool {
    let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
    errors.any(|error| error.code != Reason::CertificatePending)
}

/// An obstacle if the etcd-controller hasn't applied the Etcd, or finds fault with its certificates.
pub(super) fn refusal(etcd: &Etcd) -> Option<Obstacle> {
    let last = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_operation.as_ref());
    if last.is_none() {
        return Some(ObstacleKind::Refused.because(
            format!("no etcd-controller has reconciled the Etcd within {CONTROLLER_TIMEOUT:?}"),
            "Check that Druid runs, and that this namespace is in its scope: see docs/usage/scope.md.",
        ));
    }
    if !is_applied(etcd) {
        return Some(ObstacleKind::Refused.because(
            format!("Druid can't apply the Etcd: {}", activity(etcd)),
            "Create what is missing, or correct your Etcd manifest (-f). To drop a setting that was taken \
             from the old pods, set its field to null there.",
        ));
    }
    let tls = etcd.condition(TLS_READY)?;
    (!tls.is_true() && tls.reason != Reason::CertificateExpiresSoon).then(|| {
        ObstacleKind::Tls.because(
            &tls.message,
            "Correct the certificate: see docs/usage/tls.md#use-your-own-certificates.",
        )
    })
}
