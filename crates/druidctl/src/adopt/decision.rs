//! Decides the next step of an adoption, or of its abort. Pure.
//!
//! # Invariants
//!
//! - The old volumes outlive their pods. Their retention policy is set to `Retain` before any pod stops.
//! - An old member stops before it is removed. Bitnami's image would answer a removal by deleting its data and adding
//!   itself again.
//! - An old member stops only while all other members serve, at least three of them new, and after a new member has
//!   become the leader and the Etcd has a backup. So the quorum survives the stop.
//! - Clients are redirected to the new members before the first old one stops. Only the headless Service waits until
//!   one old pod is left, because peers reach the old members by the names that it publishes.
//! - An abort gives the Services back, and waits for DNS caches, before it deletes the Etcd. It is refused once the
//!   last old member has been stopped.
//!
//! # Example
//!
//! StatefulSet `db` has three members. The three of Etcd `db-main` join, which makes six voters. `db-main-0` becomes
//! the leader and takes a backup, and the client Service is redirected. `db-2` stops, with five of six voters left, and
//! is removed. `db-1` follows. Then the headless Service is redirected, and `db-0` stops, with three of four voters
//! left. After its removal, `bootstrapWithExistingCluster` is taken out of the spec.

use api::{
    conditions::{ALL_MEMBERS_UPDATED, BACKUP_READY, BOOTSTRAPPED_WITH_EXISTING_CLUSTER},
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
    obstacles::{self, Obstacle, ObstacleKind},
};
use crate::change::{activity, is_settled, spec_patch};

const WAITING_FOR_DNS: &str = "waiting for the old addresses to expire from DNS caches";

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Next {
    /// A step, with its description for the user.
    Take(Step, String),
    Wait(String),
    Blocked(Vec<Obstacle>),
    Done(String),
}

/// One write to Kubernetes or etcd. A patch applies only to the observed version of its object, as an optimistic lock.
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
    /// Transfers the leadership from the member in this pod to the member with this ID.
    MoveLeader(String, u64),
    RemoveMember(u64),
}

impl Next {
    pub(super) fn is_under_way(&self) -> bool {
        matches!(self, Self::Take(..) | Self::Wait(_))
    }
}

impl Step {
    /// Whether the step may change what DNS answers.
    pub(super) fn changes_names(&self) -> bool {
        match self {
            Self::PatchService(_, patch) => patch.get("spec").is_some(),
            step => matches!(step, Self::ApplySlice(_) | Self::DeleteSlice),
        }
    }
}

/// The next step of the adoption. `is_dns_settled` says that DNS caches have expired since the last change of a name.
///
/// The stages are tried in order, and each returns `None` if it has nothing to do. So a pod stops only in a round in
/// which all earlier stages are satisfied.
pub(super) fn forward(facts: &Facts, is_dns_settled: bool) -> Next {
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
        .or_else(|| redirect_clients(facts))
        .or_else(|| stop_next(facts, is_dns_settled))
        .unwrap_or_else(|| end_join(facts))
}

fn no_quorum(cause: &str) -> Next {
    Next::Wait(format!(
        "no member answers, or the cluster has no quorum: {cause}"
    ))
}

/// The steps up to the creation of the Etcd. They are checked in each round, and repeated if a tool has reverted them.
fn prepare(facts: &Facts) -> Option<Next> {
    let (source, name) = (&facts.source, facts.name());
    if facts.etcd.metadata.deletion_timestamp.is_some() {
        let message = format!("Etcd {name} is being deleted");
        return Some(Next::Blocked(vec![ObstacleKind::TooLate.because(
            message,
            "Finish the abort with --abort, and then start the move again.",
        )]));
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
            format!(
                "protect StatefulSet {} and its volumes from deletion",
                source.name
            ),
        ));
    }
    if let Some(service) = services(facts).find(|service| !service.annotations().contains_key(HELM_POLICY)) {
        let patch = json!({"metadata": {"annotations": {HELM_POLICY: "keep"}}});
        return Some(patch_service(
            service,
            patch,
            "protect Service",
            " from deletion by Helm",
        ));
    }
    let copy = facts.objects.credentials.as_ref();
    let (copied, wanted) = (
        json!(copy.and_then(|secret| secret.data.as_ref())),
        credentials::secret(source),
    );
    // Once the Etcd exists, users change its password in the copy, so an existing copy is no longer overwritten.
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

/// Waits for a stopping pod to go, and then removes its member, unless the pod's `preStop` hook has done so. Until it
/// is removed, the stopped member still counts towards the size of the quorum.
fn finish_stop(facts: &Facts) -> Option<Next> {
    let (source, running) = (&facts.source, facts.source.ordinals());
    let stops = |pod: &&Pod| {
        names::ordinal(&source.name, None, &pod.name_any()).is_some_and(|ordinal| !running.contains(&ordinal))
    };
    if let Some(pod) = facts.objects.pods.iter().find(stops) {
        return Some(Next::Wait(format!("pod {} is stopping", pod.name_any())));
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

/// Waits until all members serve, except perhaps the next one to stop, and neither a rollout nor the chart's upgrade
/// hook is about to change them.
fn await_members(facts: &Facts, cluster: &Cluster) -> Option<Next> {
    let last = facts.source.ordinals().last()?;
    if let Some(hook) = facts.objects.pods.iter().find(|pod| is_upgrade_hook(facts, pod)) {
        return Some(Next::Wait(format!(
            "pod {} is running the chart's upgrade hook, which removes the new members",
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
    // The new members are known to have joined if etcd lists old members too, or if the Etcd's status says so.
    // Otherwise they may have formed a cluster of their own.
    let has_joined = facts.old_members().next().is_some()
        || facts
            .etcd
            .condition(BOOTSTRAPPED_WITH_EXISTING_CLUSTER)
            .is_some_and(Condition::is_true);
    let are_all = serving == new.len() && i32::try_from(serving) == Ok(wanted) && serving >= MIN_REPLICAS;
    if !has_joined
        || !are_all
        || !facts
            .etcd
            .condition(ALL_MEMBERS_UPDATED)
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

/// Transfers the leadership to a new member, and waits for a backup. Only the steward beside the leader takes backups,
/// and the old members have no steward.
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
    let ready = facts.etcd.condition(BACKUP_READY);
    let covered = facts
        .etcd
        .status
        .as_ref()
        .and_then(|status| status.last_backup_time.as_ref());
    // The store may have backups of an earlier attempt, so the backups must reach the time when this Etcd was created.
    let is_stored =
        ready.is_some_and(Condition::is_true) && covered >= facts.etcd.metadata.creation_timestamp.as_ref();
    let cause = ready.map_or("the condition BackupReady isn't reported yet", |ready| {
        &ready.message
    });
    (!is_stored).then(|| {
        Next::Wait(format!(
            "Etcd {} has to store a backup before the move continues: {cause}",
            facts.name()
        ))
    })
}

/// Redirects clients to the new members: first the ordinary Services, then the names of the pods, and last the headless
/// Service. In this order, the last pod's name is in the EndpointSlice before the headless Service stops publishing it.
fn redirect_clients(facts: &Facts) -> Option<Next> {
    let is_headless = |service: &&Service| service.name_any() == facts.source.service;
    let remaining = || services(facts).filter(|service| !clients::is_redirected(facts, service));
    let redirect = |service: &Service| {
        let found = obstacles::of_clients(facts);
        if !found.is_empty() {
            return Next::Blocked(found);
        }
        let patch = clients::redirect_patch(facts, service);
        patch_service(service, patch, "point Service", " at the new members")
    };
    let names =
        || clients::missing_slice(facts).map(|(slice, what)| Next::Take(Step::ApplySlice(slice), what));
    let headless = || {
        remaining()
            .find(is_headless)
            .filter(|_| facts.source.ordinals().len() <= 1)
    };
    remaining()
        .find(|service| !is_headless(service))
        .map(redirect)
        .or_else(names)
        .or_else(|| headless().map(redirect))
}

/// Stops the old pod with the highest ordinal, once its volumes are safe and DNS caches have expired.
fn stop_next(facts: &Facts, is_dns_settled: bool) -> Option<Next> {
    let (source, running) = (&facts.source, facts.source.ordinals());
    let pod = source.pod_name(running.clone().last()?);
    let uid = source.set.uid().unwrap_or_default();
    // A claim that the StatefulSet still owns could be deleted with it. Only the claims of this pod are awaited,
    // because Kubernetes never releases those that an earlier scale-in has left without a pod.
    let suffix = format!("-{pod}");
    let mut owners = facts
        .objects
        .claims
        .iter()
        .filter(|claim| claim.name_any().ends_with(&suffix))
        .flat_map(kube::ResourceExt::owner_references);
    Some(if owners.any(|owner| owner.uid == uid) {
        Next::Wait(
            "the StatefulSet still owns the old volume claims, and the move continues when Kubernetes has \
             removed these owner references"
                .to_owned(),
        )
    } else if is_dns_settled {
        Next::Take(
            Step::PatchSet(json!({"spec": {"replicas": running.len() - 1}})),
            format!("stop pod {pod}"),
        )
    } else {
        Next::Wait(WAITING_FOR_DNS.to_owned())
    })
}

/// Takes the old members out of the Etcd's spec, and waits for the rollout. Druid neither restores nor recovers a
/// cluster whose spec names them.
fn end_join(facts: &Facts) -> Next {
    if facts.etcd.spec.etcd.bootstrap_with_existing_cluster.is_some() {
        let patch = spec_patch(
            &facts.etcd,
            &json!({"etcd": {"bootstrapWithExistingCluster": null}}),
        );
        return Next::Take(
            Step::PatchEtcd(patch),
            "remove spec.etcd.bootstrapWithExistingCluster, which restarts the new members".to_owned(),
        );
    }
    if let Some(rollback) = facts.etcd.rollback() {
        let remedy = "Druid has rolled the new pods back to their previous settings. Fix the cause, and then run \
            this command again.";
        return Next::Blocked(vec![ObstacleKind::Pod.because(&rollback.message, remedy)]);
    }
    if !is_settled(&facts.etcd) {
        return Next::Wait(activity(&facts.etcd));
    }
    Next::Done(format!(
        "Etcd {} now runs the cluster. The old volumes were kept. Before you run Helm again, read \
         docs/usage/adoption.md#clean-up.",
        facts.name()
    ))
}

/// The next step of an abort, which returns the cluster to the old members that are left.
pub(super) fn backward(facts: &Facts, is_dns_settled: bool) -> Next {
    let (source, name) = (&facts.source, facts.name());
    if !facts.has_begun() {
        return Next::Done(format!(
            "StatefulSet {} runs the cluster, and no move is in progress. If you aborted a move, the new \
             members' volumes and backups weren't deleted.",
            source.name
        ));
    }
    if source.ordinals().is_empty() || (facts.exists && facts.joined_ordinals().next().is_none()) {
        return Next::Blocked(vec![ObstacleKind::TooLate.because(
            "the move can't be aborted, because no old member is left in the cluster",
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
    // The old members must have a quorum of their own before the new ones go. But that can't be awaited while the
    // headless Service is redirected: the last old member may not serve until it has its name back, by which peers call
    // it and check its certificate.
    let redirected_headless = services(facts)
        .find(|service| service.name_any() == source.service && clients::is_redirected(facts, service));
    if redirected_headless.is_none() && serving.count() < majority(voters.len()) {
        return Next::Wait(
            "too few old members are serving to form a quorum without the new members".to_owned(),
        );
    }
    if facts.objects.slice.is_some() {
        return Next::Take(
            Step::DeleteSlice,
            "delete the EndpointSlice that keeps the DNS names of the old pods".to_owned(),
        );
    }
    if let Some((service, patch)) = redirected_headless
        .into_iter()
        .chain(services(facts))
        .find_map(|service| Some((service, clients::restore_patch(service)?)))
    {
        return patch_service(service, patch, "return Service", " to the old members");
    }
    if facts.exists {
        return match facts.etcd.metadata.deletion_timestamp {
            Some(_) => Next::Wait(format!("Etcd {name} is being deleted: {}", activity(&facts.etcd))),
            None if is_dns_settled => Next::Take(Step::DeleteEtcd, format!("delete Etcd {name}")),
            None => Next::Wait(WAITING_FOR_DNS.to_owned()),
        };
    }
    // The deletion of an Etcd leaves its members in etcd's list if the old ones have a quorum without them. They are
    // removed here.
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
        format!(
            "remove the adoption's annotations from StatefulSet {}",
            source.name
        ),
    )
}
