//! Secrets with certificates. Names and keys are the same for every Etcd, so that the pod template doesn't
//! depend on them.

use api::{labels::component, names, steward::tls};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::api::ObjectMeta;

use crate::{
    build::meta,
    cluster::{SecretData, ValidatedCluster},
    pki::CertifiedKey,
};

/// etcd's certificates, copied from the Secrets that the Etcd names; `None` if it has none, and had none before.
pub fn etcd_tls(cluster: &ValidatedCluster) -> Option<Secret> {
    let tls = &cluster.tls;
    (!tls.etcd.is_empty() || tls.applied.is_some()).then(|| Secret {
        metadata: meta(
            cluster,
            component::ETCD_TLS,
            names::etcd_tls_secret(&cluster.name),
        ),
        data: Some(tls.etcd.clone()),
        ..Secret::default()
    })
}

/// For clients, if Druid makes their certificates: what the stewards use as clients at this time.
pub fn client_tls(cluster: &ValidatedCluster) -> Option<Secret> {
    let keys = [
        ("ca.crt", tls::CLIENT_CA),
        ("tls.crt", tls::CLIENT_CERT),
        ("tls.key", tls::CLIENT_KEY),
    ];
    let copies = keys
        .into_iter()
        .filter_map(|(key, source)| Some((key.to_owned(), cluster.tls.etcd.get(source)?.clone())));
    cluster.tls.has_client_secret.then(|| Secret {
        metadata: meta(
            cluster,
            component::ETCD_TLS,
            names::client_tls_secret(&cluster.name),
        ),
        data: Some(copies.collect()),
        ..Secret::default()
    })
}

/// The stewards' server certificate, and what else only the stewards may read.
pub fn steward_tls(cluster: &ValidatedCluster, ca: &str, certified: &CertifiedKey) -> Secret {
    let mut data = tls_data(ca, certified);
    data.extend(cluster.tls.steward.clone());
    Secret {
        metadata: meta(
            cluster,
            component::STEWARD_TLS,
            names::steward_tls_secret(&cluster.name),
        ),
        data: Some(data),
        ..Secret::default()
    }
}

/// The client certificate with which users call the stewards.
pub fn steward_client(cluster: &ValidatedCluster, ca: &str, certified: &CertifiedKey) -> Secret {
    Secret {
        metadata: meta(
            cluster,
            component::STEWARD_TLS,
            names::steward_client_secret(&cluster.name),
        ),
        data: Some(tls_data(ca, certified)),
        ..Secret::default()
    }
}

/// One of these two Secrets with another certificate. What else it contains stays.
pub fn with_certificate(existing: &Secret, ca: &str, certified: &CertifiedKey) -> Secret {
    let metadata = existing.metadata.clone();
    let mut data = existing.data.clone().unwrap_or_default();
    data.extend(tls_data(ca, certified));
    Secret {
        metadata: ObjectMeta {
            labels: metadata.labels,
            name: metadata.name,
            namespace: metadata.namespace,
            owner_references: metadata.owner_references,
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..Secret::default()
    }
}

/// A certificate, its key and its CA, under the keys of a Secret of type `kubernetes.io/tls`.
pub fn tls_data(ca: &str, certified: &CertifiedKey) -> SecretData {
    let bytes = |text: &str| ByteString(text.as_bytes().to_vec());
    SecretData::from([
        ("ca.crt".to_owned(), bytes(ca)),
        ("tls.crt".to_owned(), bytes(&certified.certificate)),
        ("tls.key".to_owned(), bytes(&certified.key)),
    ])
}
