//! What is in the way of a move, each with its remedy. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{labels, names};
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::json;

use super::{
    clients,
    facts::{Cluster, Facts, Member, Side, Token},
    manifest::{self, MIN_REPLICAS},
    policies::{Destination, blocking},
    source::port,
};

const BY_SNAPSHOT: &str = "move by a snapshot file: see docs/usage/adoption.md#move-by-a-snapshot-file";
const OTHER_NAME: &str = "Give the Etcd another name in the file of -f.";
/// The earliest release of 3.5 whose `/readyz` Druid is known to work with.
const MIN_PATCH_OF_3_5: u32 = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Obstacle {
    pub(super) reason: Reason,
    pub(super) message: String,
    pub(super) remedy: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Reason {
    Alarm,
    AutoTls,
    Controlled,
    DisasterRecovery,
    MemberAddress,
    NameTaken,
    NetworkPolicy,
    NoQuorum,
    NoRight,
    NoStore,
    Setting,
    Tls,
    TooLate,
    UnhealthyMember,
    UnknownMember,
    Version,
}

impl Reason {
    pub(super) fn because(self, message: impl Into<String>, remedy: impl Into<String>) -> Obstacle {
        Obstacle {
            reason: self,
            message: message.into(),
            remedy: remedy.into(),
        }
    }
}

/// What is in the way of the first step.
pub(super) fn of_start(facts: &Facts) -> Vec<Obstacle> {
    let mut found = of_objects(facts);
    found.extend(of_settings(facts));
    found.extend(of_tls(facts));
    match &facts.cluster {
        Ok(cluster) => {
            found.extend(of_cluster(facts, cluster, None));
            found.extend(of_version(facts));
            found.extend(between_members(facts));
        }
        Err(cause) => found.push(Reason::NoQuorum.because(
            format!("no member answers with a quorum: {cause}"),
            "Repair the cluster. If it needs a password or a certificate, set spec.etcd.authSecretRef or \
             spec.etcd.clientUrlTls.clientTLSSecretRef in the file of -f.",
        )),
    }
    found.extend(of_clients(facts));
    found
}

fn of_objects(facts: &Facts) -> Vec<Obstacle> {
    let (source, name, mut found) = (&facts.source, facts.name(), Vec::new());
    if !matches!(facts.etcd.spec.backup_store(), Ok(Some(_))) {
        found.push(Reason::NoStore.because(
            "the Etcd has no store, and no old member stops before there is a backup",
            "Write spec.backup.store into a file, and pass that with -f: see docs/usage/backups.md.",
        ));
    }
    if name == source.name || (facts.exists && facts.joined_ordinals().next().is_none()) {
        found.push(Reason::NameTaken.because(format!("another cluster is called {name}"), OTHER_NAME));
    }
    let is_left =
        |claim: &String| names::ordinal(&name, Some(facts.etcd.volume_claim_template()), claim).is_some();
    let left: Vec<_> = facts
        .objects
        .claims
        .iter()
        .map(kube::ResourceExt::name_any)
        .filter(is_left)
        .collect();
    if !facts.exists && !left.is_empty() {
        found.push(Reason::NameTaken.because(
            format!("an earlier Etcd {name} has left volumes"),
            format!(
                "{OTHER_NAME} If they are of an aborted move, run `kubectl -n {} delete pvc {}`.",
                source.namespace,
                left.join(" ")
            ),
        ));
    }
    if let Some(owner) = source
        .set
        .owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true))
    {
        found.push(Reason::Controlled.because(
            format!("{} {} controls the StatefulSet, and would undo the move", owner.kind, owner.name),
            "Delete it with --cascade=orphan. For a cluster of etcd-druid, use `druidctl takeover NAME` instead.",
        ));
    }
    if facts.wishes.pod_names && !facts.objects.may_write_slices {
        found.push(Reason::NoRight.because(
            "you may not write EndpointSlices, which --pod-names needs",
            "Ask for the rights create, patch and delete on endpointslices.",
        ));
    }
    found
}

fn of_settings(facts: &Facts) -> Vec<Obstacle> {
    let (source, spec, mut found) = (&facts.source, &facts.etcd.spec, Vec::new());
    if source.is_on("disaster-recovery") {
        found.push(Reason::DisasterRecovery.because(
            "old pods that restart during the move would form a second cluster from a snapshot",
            "Upgrade the chart with disasterRecovery.enabled=false first.",
        ));
    }
    let mut wrong = |message: String, remedy: String| found.push(Reason::Setting.because(message, remedy));
    if usize::try_from(spec.replicas).unwrap_or(0) < MIN_REPLICAS {
        let remedy = format!("Set spec.replicas to {MIN_REPLICAS}, and scale the Etcd in after the move.");
        wrong(
            "the new members need a quorum while an old one stops".to_owned(),
            remedy,
        );
    }
    if spec.etcd.client_port() != i32::from(source.client_port()) {
        let remedy = format!("Set spec.etcd.clientPort to {}.", source.client_port());
        wrong(
            "the new members have another port than clients use".to_owned(),
            remedy,
        );
    }
    let fields = [
        ("etcd.quota", json!(spec.etcd.quota)),
        ("etcd.extraOptions", json!(spec.etcd.extra_options)),
        ("sharedConfig", json!(spec.shared_config)),
    ];
    for (field, value) in fields.iter().filter(|(_, value)| value.to_string().contains('$')) {
        wrong(
            format!("a script sets a value in {value}"),
            format!("Set it in spec.{field} in the file of -f."),
        );
    }
    let wanted = manifest::token_of(spec.etcd.extra_options.get("auth-token").map(String::as_str));
    let running = facts.cluster.as_ref().ok().and_then(|cluster| cluster.token);
    let lacks_key = manifest::needs_credentials(source, &facts.etcd)
        && spec
            .volumes
            .iter()
            .any(|volume| volume.name == manifest::TOKEN_VOLUME)
        && manifest::token_keys(source).any(|(_, path)| source.file(path).is_none());
    if lacks_key || running.is_some_and(|running| running != wanted) {
        let kind = if lacks_key || running == Some(Token::Jwt) {
            "JWTs, with their keys"
        } else {
            "simple tokens"
        };
        wrong(
            format!("the new members must give out the same tokens as the old ones: {kind}"),
            "Set auth-token in spec.etcd.extraOptions, and add its keys with spec.volumes: see docs/usage/pods.md.".to_owned(),
        );
    }
    found
}

fn of_tls(facts: &Facts) -> Vec<Obstacle> {
    let (source, config) = (&facts.source, &facts.etcd.spec.etcd);
    let mut peer_urls = facts.old_members().flat_map(|(_, member)| &member.peer_urls);
    let has_peer_tls = peer_urls.any(|url| url.starts_with("https:")) || source.is_on("peer-auto-tls");
    let ports = [
        (
            "peers",
            "peer-auto-tls",
            "peerUrlTls",
            has_peer_tls,
            config.peer_url_tls.is_some(),
        ),
        (
            "clients",
            "auto-tls",
            "clientUrlTls",
            source.has_client_tls(),
            config.client_url_tls.is_some(),
        ),
    ];
    let mut found = Vec::new();
    for (users, automatic, field, old, new) in ports {
        if old && source.is_on(automatic) {
            found.push(Reason::AutoTls.because(
                format!(
                    "with {automatic}, the certificates for {users} have no CA that new members could trust"
                ),
                format!("Give the old members certificates of a CA, or {BY_SNAPSHOT}."),
            ));
        } else if old && !new {
            found.push(Reason::Tls.because(
                format!("the old members serve {users} with TLS"),
                format!("Set spec.etcd.{field} to Secrets or an issuer of the same CA: see docs/usage/adoption.md#tls."),
            ));
        } else if new && !old && facts.cluster.is_ok() {
            found.push(Reason::Tls.because(
                format!("the old members serve {users} without TLS"),
                format!("Remove spec.etcd.{field}, and switch TLS on after the move."),
            ));
        }
    }
    if source.has_client_tls() && !source.is_on("auto-tls") && source.option("trusted-ca-file").is_none() {
        found.push(Reason::Tls.because(
            "the old members ask clients for no certificate, and the new ones would",
            format!(
                "Give the clients certificates, and the old members a trusted-ca-file, or {BY_SNAPSHOT}."
            ),
        ));
    }
    found
}

/// What is wrong with the members, apart from the one that is `leaving`, and new ones that still join.
pub(super) fn of_cluster(facts: &Facts, cluster: &Cluster, leaving: Option<Side>) -> Vec<Obstacle> {
    let alarms = cluster.alarms.iter().map(|alarm| {
        Reason::Alarm.because(
            format!("etcd reports {}", alarm.trim()),
            "Remove the cause, as by `etcdctl compact` and `etcdctl defrag` for NOSPACE, and run `etcdctl alarm disarm`.",
        )
    });
    let members = cluster
        .members
        .iter()
        .filter(|member| Some(facts.side(member)) != leaving);
    alarms
        .chain(members.filter_map(|member| of_member(facts, cluster, member)))
        .collect()
}

fn of_member(facts: &Facts, cluster: &Cluster, member: &Member) -> Option<Obstacle> {
    let (source, label, id) = (&facts.source, member.label(), member.id);
    let host = |pod: &str| format!("{pod}.{}.{}.svc", source.service, source.namespace);
    match (facts.side(member), &member.serving) {
        (Side::New, _) if facts.exists => None,
        (Side::Old(ordinal), None) => Some(Reason::UnhealthyMember.because(
            format!("member {label} doesn't serve: {}", cluster.faults.get(&source.pod_name(ordinal)).map_or("it has no pod", String::as_str)),
            format!("Repair it. If it is gone for good, run `etcdctl member remove {id:x}`."),
        )),
        (Side::Old(_), Some(serving)) => manifest::own_client_url(source, member).is_none().then(|| {
            Reason::MemberAddress.because(
                format!("member {label} doesn't advertise the name of its pod to clients"),
                format!("Add a URL with {} to its advertise-client-urls.", host(&serving.pod)),
            )
        }),
        (_, Some(serving)) => Some(Reason::MemberAddress.because(
            format!("peers know member {label} as {}, not by the name of its pod", member.peer_urls.join(",")),
            format!(
                "Have it listen for peers on all addresses, and run `etcdctl member update {id:x} --peer-urls URL` with a URL of {}.",
                host(&serving.pod)
            ),
        )),
        (_, None) => Some(Reason::UnknownMember.because(
            format!("etcd lists member {label}, which has no pod of the StatefulSet"),
            format!("If nothing needs it, run `etcdctl member remove {id:x}`."),
        )),
    }
}

fn of_version(facts: &Facts) -> Option<Obstacle> {
    let numbers = |text: &str| -> Vec<u32> {
        let text = text
            .trim_start_matches('v')
            .split(['-', '+', '_'])
            .next()
            .unwrap_or_default();
        text.split('.').map_while(|number| number.parse().ok()).collect()
    };
    let running = facts
        .old_members()
        .filter_map(|(_, member)| member.serving.as_ref());
    let minors: BTreeSet<_> = running
        .filter_map(|serving| numbers(&serving.version).get(1).copied())
        .collect();
    let (minor, image) = (*minors.first()?, facts.etcd.spec.etcd_image().unwrap_or_default());
    let tag = numbers(image.split('@').next()?.rsplit(':').next()?);
    if minors.len() > 1 || minor < 5 {
        let remedy = format!("Bring all of them to one minor version, from 3.5 on, or {BY_SNAPSHOT}.");
        return Some(Reason::Version.because(format!("old members run etcd 3.{minor}"), remedy));
    }
    let least = if minor == 5 { MIN_PATCH_OF_3_5 } else { 0 };
    (!tag.starts_with(&[3, minor]) || tag.get(2).is_some_and(|patch| *patch < least)).then(|| {
        Reason::Version.because(
            format!(
                "the new members need etcd 3.{minor}, from 3.{minor}.{least} on, and the image is {image:?}"
            ),
            "Set spec.etcd.image in the file of -f to an image with such a version in its tag.",
        )
    })
}

/// The ports of the two sides.
struct Ports<'a> {
    old_client: Destination<'a>,
    old_peer: Destination<'a>,
    new_client: Destination<'a>,
    new_peer: Destination<'a>,
}

impl<'a> Ports<'a> {
    fn new(facts: &'a Facts, old: &'a BTreeMap<String, String>, new: &'a BTreeMap<String, String>) -> Self {
        let of_old = |port: u16| Destination {
            labels: old,
            port: port.into(),
            port_name: facts.source.port_name(port),
        };
        let of_new = |port, name| Destination {
            labels: new,
            port,
            port_name: Some(name),
        };
        let peer_port = facts
            .old_members()
            .find_map(|(_, member)| port(member.peer_urls.first()?));
        Self {
            old_client: of_old(facts.source.client_port()),
            old_peer: of_old(peer_port.unwrap_or(2380)),
            new_client: of_new(facts.etcd.spec.etcd.client_port(), "client"),
            new_peer: of_new(facts.etcd.spec.etcd.server_port(), "peer"),
        }
    }
}

fn policy_obstacle(policies: &str, cut: &str) -> Obstacle {
    Reason::NetworkPolicy.because(
        format!("NetworkPolicy {policies} keeps {cut}"),
        "Add a policy that allows it, or give the new pods a label in spec.labels that one admits. If the connection isn't \
         needed, pass --ignore-network-policies.",
    )
}

fn between_members(facts: &Facts) -> Vec<Obstacle> {
    let (old, new) = (facts.source.pod_labels(), facts.new_labels());
    let ports = Ports::new(facts, &old, &new);
    let paths = [
        (&new, ports.old_client, "the new members from the old ones"),
        (&new, ports.old_peer, "the new members from the old ones"),
        (&old, ports.new_peer, "the old members from the new ones"),
        (&new, ports.new_peer, "the new members from each other"),
        (&new, ports.new_client, "the new members from each other"),
    ];
    let paths = paths.into_iter().filter(|_| !facts.wishes.ignores_policies);
    paths
        .filter_map(|(from, to, cut)| {
            let policies = blocking(&facts.objects.policies, from, to)?;
            Some(policy_obstacle(&policies, &format!("{cut}, at port {}", to.port)))
        })
        .collect()
}

/// What would cut clients off when their Services lead to the new members.
pub(super) fn of_clients(facts: &Facts) -> Vec<Obstacle> {
    let (old, new, policies) = (
        facts.source.pod_labels(),
        facts.new_labels(),
        &facts.objects.policies,
    );
    let ports = Ports::new(facts, &old, &new);
    let mut cut_off = BTreeMap::<_, Vec<_>>::new();
    for pod in facts
        .objects
        .pods
        .iter()
        .filter(|_| !facts.wishes.ignores_policies)
    {
        let is_of_etcd = names::ordinal(&facts.source.name, None, &pod.name_any()).is_some()
            || pod.labels().get(labels::PART_OF) == Some(&facts.name());
        if !is_of_etcd
            && blocking(policies, pod.labels(), ports.old_client).is_none()
            && let Some(names) = blocking(policies, pod.labels(), ports.new_client)
        {
            cut_off.entry(names).or_default().push(pod.name_any());
        }
    }
    let by_policy = cut_off.iter().map(|(policies, pods)| {
        policy_obstacle(
            policies,
            &format!(
                "pods from the new members that reach the old ones: {:.200}",
                pods.join(", ")
            ),
        )
    });
    by_policy.chain(of_certificate(facts)).collect()
}

fn of_certificate(facts: &Facts) -> Option<Obstacle> {
    let tls = facts.etcd.spec.etcd.client_url_tls.as_ref()?;
    let certificate = facts.objects.server_certificate.as_deref().unwrap_or_default();
    let mut missing = clients::certified_hosts(&facts.source, &facts.objects.services);
    missing.retain(|host| !tls.additional_names.contains(host) && !clients::is_valid_for(certificate, host));
    (!missing.is_empty()).then(|| {
        Reason::Tls.because(
            format!(
                "the new members' certificate lacks names that clients may expect: {}",
                missing.join(", ")
            ),
            "Add them to the certificate of serverTLSSecretRef, or with an issuer to additionalNames.",
        )
    })
}

/// What users have to know before a move, and what doesn't keep it from working.
pub(super) fn warnings(facts: &Facts) -> Vec<String> {
    let (source, mut found) = (&facts.source, Vec::new());
    if !clients::moves_pod_names(facts) {
        let why = if facts.objects.may_write_slices {
            "or pass --pod-names. The chart's upgrade hook would then remove the new members at a later `helm upgrade`"
        } else {
            "or get the right to write EndpointSlices"
        };
        let example = format!("{}.{}", source.pod_name(source.ordinals().start), source.service);
        found.push(format!("The names of the pods, like {example}, end with them. Have their clients use a Service first, {why}."));
    }
    if source.option("advertise-client-urls").is_none() && !facts.exists {
        found.push("The options of the old members weren't found in the StatefulSet. Compare them with the Etcd yourself.".to_owned());
    }
    let (old, new, stranger) = (source.pod_labels(), facts.new_labels(), BTreeMap::new());
    let ports = Ports::new(facts, &old, &new);
    if let Some(policies) = blocking(&facts.objects.policies, &stranger, ports.old_client)
        && blocking(&facts.objects.policies, &stranger, ports.new_client).is_none()
    {
        found.push(format!("NetworkPolicy {policies} protects the old members, and none the new ones: see docs/usage/network.md."));
    }
    found
}
