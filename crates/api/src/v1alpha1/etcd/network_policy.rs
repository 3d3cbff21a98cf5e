//! `spec.networkPolicy`: who may connect to the ports that have no TLS.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::EtcdConfig;
use crate::{schema::network_peers, tolerant::null_as_default};

/// The NetworkPolicy that closes etcd's ports without TLS to other namespaces.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicyConfig {
    /// Set it to false if your own policies protect the members. Default: true.
    pub enabled: Option<bool>,
    /// Who may connect besides the pods in the Etcd's namespace, in the form of a NetworkPolicy's `from`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "network_peers")]
    pub from: Vec<NetworkPolicyPeer>,
}

impl NetworkPolicyConfig {
    pub fn is_enabled(&self) -> bool {
        self.enabled.unwrap_or(true)
    }
}

impl EtcdConfig {
    /// The ports at which etcd asks for no certificate.
    pub fn ports_without_tls(&self) -> Vec<i32> {
        let client = self.client_url_tls.is_none().then(|| self.client_port());
        let peer = self.peer_url_tls.is_none().then(|| self.server_port());
        client.into_iter().chain(peer).collect()
    }
}
