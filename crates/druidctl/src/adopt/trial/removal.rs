//! Deletes what a trial has created.

use std::time::Duration;

use api::{labels, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Resource, ResourceExt as _,
    api::{ApiResource, DeleteParams, GroupVersionKind, ListParams, Preconditions},
};
use tokio::time::{sleep, timeout};

use super::CONTROLLER_TIMEOUT;
use crate::{
    adopt::{observe::is_trial, source::Source},
    error::{Result, refuse, request_error, unless_denied},
    progress::{Progress, watch},
    scope::{Kind, Scope},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// On a Secret: the Certificate for which cert-manager has written it.
const CERTIFICATE_NAME: &str = "cert-manager.io/certificate-name";

/// Deletes the Etcds of trials for this StatefulSet that `is_meant` accepts. A command that was killed may have left one.
pub(in crate::adopt) async fn clean_up(
    scope: &Scope,
    source: &Source,
    is_meant: impl Fn(&Etcd) -> bool,
) -> Result<()> {
    let all = async {
        loop {
            let etcds: Vec<Etcd> = scope.list("").await?;
            let Some(etcd) = etcds.iter().find(|etcd| is_trial(etcd, source) && is_meant(etcd)) else {
                return Ok(());
            };
            let progress = Progress::start();
            progress.show_on_terminal(&format!("deleting the temporary Etcd {}", etcd.name_any()));
            if delete(scope, etcd, unchanged(etcd)).await? {
                Box::pin(finish(scope, etcd)).await?;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    timeout(CONTROLLER_TIMEOUT, Box::pin(all))
        .await
        .unwrap_or_else(|_| {
            refuse(format!(
                "the temporary Etcd, pod or Certificates that druidctl created for its checks still aren't \
                 deleted after {CONTROLLER_TIMEOUT:?}: check their finalizers, and run the command again"
            ))
        })
}

/// Preconditions that delete only this version of the object. An Etcd that has changed since it was checked may have
/// got members.
pub(in crate::adopt) fn unchanged(object: &impl Resource) -> Preconditions {
    Preconditions {
        uid: object.uid(),
        resource_version: object.resource_version(),
    }
}

/// Waits until the Etcd and its pod are gone, because the pod takes room that the members need. The other children
/// aren't awaited: the etcd-controller copes with any that the next Etcd still meets.
async fn finish(scope: &Scope, etcd: &Etcd) -> Result<()> {
    let selector = labels::selector(&labels::of_etcd(&etcd.name_any()));
    let mut pods: Vec<Pod> = scope.list(&selector).await?;
    pods.retain(|pod| is_child(pod, etcd));
    for pod in &pods {
        let same = Preconditions {
            uid: pod.uid(),
            resource_version: None,
        };
        delete(scope, pod, same).await?;
        await_deletion(scope, pod).await?;
    }
    await_deletion(scope, etcd).await?;
    let config = &etcd.spec.etcd;
    let has_issuer = config
        .client_url_tls
        .as_ref()
        .is_some_and(|tls| tls.issuer_ref.is_some())
        || config
            .peer_url_tls
            .as_ref()
            .is_some_and(|tls| tls.issuer_ref.is_some());
    if has_issuer {
        unless_denied(await_certificates(scope, etcd, &selector).await)?;
        unless_denied(delete_issued_secrets(scope, etcd).await)?;
    }
    Ok(())
}

/// Waits until the trial's Certificates are gone. As long as one exists, cert-manager writes its Secret again, and then
/// without an owner.
async fn await_certificates(scope: &Scope, etcd: &Etcd, selector: &str) -> Result<()> {
    let kind = GroupVersionKind::gvk("cert-manager.io", "v1", "Certificate");
    let certificates = scope.dynamic_api(&ApiResource::from_gvk(&kind));
    loop {
        let listed = match certificates.list(&ListParams::default().labels(selector)).await {
            // There is no cert-manager.
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
            listed => listed.map_err(request_error("list Certificates"))?,
        };
        if !listed.iter().any(|certificate| is_child(certificate, etcd)) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn delete_issued_secrets(scope: &Scope, etcd: &Etcd) -> Result<()> {
    let namings = [
        names::issued_server_secret,
        names::issued_client_secret,
        names::issued_peer_secret,
        names::issued_gateway_secret,
    ];
    for name in namings.map(|naming| naming(&etcd.name_any())) {
        let secret = scope.get::<Secret>(&name).await?;
        if let Some(secret) = secret.filter(|secret| is_stray(secret, etcd)) {
            delete(scope, &secret, unchanged(&secret)).await?;
        }
    }
    Ok(())
}

/// Whether cert-manager has written the Secret during the trial of `etcd`, and nothing else will delete it. Pure.
pub(in crate::adopt) fn is_stray(secret: &Secret, etcd: &Etcd) -> bool {
    secret.owner_references().is_empty()
        && secret.annotations().get(CERTIFICATE_NAME) == Some(&secret.name_any())
        && secret.creation_timestamp() >= etcd.creation_timestamp()
}

fn is_child(object: &impl Resource, etcd: &Etcd) -> bool {
    let mut owners = object.owner_references().iter();
    owners.any(|owner| Some(&owner.uid) == etcd.metadata.uid.as_ref())
}

/// Returns false if the object doesn't meet the preconditions. This is a foreground deletion, so the object stays until
/// its children are gone.
async fn delete<K: Kind>(scope: &Scope, object: &K, preconditions: Preconditions) -> Result<bool> {
    let (name, params) = (
        object.name_any(),
        DeleteParams::foreground().preconditions(preconditions),
    );
    match scope.api::<K>().delete(&name, &params).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(true),
        Err(kube::Error::Api(status)) if status.is_conflict() => Ok(false),
        Err(error) => Err(request_error(format!(
            "delete the temporary {} {name}",
            K::kind(&())
        ))(error)),
    }
}

async fn await_deletion<K: Kind>(scope: &Scope, object: &K) -> Result<()> {
    let (name, uid) = (object.name_any(), object.uid());
    let gone = watch(scope, &name, |found: Option<K>| {
        Ok(found.is_none_or(|found| found.uid() != uid).then_some(()))
    });
    Box::pin(gone).await
}
