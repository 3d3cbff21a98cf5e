//! `spec.networkPolicy`: who may connect to the ports that have no TLS.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::EtcdConfig;
use crate::{open_enum::open_enum, schema::network_peers};

/// The NetworkPolicy that closes etcd's ports without TLS to other namespaces.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicyConfig {
    /// Set it to false if policies of another kind protect the members, such as those of your network plugin. Default: true.
    pub enabled: Option<bool>,
    /// Who may connect besides the pods in the Etcd's namespace, in the form of a NetworkPolicy's `from`. If another
    /// NetworkPolicy isolates the members, Druid admits these peers, but not the namespace.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "network_peers")]
    pub from: Vec<NetworkPolicyPeer>,
}

impl NetworkPolicyConfig {
    pub fn is_enabled(&self) -> bool {
        self.enabled.unwrap_or(true)
    }
}

/// How Druid's NetworkPolicy treats other NetworkPolicies that isolate the members.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct OtherNetworkPolicies {
    /// `Followed` or `Overridden`.
    pub state: OtherPoliciesState,
    /// Which policies those are, and how to admit or exclude clients.
    #[schemars(length(max = 4096))]
    pub message: String,
}

open_enum! {
    /// Whether Druid's NetworkPolicy admits pods that the other policies exclude.
    pub enum OtherPoliciesState {
        /// It admits only the Etcd's own pods, Druid's controllers and `spec.networkPolicy.from`.
        Followed,
        /// It admits as much as under Druid 0.6.0, because clients may depend on that.
        Overridden,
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
