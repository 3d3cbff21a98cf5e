//! Which Etcds are Gardener's, and how pods get through its NetworkPolicies: its namespaces deny all other traffic.
//!
//! For each port of a Service, Gardener lets the pods with a label that names both reach the pods of the Service's selector.

use std::collections::BTreeMap;

use crate::{labels::MAX_VALUE, names, v1alpha1::Etcd};

/// The prefix of those labels, and of the annotations with which a Service asks for further policies.
const OF_SERVICES: &str = "networking.resources.gardener.cloud/";
const ALLOWED: &str = "allowed";
/// Gardener gives this label to the pods of each control plane.
const ROLE: &str = "gardener.cloud/role";

/// Labels that open the way to object stores.
pub const TO_STORES: [(&str, &str); 3] = [
    ("networking.gardener.cloud/to-dns", ALLOWED),
    ("networking.gardener.cloud/to-private-networks", ALLOWED),
    ("networking.gardener.cloud/to-public-networks", ALLOWED),
];

/// Whether Gardener writes this Etcd. Only the spec tells: Gardener replaces the metadata, and the values of a seed's
/// installation may be those of any release.
pub fn manages(etcd: &Etcd) -> bool {
    has_policies(etcd) || etcd.spec.labels.contains_key(ROLE)
}

fn has_policies(etcd: &Etcd) -> bool {
    let service = etcd.spec.etcd.client_service.as_ref();
    service.is_some_and(|service| derives_policies(&service.annotations))
}

/// Whether the policies for a Service depend on this label of a pod, or annotation of the Service.
pub fn is_network_key(key: &str) -> bool {
    key.starts_with(OF_SERVICES)
}

/// Whether Gardener derives policies from a client Service with these annotations. It annotates that of each of its Etcds.
pub fn derives_policies(annotations: &BTreeMap<String, String>) -> bool {
    annotations.keys().any(|key| is_network_key(key))
}

/// The label that opens the way to the client port, if the Etcd is Gardener's. `spec.labels` lacks it with a single member.
pub fn to_etcd(etcd: &Etcd) -> Option<(String, String)> {
    let service = names::client_service(etcd.metadata.name.as_deref()?);
    let name = format!("to-{service}-tcp-{}", etcd.spec.etcd.client_port());
    (has_policies(etcd) && name.len() <= MAX_VALUE)
        .then(|| (format!("{OF_SERVICES}{name}"), ALLOWED.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_spec_tells_an_etcd_of_gardener() {
        let service =
            |annotation: &str| json!({"etcd": {"clientService": {"annotations": {annotation: "[]"}}}});
        for (mut spec, expected) in [
            (json!({}), false),
            (json!({"labels": {"role": "main"}}), false),
            (service("example.com/other"), false),
            (json!({"labels": {ROLE: "controlplane"}}), true),
            (
                service("networking.resources.gardener.cloud/namespace-selectors"),
                true,
            ),
        ] {
            spec["replicas"] = json!(1);
            let etcd = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(manages(&etcd), expected, "{spec}");
        }
    }

    #[test]
    fn only_an_etcd_of_gardener_has_a_label_for_its_clients() {
        let label = |name: &str, annotation: &str| {
            let config = json!({"clientService": {"annotations": {annotation: "[]"}}});
            let etcd = json!({"metadata": {"name": name}, "spec": {"replicas": 1, "etcd": config}});
            to_etcd(&from_value(etcd).unwrap()).map(|(key, value)| format!("{key}={value}"))
        };
        let of_gardener = "networking.resources.gardener.cloud/namespace-selectors";
        assert_eq!(
            label("etcd-main", of_gardener).unwrap(),
            "networking.resources.gardener.cloud/to-etcd-main-client-tcp-2379=allowed"
        );
        assert_eq!(label("etcd-main", "example.com/other"), None);
        // The API server would refuse the pod.
        assert_eq!(label(&"a".repeat(45), of_gardener), None);
    }
}
