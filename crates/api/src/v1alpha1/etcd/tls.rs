//! Certificates that the user brings, or leaves to Druid.

use backup_basics::tolerant::null_as_default;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::rules;
use crate::{
    schema::{hosts, object_name},
    v1alpha1::SecretReference,
};

/// Certificates of the client port: those in the named Secrets, `managed` ones, or those of an issuer.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = rules::certificates_have_a_source(),
    validation = rules::certificates_have_one_source(),
    validation = rules::steward_has_a_client_certificate(),
    validation = rules::additional_names_are_issued()
)]
pub struct TlsConfig {
    /// Druid issues and renews the certificates. Clients find theirs in the Secret `<etcd>-client-tls`.
    pub managed: Option<ManagedTls>,
    /// The issuer of cert-manager that signs the certificates. It needs a CA, and clients find their certificate in
    /// the same Secret. The CA should be valid for at least 90 days. Keys are ECDSA, so a role of Vault needs
    /// `key_type` `ec` or `any`. The common names are `<etcd>-server` and `<etcd>-client`; a Certificate from before
    /// 0.2.0 keeps its own until the issuer changes. With authentication on, etcd takes a client's common name as its
    /// user.
    pub issuer_ref: Option<IssuerReference>,
    /// Further DNS names and IP addresses in the server's certificate, such as those of nodes. Needs `managed` or
    /// `issuerRef`. A name that you remove stays in a managed certificate until that is renewed. The addresses of the
    /// client Service's load balancer are added too, but with `issuerRef` only while this list is empty.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "hosts")]
    pub additional_names: Vec<String>,
    /// Secret with the bundle of CA certificates that both sides are checked against.
    #[serde(rename = "tlsCASecretRef")]
    pub tls_ca_secret_ref: Option<SecretKeyReference>,
    /// Secret with the server's certificate (keys `tls.crt` and `tls.key`).
    #[serde(rename = "serverTLSSecretRef")]
    pub server_tls_secret_ref: Option<SecretReference>,
    /// Secret with the certificate that Druid presents as a client (keys `tls.crt` and `tls.key`).
    #[serde(rename = "clientTLSSecretRef")]
    pub client_tls_secret_ref: Option<SecretReference>,
}

/// Certificates that Druid makes. There is nothing to set.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct ManagedTls {}

/// An issuer of cert-manager.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct IssuerReference {
    /// Name of the issuer.
    #[schemars(schema_with = "object_name")]
    pub name: String,
    /// `Issuer`, in the namespace of the Etcd, or `ClusterIssuer`. Default: `Issuer`.
    #[schemars(length(max = 253))]
    pub kind: Option<String>,
    /// API group of an external issuer. Default: `cert-manager.io`.
    #[schemars(length(max = 253))]
    pub group: Option<String>,
}

/// Certificates of the steward's port.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StewardTlsConfig {
    /// Secret with the bundle of CA certificates that both sides are checked against.
    #[serde(rename = "tlsCASecretRef")]
    pub tls_ca_secret_ref: SecretKeyReference,
    /// Secret with the server's certificate (keys `tls.crt` and `tls.key`).
    #[serde(rename = "serverTLSSecretRef")]
    pub server_tls_secret_ref: SecretReference,
    /// The clients with a certificate of this CA that may call the stewards, by common name, DNS name or URI. Default: all,
    /// which the restricted profile refuses.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 253)))]
    pub allowed_client_names: Vec<String>,
    /// Ignored: Druid's controllers present certificates of their own.
    #[serde(rename = "clientTLSSecretRef", default, skip_serializing_if = "Option::is_none")]
    pub client_tls_secret_ref: Option<UnusedSecretReference>,
}

/// Certificates of the peer port: those in the named Secrets, `managed` ones, or those of an issuer.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = rules::certificates_have_a_source(),
    validation = rules::certificates_have_one_source()
)]
pub struct PeerTlsConfig {
    /// Druid issues and renews the certificates.
    pub managed: Option<ManagedTls>,
    /// The issuer of cert-manager that signs the certificates. It needs a CA.
    pub issuer_ref: Option<IssuerReference>,
    /// Secret with the bundle of CA certificates that both sides are checked against.
    #[serde(rename = "tlsCASecretRef")]
    pub tls_ca_secret_ref: Option<SecretKeyReference>,
    /// Secret with the member's certificate (keys `tls.crt` and `tls.key`), used as server and as client.
    #[serde(rename = "serverTLSSecretRef")]
    pub server_tls_secret_ref: Option<SecretReference>,
    /// Ignored: peers present their server certificate.
    #[serde(rename = "clientTLSSecretRef")]
    pub client_tls_secret_ref: Option<UnusedSecretReference>,
    /// Doesn't check that a peer's certificate names the address that it dials from. Default: false.
    #[serde(rename = "skipClientSANVerification")]
    pub skip_client_san_verification: Option<bool>,
}

/// A reference to a Secret that nothing reads. Clients generated from etcd-druid's types send it without a
/// name.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct UnusedSecretReference {
    /// Ignored.
    #[schemars(length(max = 253))]
    pub name: Option<String>,
    /// Ignored.
    #[schemars(length(max = 253))]
    pub namespace: Option<String>,
}

/// A key in a Secret.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.name) && self.name != ''").message("set the name of the Secret"))]
pub struct SecretKeyReference {
    /// Name of the Secret.
    #[schemars(schema_with = "object_name")]
    #[serde(default)]
    pub name: Option<String>,
    /// Ignored: the Secret is looked up in the namespace of the object that refers to it.
    #[schemars(length(max = 253))]
    pub namespace: Option<String>,
    /// The key. Default: `ca.crt`.
    #[schemars(length(max = 253))]
    pub data_key: Option<String>,
}

impl SecretKeyReference {
    /// The key that holds the CA bundle.
    pub fn data_key(&self) -> &str {
        self.data_key
            .as_deref()
            .filter(|key| !key.is_empty())
            .unwrap_or("ca.crt")
    }
}
