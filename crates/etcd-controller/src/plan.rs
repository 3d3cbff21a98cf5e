//! The fourth step of a reconcile: what to do now about changes that take several reconciles. Pure.
//!
//! The layout holds back what the cluster isn't prepared for. An action prepares it, and releases that part of the layout
//! when it has succeeded. So the layout is safe to apply wherever the actions end.
//!
//! The parts of one edit have one order, in which nothing is made only to be replaced: the claim template, the number of
//! members, their pods together with their [settings](crate::objects::setup), and their volumes.

mod authentication;
pub(crate) mod capabilities;
pub(crate) mod members;
mod replacement;
mod scaling;
pub(crate) mod version;
pub(crate) mod volumes;

use api::{
    AppliedState,
    capability::Capability,
    names::{ETCD_CONTAINER, STEWARD_CONTAINER},
};
use k8s_openapi::api::core::v1::Pod;
use operator::apply::hash;

use self::{replacement::Replacement, version::VersionChange};
use crate::{
    certificates::Certificates,
    model::{
        cluster::{ClientEndpoints, Layout, Tls, ValidatedCluster},
        error::{ReconcileError, ValidateError},
        operation::is_observed,
        ownership::is_applied,
        pending_update::RequestedUpdate,
        progress::Progress,
    },
    objects::{
        build::{config, stateful_set::stateful_set},
        read::{
            claims::Mark,
            pods::running_container,
            stateful_set::{replicas, storage},
        },
        setup::{LastServed, Settings},
    },
    observe::{Observed, takeover::Move},
    target::Target,
};

pub(crate) struct Plan<'a> {
    pub(crate) target: Target<'a>,
    /// What is done before the objects are written, in this order.
    pub(crate) actions: Vec<Action>,
    pub(crate) layout: Layout,
    /// The certificates that the members get; `None` if they keep theirs.
    pub(crate) tls: Option<Tls>,
    /// Whether pods are on their way into hibernation, which goes on even if the spec can't be applied.
    pub(crate) hibernates: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A change needs nothing but the layout, and has come this far.
    Wait(Progress),
    /// Takes the next step of a hibernation. While clients are served, they get these endpoints.
    Hibernate(ClientEndpoints),
    /// Lets etcd start again after a hibernation, and gives clients these endpoints.
    Resume(ClientEndpoints),
    /// Removes the last member from the cluster. Once it has no pod, its records are deleted.
    RemoveMember {
        ordinal: u32,
        has_pod: bool,
        deletes_claim: bool,
        then: Progress,
    },
    ChangeVersion(VersionChange),
    /// The next change of version has to take its own snapshots of the raft logs.
    ForgetRaftSnapshots,
    /// Brings the claims to the size in the spec, unless an earlier action [holds them](Self::holds_volumes).
    ResizeVolumes,
    /// Changes the mark on the claim of this ordinal.
    MarkClaim(u32, Option<Mark>),
    /// Removes the member of this ordinal from the cluster, and deletes its claim and its pod.
    ReplaceVolume(u32),
}

impl Action {
    /// Whether volumes have to wait for this action. A change that is stuck may wait for members whose volumes are full.
    pub(crate) fn holds_volumes(&self, progress: &Progress) -> bool {
        match progress {
            Progress::UnderWay(_) | Progress::Preparing(_) => true,
            Progress::WaitingForMembers(_) => matches!(self, Self::ChangeVersion(_)),
            _ => false,
        }
    }

    /// Whether members restart, join or leave for this action, or it waits until they can.
    fn concerns_members(&self) -> bool {
        match self {
            Self::Wait(progress) => !matches!(progress, Progress::Done | Progress::NotRenewed { .. }),
            Self::ForgetRaftSnapshots | Self::ResizeVolumes | Self::MarkClaim(..) => false,
            Self::Hibernate(_)
            | Self::Resume(_)
            | Self::RemoveMember { .. }
            | Self::ChangeVersion(_)
            | Self::ReplaceVolume(_) => true,
        }
    }
}

pub(crate) fn plan<'a>(seen: &Observed<'_>, certificates: &Certificates, target: Target<'a>) -> Plan<'a> {
    let set = seen.set.as_ref();
    let steers = seen.is_own
        && set.is_some_and(|set| replicas(set) > 0 && is_applied(set))
        && match &target {
            Target::Keep(error) => error.as_ref().is_some_and(ReconcileError::is_lasting),
            _ => true,
        };
    let ((layout, actions), tls) = match &target {
        Target::Spec(cluster, issuer) => match follow(seen, cluster, issuer) {
            Ok(planned) => (planned, Some(&cluster.tls)),
            Err(error) => return plan(seen, certificates, Target::Keep(Some(error.into()))),
        },
        Target::Move(cluster, moving) => ((of_move(seen, cluster, moving), vec![]), Some(&cluster.tls)),
        Target::Keep(_) => (keep(seen, steers), certificates.renewal.as_ref()),
    };
    Plan {
        tls: tls.cloned(),
        target,
        actions,
        layout,
        hibernates: steers && seen.etcd.spec.replicas == 0,
    }
}

/// Plans the next step of each change that the spec asks for.
fn follow(
    seen: &Observed<'_>,
    cluster: &ValidatedCluster,
    issuer: &Progress,
) -> Result<(Layout, Vec<Action>), ValidateError> {
    let (etcd, tls, set) = (seen.etcd, &cluster.tls, cluster.applied.as_ref());
    let (setup_id, etcd_image) = choose_setup(seen, cluster);
    let replacement = Replacement::new(seen, cluster, &etcd_image);
    let mut layout = Layout {
        setup_id: Some(setup_id),
        etcd_image,
        member_objects: seen.member_objects,
        // The API server would refuse the StatefulSet with other volumes.
        storage: set
            .and_then(storage)
            .unwrap_or_else(|| cluster.volume.storage.clone()),
        leaving: replacement.leaving(),
        spare: replacement.spare(),
        update: RequestedUpdate::of(etcd, is_observed(etcd), &cluster.images.etcd, set),
        ..Layout::settled(cluster)
    };
    let version_change = version::change(seen, &mut layout);
    let scaling = scaling::scale(seen, cluster, replacement.members(), &mut layout)?;
    let mut actions: Vec<_> = replacement.marks().collect();
    actions.extend(route_clients(seen, &mut layout));
    actions.extend(scaling);
    // Without members, TLS is switched when the cluster wakes up.
    if layout.replicas > 0 && tls.peer != tls.wanted_peer {
        let (capability, change) = (Capability::SwitchPeerTls, "a switch of peer TLS");
        let waiting = capabilities::wait_for(etcd, &seen.formed_members, capability, change);
        actions.push(Action::Wait(waiting.unwrap_or_else(|| tls.peer_progress())));
    }
    actions.extend(version_change);
    // The StatefulSet is created again for a resize, and must not forget with how many members the cluster forms.
    let knows_founders = cluster.has_formed || layout.replicas == replacement.members();
    if knows_founders && layout.replicas > 0 && !replacement.is_too_small() {
        actions.push(Action::ResizeVolumes);
    }
    if layout.replicas > 0 {
        actions.push(Action::Wait(tls.rotation_progress()));
        actions.extend(authentication::progress(etcd, &seen.formed_members).map(Action::Wait));
    }
    actions.push(Action::Wait(issuer.clone()));
    let is_under_way = actions.iter().any(Action::concerns_members);
    actions.extend(replacement.next_step(&mut layout, is_under_way));
    Ok((layout, actions))
}

/// The ID of the wanted setup, and the image of etcd. If that setup was rolled back, the cluster isn't prepared for its version of etcd either.
fn choose_setup(seen: &Observed<'_>, cluster: &ValidatedCluster) -> (String, String) {
    let settled = Layout::settled(cluster);
    let options = config::etcd(cluster, &settled, 0).as_object().cloned();
    let settings = Settings::new(options.unwrap_or_default(), cluster.steward.backup.clone());
    let id = hash(&(
        AppliedState::of(&stateful_set(cluster, &settled)).template_hash,
        settings,
    ));
    let rollback = seen
        .config
        .as_ref()
        .and_then(LastServed::of)
        .filter(|record| record.replaces(&id));
    let served = rollback.and_then(|record| version::etcd_image(record.setup.template.spec.as_ref()?));
    (id, served.unwrap_or(settled.etcd_image))
}

/// The cluster keeps its members and volumes during a move, whatever the spec wants.
fn of_move(seen: &Observed<'_>, cluster: &ValidatedCluster, moving: &Move) -> Layout {
    Layout {
        replicas: replicas(&moving.set),
        voters: replicas(&moving.set),
        client_endpoints: ClientEndpoints::Ready,
        storage: storage(&moving.set).unwrap_or_else(|| cluster.volume.storage.clone()),
        member_objects: seen.member_objects,
        // The label is a request, so the pods don't wait for the maintenance window.
        update: RequestedUpdate::of(seen.etcd, false, &cluster.images.etcd, None),
        ..Layout::settled(cluster)
    }
}

/// Plans replicas and endpoints without a valid spec. If `spec.replicas` still `steers`, the Etcd can hibernate.
fn keep(seen: &Observed<'_>, steers: bool) -> (Layout, Vec<Action>) {
    let mut layout = Layout {
        replicas: seen.set.as_ref().map_or(0, replicas),
        client_endpoints: seen.endpoints.unwrap_or_default(),
        ..Layout::default()
    };
    let mut actions = Vec::new();
    if steers {
        if seen.etcd.spec.replicas == 0 && !seen.has_formed() {
            layout.replicas = 0;
        }
        actions.extend(route_clients(seen, &mut layout));
    } else if layout.client_endpoints != ClientEndpoints::None && (layout.replicas > 1 || seen.is_unready()) {
        layout.client_endpoints = serving_endpoints(seen, &layout);
    }
    (layout, actions)
}

/// Sets where the client Service leads. Only the returned action cuts clients off from running members, or lets them
/// back in.
fn route_clients(seen: &Observed<'_>, layout: &mut Layout) -> Option<Action> {
    let serving = serving_endpoints(seen, layout);
    let (endpoints, action) = match (seen.etcd.spec.replicas, seen.endpoints) {
        (0, _) if layout.replicas == 0 => (ClientEndpoints::None, None),
        (0, current) => (current.unwrap_or_default(), Some(Action::Hibernate(serving))),
        (_, Some(ClientEndpoints::None)) => (ClientEndpoints::None, Some(Action::Resume(serving))),
        _ => (serving, None),
    };
    layout.client_endpoints = endpoints;
    action
}

/// The kubelet calls no pod ready whose steward is down, however well its etcd serves. So the client Service ignores
/// readiness where that can only cut clients off: with a single member, and while no pod is ready although an etcd serves.
fn serving_endpoints(seen: &Observed<'_>, layout: &Layout) -> ClientEndpoints {
    let serves_without_steward = |pod: &Pod| {
        let is_ready = |name| running_container(pod, name).is_some_and(|container| container.ready);
        is_ready(ETCD_CONTAINER) && !is_ready(STEWARD_CONTAINER)
    };
    let is_single = layout.replicas == 1 && layout.leaving.is_none();
    if is_single || (seen.is_unready() && seen.pods.iter().flatten().any(serves_without_steward)) {
        ClientEndpoints::All
    } else {
        ClientEndpoints::Ready
    }
}
