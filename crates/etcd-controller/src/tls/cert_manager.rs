//! Requests the certificates of an Etcd from issuers of cert-manager. It stores them in Secrets, and from there on they are
//! treated like those that a user brings.

use std::net::IpAddr;

use api::{
    labels::{self, component},
    names,
    v1alpha1::{Etcd, IssuerReference, find_condition},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, Resource as _, ResourceExt as _, api::ListParams};
use operator::{Context, RequestError, apply::Change, children, request_error};
use serde_json::json;

use super::managed::{client_certificate, peer_certificate, server_certificate};
use crate::{
    children::child_meta,
    compat,
    context::StepContext,
    error::CertificateError,
    observe::dereference::Referenced,
    operation::is_observed,
    ownership::ownership,
    pki::{
        self, Usage,
        cert_manager::{Certificate, CertificateRequest, PrivateKey},
    },
    requests::{beside, get, patch},
};

/// How long before the end of its 90 days a certificate is renewed: every 25 days. cert-manager doesn't issue
/// certificates again when it renews their CA, and the old CA may expire 30 days later.
const RENEW_BEFORE: &str = "1560h";
/// On a Secret: the Certificate for which cert-manager has written it.
const CERTIFICATE_NAME: &str = "cert-manager.io/certificate-name";

/// Applies the Certificates that the spec wants, and deletes others. Fails until they are issued.
pub(crate) async fn request_certificates(context: &Context, etcd: &Etcd) -> Result<(), CertificateError> {
    let (mut wanted, mut pending) = (certificates(etcd, &context.platform.cluster_domain), None);
    let api = beside::<Certificate>(&context.client, etcd);
    for certificate in &mut wanted {
        let name = certificate.name_any();
        let existing = match api.get(&name).await {
            // Without cert-manager the answer is plain text, which `get_opt` and `is_not_found` don't recognize.
            Err(kube::Error::Api(status)) if status.code == 404 => None,
            read => Some(read.map_err(request_error(format!("read Certificate {name}")))?),
        };
        if let Some(existing) = &existing {
            ownership(existing, &*certificate)?;
            compat::keep_common_name(certificate, existing);
        } else {
            check_secret(&context.client, etcd, certificate).await?;
        }
        let applied = context.applier.apply(&*certificate, existing.as_ref()).await;
        let change = applied.map_err(|error| {
            if error.is_not_found() {
                CertificateError::NoCertManager
            } else {
                error.into()
            }
        })?;
        if change != Change::None || !existing.as_ref().is_some_and(is_issued) {
            pending.get_or_insert(name);
        }
    }
    let was_edited = etcd.metadata.generation > Some(1);
    if was_edited && !is_observed(etcd) {
        delete_unwanted(&context.client, etcd, &api, &wanted).await?;
    }
    pending.map_or(Ok(()), |name| Err(CertificateError::Pending(name)))
}

/// Fails if a new Certificate would have cert-manager overwrite a Secret of somebody else.
async fn check_secret(
    client: &Client,
    etcd: &Etcd,
    certificate: &Certificate,
) -> Result<(), CertificateError> {
    let name = &certificate.spec.secret_name;
    if let Some(existing) = get::<Secret>(client, etcd, name).await?
        && existing.annotations().get(CERTIFICATE_NAME) != Some(name)
        && existing
            .owner_references()
            .iter()
            .all(|owner| Some(&owner.uid) != etcd.metadata.uid.as_ref())
    {
        let wanted = Secret {
            metadata: certificate.metadata.clone(),
            ..Secret::default()
        };
        ownership(&existing, &wanted)?;
    }
    Ok(())
}

/// Makes the Etcd an owner of cert-manager's Secrets, which would otherwise outlive it. The Etcd doesn't become
/// their controller, because cert-manager may give that role to the Certificate.
pub(crate) async fn own_issued_secrets(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    referenced: &Referenced,
) -> Result<(), RequestError> {
    let Some(owner) = etcd.owner_ref(&()) else {
        return Ok(());
    };
    let certificates = certificates(etcd, &ctx.operator.platform.cluster_domain);
    for name in certificates.iter().map(kube::ResourceExt::name_any) {
        if let Some(secret) = referenced.secrets.get(&name)
            && secret
                .owner_references()
                .iter()
                .all(|other| other.uid != owner.uid)
        {
            let owners = [secret.owner_references(), std::slice::from_ref(&owner)].concat();
            let fields = json!({"metadata": {"ownerReferences": owners}});
            patch(ctx.client(), secret, &fields, &format!("own Secret {name}")).await?;
            ctx.caches.recent_secrets.forget(etcd);
        }
    }
    Ok(())
}

/// Deletes the Certificates that only an earlier spec wanted.
async fn delete_unwanted(
    client: &Client,
    etcd: &Etcd,
    api: &Api<Certificate>,
    wanted: &[Certificate],
) -> Result<(), RequestError> {
    let labels = labels::selector(&labels::of_etcd(&etcd.name_any()));
    let existing = match api.list(&ListParams::default().labels(&labels)).await {
        Ok(existing) => existing.items,
        // There is no cert-manager. The answer is plain text, and has no reason.
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
        Err(error) => return Err(request_error("list Certificates")(error)),
    };
    let is_wanted = |name: &str| wanted.iter().any(|certificate| certificate.name_any() == name);
    for certificate in existing {
        if children::is_controlled_by(&certificate, etcd) && !is_wanted(&certificate.name_any()) {
            children::delete(client, &certificate).await?;
        }
    }
    Ok(())
}

/// Whether the Secret has what the Certificate wants now.
fn is_issued(certificate: &Certificate) -> bool {
    let conditions = certificate.status.as_ref().map(|status| &status.conditions[..]);
    let ready = find_condition(conditions.unwrap_or_default(), "Ready");
    ready.is_some_and(|ready| ready.is_true() && ready.observed_generation == certificate.metadata.generation)
}

/// The Certificates of the ports that have an issuer. Each has the name of its Secret.
fn certificates(etcd: &Etcd, cluster_domain: &str) -> Vec<Certificate> {
    let (name, tls) = (etcd.name_any(), &etcd.spec.etcd);
    let mut certificates = Vec::new();
    let mut add =
        |secret, role, issuer, spec| certificates.push(certificate(etcd, secret, role, issuer, spec));
    if let Some(issuer) = tls
        .client_url_tls
        .as_ref()
        .and_then(|tls| tls.issuer_ref.as_ref())
    {
        let (server, client) = (server_certificate(etcd, cluster_domain), client_certificate(etcd));
        add(names::issued_server_secret(&name), "server", issuer, server);
        add(names::issued_client_secret(&name), "client", issuer, client);
    }
    if let Some(issuer) = tls.peer_url_tls.as_ref().and_then(|tls| tls.issuer_ref.as_ref()) {
        let peer = peer_certificate(etcd, cluster_domain);
        add(names::issued_peer_secret(&name), "peer", issuer, peer);
    }
    certificates
}

fn certificate(
    etcd: &Etcd,
    name: String,
    role: &str,
    issuer: &IssuerReference,
    spec: pki::CertificateSpec,
) -> Certificate {
    let (ip_addresses, dns_names) = spec
        .names
        .into_iter()
        .partition(|name| name.parse::<IpAddr>().is_ok());
    let usages: &[&str] = match spec.usage {
        Usage::Server => &["digital signature", "server auth", "client auth"],
        Usage::Client => &["digital signature", "client auth"],
    };
    Certificate {
        status: None,
        metadata: child_meta(etcd, component::ETCD_TLS, |_| name.clone()),
        spec: CertificateRequest {
            secret_name: name,
            issuer_ref: issuer.clone(),
            // Vault only signs common names that have the form of a host name.
            common_name: format!("{}-{role}", etcd.name_any()),
            dns_names,
            ip_addresses,
            usages: usages.iter().map(|usage| (*usage).to_owned()).collect(),
            renew_before: RENEW_BEFORE.to_owned(),
            private_key: PrivateKey {
                algorithm: "ECDSA".to_owned(),
                encoding: "PKCS8".to_owned(),
                rotation_policy: "Always".to_owned(),
            },
        },
    }
}
