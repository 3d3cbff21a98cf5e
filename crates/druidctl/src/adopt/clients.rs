//! The names under which clients know the old members, and the changes that lead them to the new ones. Pure.

use std::collections::BTreeMap;

use api::{
    labels::{self, annotation::FORMER_SELECTOR},
    names,
    port::ETCD_METRICS,
};
use k8s_openapi::{
    api::core::v1::{Pod, Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{Resource as _, ResourceExt as _};
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
};
use serde_json::{Value, json};

use super::{
    chart,
    facts::Facts,
    source::{Source, host},
};

/// With the value `keep`, an upgrade that drops an object from its chart doesn't delete it.
pub(super) const HELM_POLICY: &str = "helm.sh/resource-policy";

type Labels = BTreeMap<String, String>;

/// The Services that lead clients to the old members, or did before the adoption. The headless one is included.
pub(super) fn services<'a>(source: &'a Source, all: &'a [Service]) -> impl Iterator<Item = &'a Service> {
    selecting(source, all).filter(move |service| {
        service.name_any() == source.service || ports(service).any(|port| is_for_clients(source, port))
    })
}

/// The Services that select all old pods, or did before the adoption.
pub(super) fn selecting<'a>(
    source: &Source,
    all: &'a [Service],
) -> impl Iterator<Item = &'a Service> + use<'a> {
    let old = source.pod_labels();
    all.iter().filter(move |service| selects(service, &old))
}

/// Whether a Service selected pods with these labels before the adoption.
pub(super) fn selects(service: &Service, labels: &Labels) -> bool {
    let selector = original_selector(service);
    !selector.is_empty() && selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

pub(super) fn original_selector(service: &Service) -> Labels {
    former_selector(service).unwrap_or_else(|| selector(service))
}

fn selector(service: &Service) -> Labels {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.selector.clone())
        .unwrap_or_default()
}

fn former_selector(service: &Service) -> Option<Labels> {
    serde_json::from_str(service.annotations().get(FORMER_SELECTOR)?).ok()
}

fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

fn is_for_clients(source: &Source, port: &ServicePort) -> bool {
    match port.target_port.as_ref().unwrap_or(&IntOrString::Int(port.port)) {
        IntOrString::Int(number) => *number == i32::from(source.client_port()),
        IntOrString::String(name) => Some(name.as_str()) == source.port_name(source.client_port()),
    }
}

/// The ports of a redirected Service at which the new members don't listen. The peer port isn't reported, because only
/// the old members have used it.
pub(super) fn unserved_ports(facts: &Facts, service: &Service) -> Vec<String> {
    let (source, peers) = (&facts.source, facts.old_peer_port());
    let is_served = |port: &&ServicePort| {
        is_for_clients(source, port)
            || match port.target_port.as_ref().unwrap_or(&IntOrString::Int(port.port)) {
                IntOrString::Int(number) => [peers, ETCD_METRICS].map(i32::from).contains(number),
                IntOrString::String(name) => Some(name.as_str()) == source.port_name(peers),
            }
    };
    let unserved = ports(service).filter(|port| !is_served(port));
    unserved.map(|port| port.port.to_string()).collect()
}

/// The selector for the new members.
///
/// An upgrade by Helm sets its own keys back and keeps all others, which would leave the Service without pods. So the
/// selector has only keys of the `former` one, where that is enough to tell the new members from other pods.
fn new_selector(facts: &Facts, former: &Labels) -> Labels {
    let (mut selector, name) = (facts.new_labels(), facts.name());
    let is_namesake = |pod: &Pod| {
        pod.labels().get(labels::NAME) == Some(&name)
            && names::ordinal(&name, None, &pod.name_any()).is_none()
    };
    let needs_component = former.contains_key(labels::COMPONENT)
        || !former.contains_key(labels::NAME)
        || facts.objects.pods.iter().any(is_namesake);
    selector.retain(|key, _| key == labels::NAME || (needs_component && key == labels::COMPONENT));
    selector
}

pub(super) fn is_redirected(facts: &Facts, service: &Service) -> bool {
    former_selector(service).is_some_and(|former| selector(service) == new_selector(facts, &former))
}

/// The patch that leads a Service to the new members. Its address stays.
pub(super) fn redirect_patch(facts: &Facts, service: &Service) -> Value {
    let former = original_selector(service);
    // The number suits the pods of both sides, which may have different names for the port.
    let ports = ports(service).cloned().map(|mut port| {
        if is_for_clients(&facts.source, &port) {
            port.target_port = Some(IntOrString::Int(facts.source.client_port().into()));
        }
        port
    });
    json!({
        "metadata": {"annotations": {FORMER_SELECTOR: json!(former).to_string()}},
        "spec": {"selector": selector_patch(service, new_selector(facts, &former)), "ports": ports.collect::<Vec<_>>()},
    })
}

/// The patch that reverts what an adoption has done to a Service, if it has done anything.
pub(super) fn restore_patch(service: &Service) -> Option<Value> {
    let former = former_selector(service);
    (former.is_some() || service.annotations().contains_key(HELM_POLICY)).then(|| {
        json!({
            "metadata": {"annotations": {FORMER_SELECTOR: null, HELM_POLICY: null}},
            "spec": {"selector": selector_patch(service, former.unwrap_or_else(|| selector(service)))},
        })
    })
}

fn selector_patch(service: &Service, wanted: Labels) -> BTreeMap<String, Option<String>> {
    let removed = selector(service).into_keys().map(|key| (key, None));
    removed
        .chain(wanted.into_iter().map(|(key, value)| (key, Some(value))))
        .collect()
}

/// Whether the names of the old pods are to lead to the new members. If the chart has Bitnami's upgrade hook, the user
/// has to ask for it, because the hook would find the new members under those names and remove them.
pub(super) fn redirects_pod_names(facts: &Facts) -> bool {
    facts.wishes.pod_names
        || facts.objects.slice.is_some()
        || (facts.objects.may_write_slices && !chart::has_upgrade_hook(&facts.source))
}

pub(super) fn slice_name(source: &Source) -> String {
    format!("{}-adopted", source.service)
}

/// The EndpointSlice that keeps the names of old pods in DNS, with what it changes, if the existing one isn't right.
///
/// A name leads to the new members only once its own member is removed. etcd answers a Raft message that is meant for
/// another member as if the sender had been removed. Until then, the last pod's name has the pod's own address, since
/// the headless Service no longer selects it.
pub(super) fn missing_slice(facts: &Facts) -> Option<(Value, String)> {
    let source = &facts.source;
    let headless =
        services(source, &facts.objects.services).find(|service| service.name_any() == source.service)?;
    let address = stable_address(facts).filter(|_| redirects_pod_names(facts))?;
    let endpoints = facts
        .objects
        .slice
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten());
    let present: BTreeMap<_, _> = endpoints
        .filter_map(|endpoint| Some((endpoint.hostname.clone()?, endpoint.addresses.first()?.as_str())))
        .collect();
    let mut wanted = present.clone();
    for ordinal in facts.joined_ordinals() {
        let pod = source.pod_name(ordinal);
        let is_member = facts.old_members().any(|(listed, _)| listed == ordinal);
        let own = if is_member || source.ordinals().contains(&ordinal) {
            pod_address(facts, &pod, address).filter(|_| source.ordinals().len() == 1)
        } else {
            Some(address)
        };
        wanted.remove(&pod);
        wanted.extend(own.map(|own| (pod, own)));
    }
    if wanted == present {
        return None;
    }
    let led: Vec<_> = wanted
        .iter()
        .filter(|(pod, own)| **own == address && present.get(*pod) != Some(*own))
        .map(|(pod, _)| pod.as_str())
        .collect();
    let what = if led.is_empty() {
        "keep the DNS names of the old members pointing at their own pods".to_owned()
    } else {
        format!("point the DNS name of {} at the new members", led.join(", "))
    };
    let endpoints = wanted
        .iter()
        .map(|(pod, address)| json!({"hostname": pod, "addresses": [address]}));
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": slice_name(source),
            "labels": {"kubernetes.io/service-name": source.service, "endpointslice.kubernetes.io/managed-by": "druidctl"},
            "ownerReferences": Vec::from_iter(headless.owner_ref(&())),
        },
        "addressType": if address.contains(':') { "IPv6" } else { "IPv4" },
        "ports": [{"name": "client", "port": source.client_port()}],
        "endpoints": endpoints.collect::<Vec<_>>(),
    });
    Some((slice, what))
}

/// The pod's address of the same IP family as `other`. An EndpointSlice has only one family.
fn pod_address<'a>(facts: &'a Facts, name: &str, other: &str) -> Option<&'a str> {
    let pod = facts.objects.pods.iter().find(|pod| pod.name_any() == name)?;
    let addresses = pod.status.as_ref()?.pod_ips.as_ref()?.iter();
    addresses
        .map(|address| address.ip.as_str())
        .find(|address| address.contains(':') == other.contains(':'))
}

/// The address of a Service that leads to the new members at the pods' port. A redirected Service is preferred to the
/// Etcd's own, because it keeps its address if the Etcd is created again.
fn stable_address(facts: &Facts) -> Option<&str> {
    let (source, all) = (&facts.source, &facts.objects.services);
    let own = all
        .iter()
        .filter(|service| service.name_any() == names::client_service(&facts.name()));
    let redirected = services(source, all).filter(|service| is_redirected(facts, service));
    redirected
        .chain(own)
        .filter(|service| ports(service).any(|port| port.port == i32::from(source.client_port())))
        .filter_map(|service| service.spec.as_ref()?.cluster_ip.as_deref())
        .find(|address| *address != "None")
}

/// The names of the Services and pods for which the old members' certificate is valid.
pub(super) fn certified_hosts(source: &Source, all: &[Service]) -> Vec<String> {
    let pods = source
        .ordinals()
        .map(|ordinal| format!("{}.{}", source.pod_name(ordinal), source.service));
    let names = services(source, all).map(Service::name_any).chain(pods);
    names.flat_map(|name| certified_forms(source, &name)).collect()
}

/// The forms of a name in the namespace, from the shortest on, for which the old members' certificate is valid.
pub(super) fn certified_forms(source: &Source, name: &str) -> Vec<String> {
    let advertised = source
        .option("advertise-client-urls")
        .unwrap_or_default()
        .split(',');
    let domain = advertised
        .filter_map(|url| host(url).split_once(".svc."))
        .map(|(_, domain)| domain)
        .next();
    let local = format!("{name}.{}", source.namespace);
    let full = format!("{local}.svc.{}", domain.unwrap_or("cluster.local"));
    let forms = [name.to_owned(), local.clone(), format!("{local}.svc"), full];
    let certificate = source.file_of("cert-file").unwrap_or_default();
    forms
        .into_iter()
        .filter(|form| is_valid_for(certificate, form))
        .collect()
}

pub(super) fn is_valid_for(certificate: &str, host: &str) -> bool {
    let (Ok(der), Ok(name)) = (
        CertificateDer::from_pem_slice(certificate.as_bytes()),
        ServerName::try_from(host),
    ) else {
        return false;
    };
    ParsedCertificate::try_from(&der).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
}
