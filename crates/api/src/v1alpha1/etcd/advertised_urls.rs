//! URLs that members advertise beside, or instead of, their addresses in the Kubernetes cluster.

use backup_basics::tolerant::null_as_default;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{EtcdConfig, rules};
use crate::v1alpha1::HttpUrl;

/// Further URLs under which members are reached, for example through a load balancer.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
pub struct AdditionalAdvertisedUrls {
    /// For clients that ask etcd for its members.
    #[serde(rename = "clientURLs")]
    pub client_urls: Option<AdditionalUrls>,
    /// For peers.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Option<AdditionalUrls>,
}

/// Further URLs of one of etcd's ports.
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
pub struct AdditionalUrls {
    /// The members that are listed advertise only these URLs. Default: false, they advertise their own address too.
    #[serde(rename = "overrideDefaultURL", default, skip_serializing_if = "Option::is_none")]
    pub override_default_url: Option<bool>,
    /// The URLs of each member.
    #[serde(deserialize_with = "null_as_default")]
    #[schemars(length(min = 1, max = 10))]
    #[x_kube(validation = rules::members_unique())]
    pub members: Vec<MemberUrls>,
}

/// Further URLs of one member.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
pub struct MemberUrls {
    /// Name of the member in etcd: `<etcd>-<ordinal>`, after the member name prefix and a dash where there is
    /// one.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::member_ordinal())]
    pub name: String,
    /// The URLs, each with a port and without a path.
    #[schemars(length(min = 1, max = 5), extend("x-kubernetes-list-type" = "set"))]
    #[x_kube(validation = rules::member_urls())]
    pub urls: Vec<HttpUrl>,
}

/// Further peer URLs of one member.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AdditionalAdvertisePeerUrls {
    /// Name of the member in etcd: `<etcd>-<ordinal>`, after the member name prefix and a dash where there is
    /// one.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::member_ordinal())]
    pub member_name: String,
    /// The URLs, each with a port and without a path.
    #[schemars(length(min = 1, max = 5), extend("x-kubernetes-list-type" = "set"))]
    #[x_kube(validation = rules::member_urls())]
    pub urls: Vec<HttpUrl>,
}

impl AdditionalUrls {
    /// The URLs of all members.
    pub fn all(&self) -> impl Iterator<Item = &HttpUrl> {
        self.members.iter().flat_map(|member| &member.urls)
    }

    /// All that a member advertises, whose own `host:port` is `own`. While TLS is being switched, the spec has the new
    /// scheme already, so `scheme` takes its place.
    pub fn advertised_by(&self, member: &str, scheme: &str, own: &str) -> Vec<String> {
        let listed = self.members.iter().find(|listed| listed.name == member);
        let own = (listed.is_none() || self.override_default_url != Some(true)).then_some(own);
        let additional = listed.into_iter().flat_map(|listed| &listed.urls);
        let addresses = own.into_iter().chain(additional.map(HttpUrl::address));
        addresses.map(|address| format!("{scheme}://{address}")).collect()
    }
}

impl EtcdConfig {
    /// The field of an Etcd that [`Self::additional_client_urls`] come from, for messages.
    pub const ADDITIONAL_CLIENT_URLS: &str = "spec.etcd.additionalAdvertisedURLs.clientURLs";

    pub fn additional_client_urls(&self) -> AdditionalUrls {
        let urls = self.additional_advertised_urls.as_ref();
        urls.and_then(|urls| urls.client_urls.clone()).unwrap_or_default()
    }

    /// From whichever of the two fields has them.
    pub fn additional_peer_urls(&self) -> AdditionalUrls {
        let urls = self.additional_advertised_urls.as_ref();
        urls.and_then(|urls| urls.peer_urls.clone()).unwrap_or_else(|| {
            let members = self
                .additional_advertise_peer_urls
                .iter()
                .map(|member| MemberUrls {
                    name: member.member_name.clone(),
                    urls: member.urls.clone(),
                });
            AdditionalUrls {
                override_default_url: None,
                members: members.collect(),
            }
        })
    }

    /// The field of an Etcd that [`Self::additional_peer_urls`] come from, for messages.
    pub fn additional_peer_urls_field(&self) -> &'static str {
        if self.additional_advertise_peer_urls.is_empty() {
            "spec.etcd.additionalAdvertisedURLs.peerURLs"
        } else {
            "spec.etcd.additionalAdvertisePeerURLs"
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_listed_member_drops_its_own_address() {
        for (overrides, member, expected) in [
            (false, "main-0", "https://own:1 https://lb:2"),
            (true, "main-0", "https://lb:2"),
            (true, "main-1", "https://own:1"),
        ] {
            let members = json!([{"name": "main-0", "urls": ["http://lb:2"]}]);
            let urls: AdditionalUrls =
                from_value(json!({"overrideDefaultURL": overrides, "members": members})).unwrap();
            assert_eq!(urls.advertised_by(member, "https", "own:1").join(" "), expected);
        }
    }
}
