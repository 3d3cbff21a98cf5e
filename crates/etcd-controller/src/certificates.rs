//! The second step of a reconcile: has certificates issued or renewed, and reads the Secrets. Certificates expire whatever
//! becomes of the spec, so this step doesn't depend on that.
//!
//! Certificates of etcd come from the user, from [`cert_manager`], or are [`managed`] by Druid. [`secrets`] builds what the pods
//! mount. [`druid_ca`] signs the certificates with which controllers and users call the stewards.

pub(crate) mod ca_request;
pub(crate) mod cert_manager;
pub(crate) mod druid_ca;
pub(crate) mod managed;
pub(crate) mod metrics;
pub(crate) mod secrets;

use api::v1alpha1::Etcd;
use k8s_openapi::api::core::v1::Service;
use service::error_chain;
use tracing::warn;

use self::{
    cert_manager::{own_issued_secrets, request_certificates},
    managed::renew_managed_tls,
};
use crate::{
    model::{
        cluster::Tls,
        error::{CertificateError, ReconcileError},
        operation::is_observed,
    },
    objects::{
        context::StepContext,
        read::dereference::{Referenced, dereference},
    },
    observe::{Mandate, Observed},
    validate::{
        policy::allows_certificates,
        tls::{material::tls_material, renewal},
    },
};

#[derive(Default)]
pub(crate) struct Certificates {
    /// The Secrets that the spec names, if they were read. Unless the spec is to be applied, only those for TLS.
    pub(crate) referenced: Option<Referenced>,
    /// What the members may get even if the rest of the spec isn't applied.
    pub(crate) renewal: Option<Tls>,
    /// Whether cert-manager hasn't issued what the spec wants.
    pub(crate) awaits_issuer: bool,
}

/// What has failed in this step. The target depends on it.
#[derive(Default)]
pub(crate) struct Faults {
    /// Why cert-manager hasn't issued the certificates of a spec that is to be applied.
    pub(crate) issuer: Option<CertificateError>,
    /// Why the Secrets can't be read, written or used.
    pub(crate) secrets: Option<ReconcileError>,
}

pub(crate) async fn certificates(ctx: StepContext<'_>, seen: &Observed<'_>) -> (Certificates, Faults) {
    let (mut found, mut faults) = (Certificates::default(), Faults::default());
    let (applies, renews) = (matches!(seen.mandate, Mandate::Apply(_)), can_renew(ctx, seen));
    if !applies && !renews {
        return (found, faults);
    }
    let behind = ctx.caches.client_service(seen.etcd);
    let behind = behind.and_then(|service| behind_load_balancer(seen.etcd, service));
    let etcd = behind.as_deref().unwrap_or(seen.etcd);
    // This comes before the Secrets are read: cert-manager may be about to replace them.
    if !matches!(seen.mandate, Mandate::Refused(_)) {
        faults.issuer = request_certificates(ctx.operator, etcd).await.err();
        found.awaits_issuer = faults.issuer.is_some();
    }
    let reduced = (!applies).then(|| Box::new(renewal::only_tls_settings(etcd)));
    let etcd = reduced.as_deref().unwrap_or(etcd);
    match Box::pin(issue(ctx, etcd, faults.issuer.as_ref())).await {
        Ok(referenced) => found.referenced = Some(referenced),
        Err(error) => faults.secrets = Some(error),
    }
    if renews && let Some(mut referenced) = found.referenced.clone() {
        referenced.is_renewal = true;
        match tls_material(etcd, &referenced) {
            Ok(tls) => found.renewal = Some(tls),
            Err(error) => faults.secrets = Some(error.into()),
        }
    }
    if let Some(error) = faults.issuer.take_if(|_| !applies) {
        let error = error_chain(&error);
        warn!(error, "the existing certificates stay in use");
    }
    (found, faults)
}

/// The Etcd with the addresses of its load balancer among the names of its server, if there are any. An issuer may refuse
/// them, so there the user's list takes their place.
fn behind_load_balancer(etcd: &Etcd, client_service: Service) -> Option<Box<Etcd>> {
    let addresses = client_service.status?.load_balancer?.ingress?.into_iter();
    let mut etcd = Box::new(etcd.clone());
    let tls = etcd.spec.etcd.client_url_tls.as_mut()?;
    if tls.managed.is_some() || (tls.issuer_ref.is_some() && tls.additional_names.is_empty()) {
        let hosts = addresses.flat_map(|address| address.hostname.into_iter().chain(address.ip));
        tls.additional_names.extend(hosts);
        tls.additional_names.sort();
    }
    Some(etcd)
}

/// Whether the members use the Secrets that the spec names. Secrets that only a newer spec names must not be used yet,
/// nor its hosts if the policy refuses them.
fn can_renew(ctx: StepContext<'_>, seen: &Observed<'_>) -> bool {
    let (etcd, applied) = (seen.etcd, seen.config.as_ref());
    let is_in_use = || applied.is_some_and(|applied| renewal::is_possible(etcd, applied));
    seen.is_own && (is_observed(etcd) || (is_in_use() && allows_certificates(ctx.operator, etcd)))
}

/// Reads the Secrets, adopts those of cert-manager, and creates or renews the certificates that Druid manages.
async fn issue(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    issuer: Option<&CertificateError>,
) -> Result<Referenced, ReconcileError> {
    let mut referenced = dereference(ctx.client(), ctx.caches, etcd).await?;
    // After any other error, the Secrets may be somebody else's.
    if matches!(issuer, None | Some(CertificateError::Pending(_))) {
        own_issued_secrets(ctx, etcd, &referenced).await?;
    }
    renew_managed_tls(ctx.operator, etcd, &mut referenced).await?;
    Ok(referenced)
}
