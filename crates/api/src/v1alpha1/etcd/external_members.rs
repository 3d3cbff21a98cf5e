//! Members that something else runs, such as static pods. Only etcd-druid can configure those, so Druid leaves their Etcd
//! alone.
//!
//! The schema has the fields nevertheless. The API server would drop them otherwise, and Druid would start members of its own
//! on the same store.

use backup_basics::tolerant::null_as_default;
use kube::{KubeSchema, core::Rule};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::EtcdSpec;
use crate::duration::{GoDuration, is_duration};

/// Members that something else runs.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = discovery_has_addresses())]
pub struct ExternallyManagedMembers {
    /// Their addresses, one for each replica. Can't be set or removed later.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 253)), extend("x-kubernetes-list-type" = "set"))]
    pub addresses: Vec<String>,
    /// How etcd-druid's sidecar finds them. Druid doesn't use it.
    pub endpoints_discovery: Option<EndpointsDiscovery>,
}

/// A file on each node that lists the members.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, KubeSchema, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = refresh_has_a_file(), validation = refresh_has_an_interval())]
pub struct EndpointsDiscovery {
    /// Path of the file.
    #[schemars(length(min = 1, max = 4096))]
    pub endpoints_file_path: Option<String>,
    /// Whether the sidecar keeps the file up to date. Default: false.
    pub refresh_enabled: Option<bool>,
    /// How often it does so. Default: 30s.
    pub refresh_interval: Option<GoDuration>,
}

impl EtcdSpec {
    /// The field that lists external members, if one does. Clients generated from etcd-druid's types send the newer one also
    /// without addresses, which means that the operator runs the members.
    pub fn external_members_field(&self) -> Option<&'static str> {
        let members = self.etcd.externally_managed_members.as_ref();
        if members.is_some_and(|members| !members.addresses.is_empty()) {
            Some("spec.etcd.externallyManagedMembers")
        } else if self.externally_managed_member_addresses.is_empty() {
            None
        } else {
            Some("spec.externallyManagedMemberAddresses")
        }
    }
}

/// A list of addresses, by the fields that lead to it from the spec. Each of them may be unset.
pub(super) struct Addresses(&'static [&'static str]);

pub(super) const ADDRESSES: Addresses = Addresses(&["etcd", "externallyManagedMembers", "addresses"]);
pub(super) const EARLIER_ADDRESSES: Addresses = Addresses(&["externallyManagedMemberAddresses"]);

impl Addresses {
    /// A CEL expression for whether the spec `object` has an address in this list.
    pub(super) fn are_set(&self, object: &str) -> String {
        let has = (1..=self.0.len()).map(|depth| format!("has({object}.{})", self.0[..depth].join(".")));
        let has: Vec<_> = has.collect();
        format!("({} && size({object}{}) > 0)", has.join(" && "), self.path())
    }

    fn path(&self) -> String {
        format!(".{}", self.0.join("."))
    }

    pub(super) fn are_the_replicas(&self) -> Rule {
        let (are_set, path) = (self.are_set("self"), self.path());
        Rule::new(format!("!{are_set} || size(self{path}) == self.replicas"))
            .field_path(path)
            .message("must have one address for each of the replicas")
    }

    pub(super) fn stay_set_or_unset(&self) -> Rule {
        Rule::new(format!("{} == {}", self.are_set("self"), self.are_set("oldSelf")))
            .field_path(self.path())
            .message(
                "can't be set or removed later, since the old and the new members would write to the same backup \
                 store: create a new Etcd instead",
            )
    }
}

pub(super) fn have_one_field() -> Rule {
    let (earlier, later) = (EARLIER_ADDRESSES.are_set("self"), ADDRESSES.are_set("self"));
    Rule::new(format!("!{earlier} || !{later}"))
        .field_path(EARLIER_ADDRESSES.path())
        .message("can't be combined with etcd.externallyManagedMembers: keep one of the two fields")
}

/// Without addresses, Druid would run the members, although the spec is meant for external ones.
fn discovery_has_addresses() -> Rule {
    Rule::new(
        "!has(self.endpointsDiscovery) || !has(self.endpointsDiscovery.endpointsFilePath) \
         || (has(self.addresses) && size(self.addresses) > 0)",
    )
    .field_path(".endpointsDiscovery")
    .message("is only for external members: list them in addresses, or remove the field")
}

fn refresh_has_a_file() -> Rule {
    Rule::new("has(self.endpointsFilePath) || !has(self.refreshEnabled) || !self.refreshEnabled")
        .field_path(".refreshEnabled")
        .message("needs a file to refresh: set endpointsFilePath")
}

/// A text that isn't a duration is left to another rule, with its own message.
fn refresh_has_an_interval() -> Rule {
    Rule::new(format!(
        "!has(self.refreshEnabled) || !self.refreshEnabled || !has(self.refreshInterval) || !{} \
         || duration(self.refreshInterval) >= duration('1s')",
        is_duration("self.refreshInterval")
    ))
    .field_path(".refreshInterval")
    .message("must be at least 1s while refreshEnabled is true")
}
