//! Tries the Etcd before the move: creates it without members, runs one pod like theirs, and deletes both.
//!
//! Only the etcd-controller knows the installation's policy, its images and what it makes of a Secret, and only a pod with the
//! members' identity and network can tell whether they will reach the store. So the Etcd has the name that the real one will have.

pub(super) mod certificates;
pub(super) mod class;
pub(super) mod pod;
pub(super) mod store;

use std::{process, thread, time::Duration};

use api::{
    conditions::tls_ready,
    labels::{self, annotation::TRIAL_FOR},
    v1alpha1::{Etcd, LastOperationState},
};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    ResourceExt as _,
    api::{ApiResource, DeleteParams, PostParams, Preconditions},
};
use serde_json::{Value, from_value, json};
use tokio::{signal::ctrl_c, time::timeout};

use super::{
    credentials,
    facts::Facts,
    fields::includes,
    observe::{Observer, is_trial},
    obstacles::{Obstacle, Reason},
    source::Source,
};
use crate::{
    change::activity,
    error::{Result, io_error, refuse, request_error},
    progress::{Progress, watch},
    scope::{Kind, Scope},
    target::Target,
};

/// For the etcd-controller to apply or delete the Etcd, and for an issuer to sign its certificates.
const CONTROLLER_TIMEOUT: Duration = Duration::from_mins(1);
/// An error counts once it has lasted this long. The controller may meet an object that is just being deleted.
const ERROR_PATIENCE: Duration = Duration::from_secs(3);
/// The code of the error while cert-manager works.
const CERTIFICATE_PENDING: &str = "CertificatePending";
/// The exit code of a program that SIGINT has ended.
const INTERRUPTED: i32 = 130;

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) obstacles: Vec<Obstacle>,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn run(observer: &Observer, facts: &Facts) -> Result<Findings> {
    let (scope, mut findings) = (&observer.scope, Findings::default());
    let result = tokio::select! {
        result = Box::pin(try_all(observer, facts, &mut findings)) => result,
        Ok(()) = ctrl_c() => refuse("interrupted, and nothing was moved"),
    };
    exit_at_interrupt();
    clean_up(scope, &facts.source).await?;
    result.map(|()| findings)
}

/// Once tokio has caught SIGINT, the signal no longer ends the process. A thread sees it even while a question blocks this one.
fn exit_at_interrupt() {
    thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        if runtime.and_then(|runtime| runtime.block_on(ctrl_c())).is_ok() {
            process::exit(INTERRUPTED);
        }
    });
}

async fn try_all(observer: &Observer, facts: &Facts, findings: &mut Findings) -> Result<()> {
    let scope = &observer.scope;
    pull_secrets(scope, facts, findings).await?;
    let class = class::check(scope, facts).await?;
    findings.obstacles.extend(class.obstacle());
    let etcd = match Box::pin(create(scope, facts)).await? {
        Ok(etcd) => etcd,
        Err(obstacle) => {
            findings.obstacles.push(obstacle);
            return Ok(());
        }
    };
    let target = Target::new(scope, *etcd);
    Box::pin(certificates::check(observer, facts, &target.etcd, findings)).await?;
    Box::pin(pod::run(&target, facts, class.needs_volume(), findings)).await
}

/// A node that has the image starts the trial's pod without its pull secret, so the pod proves nothing about that.
async fn pull_secrets(scope: &Scope, facts: &Facts, findings: &mut Findings) -> Result<()> {
    for secret in &facts.etcd.spec.image_pull_secrets {
        if scope.get::<Secret>(&secret.name).await?.is_some() {
            continue;
        }
        let message = format!(
            "there is no Secret {}, which spec.imagePullSecrets names",
            secret.name
        );
        if includes(&facts.wishes.etcd["spec"]["imagePullSecrets"], &json!([secret])) {
            let remedy = "Create the Secret, or correct the file of -f.";
            findings.obstacles.push(Reason::Refused.because(message, remedy));
        } else {
            let warning = format!("The old pods lack a pull secret too: {message}.");
            findings.warnings.push(warning);
        }
    }
    Ok(())
}

/// The Etcd without members, and without what it would do to a store or to claims by itself. The copy of the old members'
/// credentials doesn't exist yet.
pub(super) fn manifest(facts: &Facts) -> Value {
    let (mut etcd, copy) = (facts.manifest.clone(), credentials::secret_name(&facts.source));
    let changes = json!({
        "metadata": {"annotations": {TRIAL_FOR: facts.source.name}, "finalizers": null},
        "spec": {"replicas": 0, "persistentVolumeClaimRetentionPolicy": null, "backup": {"proof": null}},
    });
    json_patch::merge(&mut etcd, &changes);
    let spec = &mut etcd["spec"];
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

/// Creates the Etcd, and returns it once the etcd-controller has applied it.
async fn create(scope: &Scope, facts: &Facts) -> Result<Result<Box<Etcd>, Obstacle>> {
    let (name, progress) = (facts.name(), Progress::start());
    progress.show_on_terminal(&format!("trying Etcd {name} without members"));
    let action = format!("create Etcd {name} for a trial");
    let object = from_value(manifest(facts)).map_err(io_error(&action))?;
    let etcds = scope.dynamic_api(&ApiResource::erase::<Etcd>(&()));
    let created = etcds.create(&PostParams::default(), &object).await;
    created.map_err(request_error(action))?;

    let mut etcd = await_state(scope, &name, CONTROLLER_TIMEOUT, |etcd| {
        is_applied(etcd) || has_failed(etcd)
    })
    .await?;
    if has_failed(&etcd) {
        etcd = await_state(scope, &name, ERROR_PATIENCE, is_applied).await?;
    }
    Ok(refusal(&etcd).map_or(Ok(etcd), Err))
}

/// Returns the Etcd when it is in the state, or else after the `limit`.
async fn await_state(
    scope: &Scope,
    name: &str,
    limit: Duration,
    is_reached: fn(&Etcd) -> bool,
) -> Result<Box<Etcd>> {
    let reached = watch(scope, name, |etcd: Option<Etcd>| {
        Ok(etcd.as_ref().is_none_or(is_reached).then_some(()))
    });
    timeout(limit, Box::pin(reached)).await.unwrap_or(Ok(()))?;
    match scope.get(name).await? {
        Some(etcd) => Ok(Box::new(etcd)),
        None => refuse(format!(
            "Etcd {name} was deleted during its trial: does another `druidctl adopt` run?"
        )),
    }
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
    errors.any(|error| error.code != CERTIFICATE_PENDING)
}

/// What the etcd-controller has against the Etcd.
pub(super) fn refusal(etcd: &Etcd) -> Option<Obstacle> {
    let last = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_operation.as_ref());
    if last.is_none() {
        return Some(Reason::Refused.because(
            format!("no etcd-controller has taken up the Etcd within {CONTROLLER_TIMEOUT:?}"),
            "Check that Druid runs, and that this namespace is in its scope: see docs/usage/scope.md.",
        ));
    }
    if !is_applied(etcd) {
        return Some(Reason::Refused.because(
            format!("Druid can't apply the Etcd: {}", activity(etcd)),
            "Create what is missing, or correct the file of -f. A field that is null there takes back a setting of the old pods.",
        ));
    }
    let tls = etcd.condition(tls_ready::TYPE)?;
    (!tls.is_true() && tls.reason != tls_ready::EXPIRES_SOON).then(|| {
        Reason::Tls.because(
            &tls.message,
            "Correct the certificate: see docs/usage/tls.md#use-your-own-certificates.",
        )
    })
}

/// Deletes the Etcds of trials for this StatefulSet with all that they own. A command that was killed may have left one.
pub(super) async fn clean_up(scope: &Scope, source: &Source) -> Result<()> {
    let etcds: Vec<Etcd> = scope.list("").await?;
    for etcd in etcds.iter().filter(|etcd| is_trial(etcd, source)) {
        let progress = Progress::start();
        progress.show_on_terminal(&format!("deleting Etcd {} of the trial", etcd.name_any()));
        // An Etcd doesn't wait for its toolboxes.
        let pods: Vec<Pod> = scope
            .list(&labels::selector(&labels::of_etcd(&etcd.name_any())))
            .await?;
        let is_own = |pod: &&Pod| {
            pod.owner_references()
                .iter()
                .any(|owner| Some(&owner.uid) == etcd.metadata.uid.as_ref())
        };
        let own = pods.iter().filter(is_own).map(|pod| Box::pin(delete(scope, pod)));
        tokio::try_join!(try_join_all(own), Box::pin(delete(scope, etcd)))?;
    }
    Ok(())
}

/// Deletes an object after its children, and waits until it is gone: the real Etcd needs their names.
async fn delete<K: Kind>(scope: &Scope, object: &K) -> Result<()> {
    let (name, uid) = (object.name_any(), object.uid());
    let what = format!("{} {name} of the trial", K::kind(&()));
    let params = DeleteParams::foreground().preconditions(Preconditions {
        uid: uid.clone(),
        resource_version: None,
    });
    match scope.api::<K>().delete(&name, &params).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => return Ok(()),
        deleted => drop(deleted.map_err(request_error(format!("delete {what}")))?),
    }
    let gone = watch(scope, &name, |found: Option<K>| {
        Ok(found.is_none_or(|found| found.uid() != uid).then_some(()))
    });
    timeout(CONTROLLER_TIMEOUT, Box::pin(gone)).await.unwrap_or_else(|_| {
        refuse(format!("{what} is still being deleted after {CONTROLLER_TIMEOUT:?}: look at its finalizers, and run the command again"))
    })
}
