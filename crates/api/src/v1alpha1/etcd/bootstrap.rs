//! Joining a running cluster instead of forming a new one.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::rules;
use crate::v1alpha1::HttpUrl;

/// The running cluster that the members of this Etcd join. Its certificates must be trusted by this Etcd's
/// own TLS settings and the other way round.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BootstrapWithExistingClusterSpec {
    /// The members of the running cluster.
    #[schemars(length(min = 1, max = 10))]
    #[x_kube(validation = rules::members_unique())]
    pub members: Vec<BootstrapMember>,
    /// Client URLs of the running cluster.
    #[schemars(length(min = 1, max = 10), extend("x-kubernetes-list-type" = "set"))]
    pub client_endpoints: Vec<HttpUrl>,
}

impl BootstrapWithExistingClusterSpec {
    /// Whether a member that etcd lists is one of [`Self::members`].
    pub fn has_member(&self, name: &str, peer_urls: &[String]) -> bool {
        self.members.iter().any(|member| member.is(name, peer_urls))
    }
}

/// A member of the running cluster.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BootstrapMember {
    /// Name of the member in etcd.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::existing_member_name())]
    pub name: String,
    /// Its peer URLs, each with a port and without a path.
    #[schemars(length(min = 1, max = 5), extend("x-kubernetes-list-type" = "set"))]
    #[x_kube(validation = rules::member_urls())]
    pub peer_urls: Vec<HttpUrl>,
}

impl BootstrapMember {
    /// Whether this is a member that etcd lists. The name isn't enough: many clusters have the same.
    pub fn is(&self, name: &str, peer_urls: &[String]) -> bool {
        let is_listed = |url: &HttpUrl| peer_urls.iter().any(|listed| listed == url.as_str());
        self.name == name && self.peer_urls.iter().any(is_listed)
    }
}

/// How the join of a running cluster went.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BootstrapWithExistingClusterStatus {
    /// When all members of this Etcd had joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_at: Option<Time>,
    /// The members of the running cluster, as they were then, without those that have left both the spec and the cluster.
    // Also written if it is empty, since etcd-druid's schema requires it.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 10))]
    pub members: Vec<BootstrapMember>,
}
