//! Finds the Secrets with the certificates of each port, whether the user, Druid or cert-manager provides them.
//! Pure.

use api::{
    names,
    steward::tls,
    v1alpha1::{Etcd, SecretKeyReference, SecretReference},
};
use kube::ResourceExt as _;

/// Certificates of one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortSources {
    /// The field of the spec.
    pub(crate) field: &'static str,
    /// The CAs that both sides of a connection trust.
    pub(crate) cas: ValueSource,
    pub(crate) server: CertificateSource,
    /// The certificate with which Druid connects. Without one, Druid uses the server's.
    pub(crate) client: Option<CertificateSource>,
}

/// A key of a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValueSource {
    /// The name of the Secret; `None` if the spec has none.
    pub(crate) secret: Option<String>,
    pub(crate) key: String,
}

/// A certificate and its private key in a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificateSource {
    pub(crate) secret: Option<String>,
    pub(crate) certificate: &'static str,
    pub(crate) key: &'static str,
}

impl PortSources {
    /// The names of all Secrets.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &String> {
        let certificates = [Some(&self.server), self.client.as_ref()].into_iter().flatten();
        let certificates = certificates.filter_map(|source| source.secret.as_ref());
        certificates.chain(&self.cas.secret)
    }
}

pub(crate) fn of_client_port(etcd: &Etcd) -> Option<PortSources> {
    let config = etcd.spec.etcd.client_url_tls.as_ref()?;
    let field = "spec.etcd.clientUrlTls";
    let name = etcd.name_any();
    Some(if config.issuer_ref.is_some() {
        let client = in_secret(Some(names::issued_client_secret(&name)));
        issued_port(field, names::issued_server_secret(&name), Some(client))
    } else if config.managed.is_some() {
        let server = (tls::CLIENT_SERVER_CERT, tls::CLIENT_SERVER_KEY);
        let client = managed(etcd, (tls::CLIENT_CERT, tls::CLIENT_KEY));
        managed_port(etcd, field, tls::CLIENT_CA, server, Some(client))
    } else {
        PortSources {
            field,
            cas: cas(config.tls_ca_secret_ref.as_ref()),
            server: named(config.server_tls_secret_ref.as_ref()),
            client: config
                .client_tls_secret_ref
                .as_ref()
                .map(|client| named(Some(client))),
        }
    })
}

pub(crate) fn of_peer_port(etcd: &Etcd) -> Option<PortSources> {
    let config = etcd.spec.etcd.peer_url_tls.as_ref()?;
    let field = "spec.etcd.peerUrlTls";
    Some(if config.issuer_ref.is_some() {
        issued_port(field, names::issued_peer_secret(&etcd.name_any()), None)
    } else if config.managed.is_some() {
        managed_port(etcd, field, tls::PEER_CA, (tls::PEER_CERT, tls::PEER_KEY), None)
    } else {
        PortSources {
            field,
            cas: cas(config.tls_ca_secret_ref.as_ref()),
            server: named(config.server_tls_secret_ref.as_ref()),
            client: None,
        }
    })
}

/// The user's own certificate for the stewards.
pub(crate) fn of_steward_port(etcd: &Etcd) -> Option<PortSources> {
    let config = etcd.spec.backup.tls.as_ref()?;
    Some(PortSources {
        field: "spec.backup.tls",
        cas: cas(Some(&config.tls_ca_secret_ref)),
        server: named(Some(&config.server_tls_secret_ref)),
        client: None,
    })
}

/// The sources of a port with an issuer. cert-manager stores the CA beside each certificate.
fn issued_port(field: &'static str, server: String, client: Option<CertificateSource>) -> PortSources {
    PortSources {
        field,
        cas: ValueSource {
            secret: Some(server.clone()),
            key: "ca.crt".to_owned(),
        },
        server: in_secret(Some(server)),
        client,
    }
}

fn managed_port(
    etcd: &Etcd,
    field: &'static str,
    ca: &str,
    server: (&'static str, &'static str),
    client: Option<CertificateSource>,
) -> PortSources {
    PortSources {
        field,
        cas: ValueSource {
            secret: Some(names::managed_tls_secret(&etcd.name_any())),
            key: ca.to_owned(),
        },
        server: managed(etcd, server),
        client,
    }
}

fn managed(etcd: &Etcd, (certificate, key): (&'static str, &'static str)) -> CertificateSource {
    CertificateSource {
        secret: Some(names::managed_tls_secret(&etcd.name_any())),
        certificate,
        key,
    }
}

fn cas(reference: Option<&SecretKeyReference>) -> ValueSource {
    ValueSource {
        secret: reference.and_then(|reference| reference.name.clone()),
        key: reference
            .map_or("ca.crt", SecretKeyReference::data_key)
            .to_owned(),
    }
}

fn named(reference: Option<&SecretReference>) -> CertificateSource {
    in_secret(reference.and_then(|reference| reference.name.clone()))
}

/// A Secret of the type `kubernetes.io/tls`.
fn in_secret(secret: Option<String>) -> CertificateSource {
    CertificateSource {
        secret,
        certificate: "tls.crt",
        key: "tls.key",
    }
}
