//! The next step of a move, or of its abort. Pure.
//!
//! - An old member stops before it is removed. Bitnami's image would else delete its data, and add it again.
//! - It stops only while all other members serve, and a new one leads and has taken a backup.
//! - Clients move before the first one stops. Only the headless Service waits for the last: peers need its names.

use api::{
    conditions::{all_members_updated, backup_ready},
    labels::{self, annotation::ADOPTED_BY},
    names,
    quorum::majority,
    v1alpha1::Condition,
};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::{
    clients::{self, HELM_POLICY},
    credentials,
    facts::{Cluster, Facts, MIN_REPLICAS, Member, Side},
    obstacles::{self, Obstacle, Reason},
};
use crate::change::{activity, is_settled, spec_patch};

const NAMES_SETTLE: &str = "DNS caches forget the former addresses";

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Next {
    /// With what the step does.
    Take(Step, String),
    Wait(String),
    Blocked(Vec<Obstacle>),
    Done(String),
}

/// One write. Patches hold only for the version of the object that was observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    PatchSet(Value),
    PatchService(String, Value),
    CopyCredentials,
    CreateEtcd,
    PatchEtcd(Value),
    DeleteEtcd,
    ApplySlice(Value),
    DeleteSlice,
    /// From the member in this pod to the one with this ID.
    MoveLeader(String, u64),
    RemoveMember(u64),
}

impl Next {
    pub(super) fn is_under_way(&self) -> bool {
        matches!(self, Self::Take(..) | Self::Wait(_))
    }
}

impl Step {
    pub(super) fn changes_names(&self) -> bool {
        match self {
            Self::PatchService(_, patch) => patch.get("spec").is_some(),
            step => matches!(step, Self::ApplySlice(_) | Self::DeleteSlice),
        }
    }
}

/// The next step towards the Etcd. `are_names_settled`: DNS gives out no address from before the last change.
pub(super) fn forward(facts: &Facts, are_names_settled: bool) -> Next {
    if let Some(next) = prepare(facts) {
        return next;
    }
    let cluster = match &facts.cluster {
        Ok(cluster) => cluster,
        Err(cause) => return no_quorum(cause),
    };
    finish_stop(facts)
        .or_else(|| await_members(facts, cluster))
        .or_else(|| await_backup(facts, cluster))
        .or_else(|| move_clients(facts))
        .or_else(|| stop_next(facts, are_names_settled))
        .unwrap_or_else(|| end_join(facts))
}

fn no_quorum(cause: &str) -> Next {
    Next::Wait(format!("no member answers with a quorum: {cause}"))
}

/// The steps up to the Etcd. They come again if a tool undoes them.
fn prepare(facts: &Facts) -> Option<Next> {
    let (source, name) = (&facts.source, facts.name());
    if facts.etcd.metadata.deletion_timestamp.is_some() {
        let message = format!("Etcd {name} is being deleted");
        return Some(Next::Blocked(vec![
            Reason::TooLate.because(message, "Finish that with --abort, and begin again."),
        ]));
    }
    if !facts.exists || !facts.has_begun() {
        let found = obstacles::of_start(facts);
        if !found.is_empty() {
            return Some(Next::Blocked(found));
        }
    }
    let policy = source.spec.persistent_volume_claim_retention_policy.iter();
    let mut rules = policy
        .flat_map(|policy| [&policy.when_deleted, &policy.when_scaled])
        .flatten();
    if !facts.has_begun() || rules.any(|rule| rule != "Retain") {
        let patch = json!({
            "metadata": {"annotations": {ADOPTED_BY: name, HELM_POLICY: "keep"}},
            "spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"}},
        });
        return Some(Next::Take(
            Step::PatchSet(patch),
            format!("keep StatefulSet {} and its volumes", source.name),
        ));
    }
    if let Some(service) = services(facts).find(|service| !service.annotations().contains_key(HELM_POLICY)) {
        let patch = json!({"metadata": {"annotations": {HELM_POLICY: "keep"}}});
        return Some(patch_service(service, patch, "keep Service", ""));
    }
    let copy = facts.objects.credentials.as_ref();
    let (copied, wanted) = (
        json!(copy.and_then(|secret| secret.data.as_ref())),
        credentials::secret(source),
    );
    // Once the Etcd has the copy, that is where its password is changed.
    let is_due = credentials::are_needed(source, &facts.etcd) && (copy.is_none() || !facts.exists);
    if is_due
        && wanted["data"]
            .as_object()?
            .iter()
            .any(|(key, value)| copied[key] != *value)
    {
        let what = format!(
            "copy the password and keys to Secret {}",
            credentials::secret_name(source)
        );
        return Some(Next::Take(Step::CopyCredentials, what));
    }
    (!facts.exists).then(|| Next::Take(Step::CreateEtcd, format!("create Etcd {name}")))
}

fn services(facts: &Facts) -> impl Iterator<Item = &Service> {
    clients::services(&facts.source, &facts.objects.services)
}

fn patch_service(service: &Service, patch: Value, before: &str, after: &str) -> Next {
    let name = service.name_any();
    let what = format!("{before} {name}{after}");
    Next::Take(Step::PatchService(name, patch), what)
}

/// Removes an old member whose pod was stopped, unless its `preStop` hook has. Until then it only makes the quorum larger.
fn finish_stop(facts: &Facts) -> Option<Next> {
    let (source, running) = (&facts.source, facts.source.ordinals());
    let stops = |pod: &&Pod| {
        names::ordinal(&source.name, None, &pod.name_any()).is_some_and(|ordinal| !running.contains(&ordinal))
    };
    if let Some(pod) = facts.objects.pods.iter().find(stops) {
        return Some(Next::Wait(format!("pod {} stops", pod.name_any())));
    }
    let (_, member) = facts
        .old_members()
        .find(|(ordinal, _)| !running.contains(ordinal))?;
    Some(remove(member))
}

fn remove(member: &Member) -> Next {
    Next::Take(
        Step::RemoveMember(member.id),
        format!("remove member {}", member.label()),
    )
}

/// Waits until all members serve, but for the next one to stop, and nothing else is about to change them.
fn await_members(facts: &Facts, cluster: &Cluster) -> Option<Next> {
    let last = facts.source.ordinals().last()?;
    if let Some(hook) = facts.objects.pods.iter().find(|pod| is_upgrade_hook(facts, pod)) {
        return Some(Next::Wait(format!(
            "pod {} of the chart's upgrade hook removes the new members",
            hook.name_any()
        )));
    }
    let new: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| facts.side(member) == Side::New)
        .collect();
    let (serving, wanted) = (
        new.iter().filter(|member| member.serving.is_some()).count(),
        facts.etcd.spec.replicas,
    );
    let status = facts.etcd.status.as_ref();
    // Without either, the Etcd may have a cluster of its own.
    let has_joined = facts.old_members().next().is_some()
        || status.is_some_and(|status| status.bootstrap_with_existing_cluster.is_some());
    let are_all = serving == new.len() && i32::try_from(serving) == Ok(wanted) && serving >= MIN_REPLICAS;
    if !has_joined
        || !are_all
        || !facts
            .etcd
            .condition(all_members_updated::TYPE)
            .is_some_and(Condition::is_true)
    {
        return Some(Next::Wait(format!(
            "{serving} of {wanted} new members have joined: {}",
            activity(&facts.etcd)
        )));
    }
    let fault = obstacles::of_cluster(facts, cluster, Some(Side::Old(last)))
        .into_iter()
        .next()?;
    Some(Next::Wait(format!("{}. {}", fault.message, fault.remedy)))
}

fn is_upgrade_hook(facts: &Facts, pod: &Pod) -> bool {
    const RELEASE: &str = "app.kubernetes.io/instance";
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    pod.labels()
        .get(labels::COMPONENT)
        .is_some_and(|component| component == "etcd-pre-upgrade-job")
        && pod.labels().get(RELEASE) == facts.source.set.labels().get(RELEASE)
        && !matches!(phase, Some("Succeeded" | "Failed"))
}

/// The steward of the leader takes the backups, and begins with a full snapshot.
fn await_backup(facts: &Facts, cluster: &Cluster) -> Option<Next> {
    facts.source.ordinals().last()?;
    let leader = cluster.members.iter().find(|member| member.id == cluster.leader);
    if leader.is_none_or(|leader| facts.side(leader) != Side::New) {
        let successor = cluster
            .members
            .iter()
            .find(|member| facts.side(member) == Side::New)?;
        return Some(match leader.and_then(|leader| leader.serving.as_ref()) {
            Some(old) => Next::Take(
                Step::MoveLeader(old.pod.clone(), successor.id),
                format!("make {} the leader", successor.name),
            ),
            None => Next::Wait("the leader doesn't answer".to_owned()),
        });
    }
    let ready = facts.etcd.condition(backup_ready::TYPE);
    let covered = facts
        .etcd
        .status
        .as_ref()
        .and_then(|status| status.last_backup_time.as_ref());
    // The store may have backups of an earlier attempt.
    let is_stored =
        ready.is_some_and(Condition::is_true) && covered >= facts.etcd.metadata.creation_timestamp.as_ref();
    let cause = ready.map_or("it has no condition BackupReady yet", |ready| &ready.message);
    (!is_stored).then(|| Next::Wait(format!("Etcd {} takes a backup: {cause}", facts.name())))
}

/// The last pod's name is in the EndpointSlice before the headless Service stops publishing it.
fn move_clients(facts: &Facts) -> Option<Next> {
    let is_headless = |service: &&Service| service.name_any() == facts.source.service;
    let unmoved = || services(facts).filter(|service| !clients::is_moved(facts, service));
    let lead = |service: &Service| {
        let found = obstacles::of_clients(facts);
        if !found.is_empty() {
            return Next::Blocked(found);
        }
        let patch = clients::move_patch(facts, service);
        patch_service(service, patch, "lead Service", " to the new members")
    };
    let names =
        || clients::missing_slice(facts).map(|(slice, what)| Next::Take(Step::ApplySlice(slice), what));
    let headless = || {
        unmoved()
            .find(is_headless)
            .filter(|_| facts.source.ordinals().len() <= 1)
    };
    unmoved()
        .find(|service| !is_headless(service))
        .map(lead)
        .or_else(names)
        .or_else(|| headless().map(lead))
}

fn stop_next(facts: &Facts, are_names_settled: bool) -> Option<Next> {
    let (source, running) = (&facts.source, facts.source.ordinals());
    let pod = source.pod_name(running.clone().last()?);
    let uid = source.set.uid().unwrap_or_default();
    // Kubernetes only releases the claims of pods that exist, and not those that an earlier scale-in has left.
    let suffix = format!("-{pod}");
    let mut owners = facts
        .objects
        .claims
        .iter()
        .filter(|claim| claim.name_any().ends_with(&suffix))
        .flat_map(kube::ResourceExt::owner_references);
    Some(if owners.any(|owner| owner.uid == uid) {
        Next::Wait("Kubernetes releases the old volumes from their StatefulSet".to_owned())
    } else if are_names_settled {
        Next::Take(
            Step::PatchSet(json!({"spec": {"replicas": running.len() - 1}})),
            format!("stop pod {pod}"),
        )
    } else {
        Next::Wait(NAMES_SETTLE.to_owned())
    })
}

/// Druid neither restores nor recovers a cluster whose spec names old members.
fn end_join(facts: &Facts) -> Next {
    if facts.etcd.spec.etcd.bootstrap_with_existing_cluster.is_some() {
        let patch = spec_patch(
            &facts.etcd,
            &json!({"etcd": {"bootstrapWithExistingCluster": null}}),
        );
        return Next::Take(
            Step::PatchEtcd(patch),
            "end the join, which replaces the new pods".to_owned(),
        );
    }
    if !is_settled(&facts.etcd) {
        return Next::Wait(activity(&facts.etcd));
    }
    Next::Done(format!(
        "Etcd {} has the cluster. The old volumes stay. Before you run Helm again, read docs/usage/adoption.md#clean-up.",
        facts.name()
    ))
}

/// The next step back to the old members that are left.
pub(super) fn backward(facts: &Facts, are_names_settled: bool) -> Next {
    let (source, name) = (&facts.source, facts.name());
    if !facts.has_begun() {
        return Next::Done(format!(
            "StatefulSet {} has the cluster, and no move is under way. Volumes and backups of an aborted one stay.",
            source.name
        ));
    }
    if source.ordinals().is_empty() || (facts.exists && facts.joined_ordinals().next().is_none()) {
        return Next::Blocked(vec![Reason::TooLate.because(
            "no old member is left to take the cluster back",
            "Finish the move with --move.",
        )]);
    }
    let cluster = match &facts.cluster {
        Ok(cluster) => cluster,
        Err(cause) => return no_quorum(cause),
    };
    if let Some(next) = finish_stop(facts) {
        return next;
    }
    let voters: Vec<_> = facts
        .old_members()
        .filter(|(_, member)| !member.is_learner)
        .collect();
    let serving = voters.iter().filter(|(_, member)| member.serving.is_some());
    // The last old member may not serve until it has its name back: peers call it and check its certificate by that.
    let moved_headless = services(facts)
        .find(|service| service.name_any() == source.service && clients::is_moved(facts, service));
    if moved_headless.is_none() && serving.count() < majority(voters.len()) {
        return Next::Wait("too few old members serve for a quorum of their own".to_owned());
    }
    if facts.objects.slice.is_some() {
        return Next::Take(Step::DeleteSlice, "end the names of the stopped pods".to_owned());
    }
    if let Some((service, patch)) = moved_headless
        .into_iter()
        .chain(services(facts))
        .find_map(|service| Some((service, clients::restore_patch(service)?)))
    {
        return patch_service(service, patch, "give Service", " back to the old members");
    }
    if facts.exists {
        return match facts.etcd.metadata.deletion_timestamp {
            Some(_) => Next::Wait(format!("Etcd {name} is deleted: {}", activity(&facts.etcd))),
            None if are_names_settled => Next::Take(Step::DeleteEtcd, format!("delete Etcd {name}")),
            None => Next::Wait(NAMES_SETTLE.to_owned()),
        };
    }
    // A deleted Etcd only removes the members whose votes the others need.
    if let Some(member) = cluster
        .members
        .iter()
        .find(|member| facts.side(member) == Side::New)
    {
        return remove(member);
    }
    let patch = json!({"metadata": {"annotations": {ADOPTED_BY: null, HELM_POLICY: null}}});
    Next::Take(
        Step::PatchSet(patch),
        format!("release StatefulSet {}", source.name),
    )
}
