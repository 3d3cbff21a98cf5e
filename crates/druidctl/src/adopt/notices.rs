//! The notices before an adoption: what users have to know, although it doesn't prevent the adoption. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::names;
use kube::ResourceExt as _;

use super::{
    clients,
    credentials::Token,
    facts::{Facts, Fate},
    file, obstacles,
    source::{host, is_loopback},
};

/// Each notice is a few sentences.
pub(super) fn all(facts: &Facts) -> Vec<String> {
    let mut found = Vec::from_iter(pod_names(facts));
    if !facts.source.ordinals().is_empty() {
        found.extend(services(facts));
        found.extend(advertised_urls(facts));
        found.extend(tokens(facts));
        found.extend(obstacles::accepted(facts));
    }
    found.extend(file::overridden(facts));
    if facts.exists {
        found.extend(surplus(facts));
    } else {
        found.extend(settings(facts));
        found.extend(nodes(facts));
    }
    found
}

fn pod_names(facts: &Facts) -> Option<String> {
    let source = &facts.source;
    let example = format!("{}.{}", source.pod_name(source.ordinals().start), source.service);
    if !clients::redirects_pod_names(facts) {
        let why = if facts.objects.may_write_slices {
            "or pass --pod-names to point the names at the new members. If you pass that flag, don't run `helm \
             upgrade` afterwards: the old chart's upgrade hook would remove the new members from the cluster"
        } else {
            "or get the permission to write EndpointSlices"
        };
        return Some(format!(
            "The DNS names of the old pods, like {example}, will stop resolving when those pods stop. \
             Before the move, switch clients that use these names to a Service, {why}."
        ));
    }
    (!source.ordinals().is_empty()).then(|| {
        format!(
            "Clients that use the DNS name of a pod, like {example}, may have to wait 40 seconds when that \
             pod stops. An EndpointSlice then points the name at the new members. If your cluster's DNS \
             reads only Endpoints, as kube-dns may, the name stops resolving instead."
        )
    })
}

/// The Services and ports that lead to the old pods, and won't lead to the new ones.
fn services(facts: &Facts) -> Vec<String> {
    let (source, all) = (&facts.source, &facts.objects.services);
    let redirected: Vec<_> = clients::services(source, all).collect();
    let old_pods: Vec<_> = facts
        .objects
        .pods
        .iter()
        .filter(|pod| names::ordinal(&source.name, None, &pod.name_any()).is_some())
        .collect();
    let mut found = Vec::new();
    for service in all {
        let name = service.name_any();
        if redirected.contains(&service) {
            let ports = clients::unserved_ports(facts, service).join(", ");
            found.extend((!ports.is_empty()).then(|| {
                format!(
                    "Port {ports} of Service {name} will stop working: the new members don't listen there."
                )
            }));
        } else if old_pods.iter().any(|pod| clients::selects(service, pod.labels())) {
            found.push(format!(
                "Service {name} won't be pointed at the new members, because it selects only some of the \
                 old pods, or doesn't expose the client port. It will lose the old pods as endpoints, so \
                 switch its clients to another Service before the move."
            ));
        }
    }
    found
}

/// A notice about advertised URLs that the new members lack. Clients that ask etcd for its members connect to those
/// URLs.
fn advertised_urls(facts: &Facts) -> Option<String> {
    let source = &facts.source;
    let services: Vec<_> = clients::services(source, &facts.objects.services)
        .map(kube::ResourceExt::name_any)
        .collect();
    let is_inside = |url: &str| {
        let mut labels = host(url).split('.');
        let is_service = labels
            .next()
            .is_some_and(|name| services.iter().any(|one| one == name));
        source.ordinal_at(url).is_some()
            || (is_service && labels.next().is_none_or(|next| next == source.namespace))
    };
    let urls = facts.old_members().flat_map(|(_, member)| &member.client_urls);
    let lost: BTreeSet<_> = urls
        .map(String::as_str)
        .filter(|url| !is_inside(url) && !is_loopback(url))
        .collect();
    let has_own = facts.etcd.spec.etcd.additional_advertised_urls.is_some();
    (!lost.is_empty() && !has_own).then(|| {
        format!(
            "The new members don't advertise these client URLs of the old members: {}. If clients discover \
             endpoints from etcd's member list, set spec.etcd.additionalAdvertisedURLs.",
            Vec::from_iter(lost).join(", ")
        )
    })
}

fn tokens(facts: &Facts) -> Option<String> {
    let cause = match Token::of_option(facts.source.option("auth-token")) {
        _ if !facts.has_authentication() => return None,
        Token::Simple => "etcd keeps simple tokens only in a member's memory",
        Token::Jwt if facts.etcd.spec.etcd.authentication == Some(true) => {
            "Druid adds a user of its own, which invalidates all JWTs"
        }
        Token::Jwt => return None,
    };
    Some(format!(
        "The tokens of clients will become invalid: {cause}. Clients get \"invalid auth token\", and have to log in again. \
         etcd's Go client does that by itself."
    ))
}

/// One notice for all the settings whose loss has the same effect.
fn settings(facts: &Facts) -> Vec<String> {
    let (mut dropped, mut replaced) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for setting in &facts.settings {
        match setting.fate {
            Fate::Dropped => dropped
                .entry(&setting.detail)
                .or_default()
                .push(setting.name.as_str()),
            Fate::Replaced => replaced.push(setting.name.as_str()),
            Fate::Carried | Fate::Needless => {}
        }
    }
    let mut found: Vec<_> = dropped
        .iter()
        .map(|(effect, names)| format!("Not carried over to the Etcd: {}. {effect}.", names.join(", ")))
        .collect();
    if !replaced.is_empty() {
        found.push(format!(
            "Your manifest overrides these settings of the old pods: {}.",
            replaced.join(", ")
        ));
    }
    let blanks = file::blanks(facts).join(", ");
    if !blanks.is_empty() {
        found.push(format!(
            "Your manifest has no value for {blanks}. If the lines below such a field belong to it, indent them \
             further."
        ));
    }
    if facts.source.option("advertise-client-urls").is_none() {
        found.push(
            "The options of the old members weren't found in the StatefulSet. Check yourself that the Etcd \
             sets the same options."
                .to_owned(),
        );
    }
    found
}

/// The trial runs one pod, so it doesn't show whether more members than before find nodes of their own.
fn nodes(facts: &Facts) -> Option<String> {
    let (spec, old) = (&facts.etcd.spec, facts.source.ordinals().len());
    let affinity = spec.scheduling_constraints.as_ref()?.affinity.as_ref()?;
    let apart = affinity.pod_anti_affinity.as_ref()?;
    let term = apart
        .required_during_scheduling_ignored_during_execution
        .as_ref()?
        .first()?;
    (usize::try_from(spec.replicas).ok()? > old).then(|| {
        format!(
            "The podAntiAffinity of the new pods requires nodes with {} different values of the label {}, \
             whereas the old pods required only {old}. If your nodes have too few different values, a new pod \
             stays Pending, and the move can't finish.",
            spec.replicas, term.topology_key
        )
    })
}

fn surplus(facts: &Facts) -> Option<String> {
    let fields = file::surplus(facts).join(", ");
    (!fields.is_empty() && facts.has_begun() && !facts.source.ordinals().is_empty()).then(|| {
        format!(
            "Etcd {} keeps {fields}, which your manifest doesn't set, because druidctl doesn't remove fields \
             from an existing Etcd. To remove a field, edit the Etcd with kubectl.",
            facts.name()
        )
    })
}
