//! Tries new images, resources, volumes and scheduling rules in a short-lived *preflight pod*, before the first member
//! is stopped for them. A dry run can't do that, because it involves neither the scheduler nor a kubelet.
//!
//! # Invariants
//!
//! - The preflight pod doesn't disturb the member: it starts no etcd server, mounts no data, and no Service selects it.
//! - It is scheduled as if the old pod were gone. Otherwise the old pod's resources and anti-affinity would fail a
//!   template that works.
//! - Its result only counts for the old pod and the revision that it was created for.
//!
//! # Example
//!
//! An edit raises etcd's memory request from 1Gi to 3Gi. The preflight pod requests the additional 2Gi on the node of
//! the old pod. If that node is too full, the pod is created again with all 3Gi, for any node that can mount the
//! member's volume. When `etcd --version` and `etcd-steward --help` have exited with 0, the verdict is `Clear`.

mod placement;
mod sources;

use std::time::Duration;

use api::{
    labels::{self, component},
    names::{self, ETCD_CONTAINER, INSTALL_CONTAINER, STEWARD_CONTAINER},
    takeover::has_sidecar,
    v1alpha1::Etcd,
};
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::{LabelSelectorRequirement, OwnerReference},
};
use kube::{Client, Resource as _, ResourceExt as _, api::ObjectMeta};
use operator::{
    RequestError,
    children::{delete, is_controlled_by},
};
use service::clock;

use self::sources::Sources;
use super::successor::POD_NAME_LABEL;
use crate::objects::{
    diagnose::pod_fault,
    read::pods::{container, container_statuses, has_pinned_steward},
    requests::{beside, get, try_create},
};

/// The containers that are tried, with a command that ends at once.
const COMMANDS: [(&str, [&str; 2]); 2] = [
    (ETCD_CONTAINER, ["etcd", "--version"]),
    (STEWARD_CONTAINER, ["/etcd-steward", "--help"]),
];
/// The age at which a preflight pod that has failed or fits nowhere is created again. The nodes may have been the
/// cause.
const REPEAT_AFTER: Duration = Duration::from_mins(5);

pub(super) enum Verdict {
    /// Nothing speaks against the new pod.
    Clear,
    /// The preflight pod has no result yet.
    Pending,
    /// The preflight pod has this fault, which the new pod would have too.
    Failed(String),
    /// A quota, a policy or a full node doesn't admit the preflight pod, which says nothing about the new pod.
    Refused(String),
}

/// Starts or polls the trial of `new`, which is to replace `old`.
pub(super) async fn check(
    client: &Client,
    etcd: &Etcd,
    old: &Pod,
    new: &Pod,
) -> Result<Verdict, RequestError> {
    let (Some(before), Some(after)) = (&old.spec, &new.spec) else {
        return Ok(Verdict::Clear);
    };
    let sources = Sources::new(&etcd.spec.volumes, before, after);
    // The specs can't be compared for pull secrets, because a pod gets those of its ServiceAccount only when it is
    // created. So an annotation is compared.
    let [pulled_with, pulls_with] =
        [old, new].map(|pod| pod.annotations().get(labels::annotation::PULL_SECRETS));
    let is_known_to_run =
        requirements(before) == requirements(after) && pulled_with == pulls_with && sources.is_empty();
    // etcd-druid's images lack the commands, and its template has run before.
    if is_known_to_run || has_sidecar(after) {
        return Ok(Verdict::Clear);
    }
    let anywhere = sources.add_to(spec(&old.name_any(), after));
    let preflight_pod_with = |spec| Pod {
        metadata: metadata(etcd, old, new),
        spec: Some(spec),
        status: None,
    };
    let Some(pod) = read(client, etcd).await? else {
        let candidates = placement::candidates(anywhere, before)
            .into_iter()
            .map(preflight_pod_with)
            .collect();
        return start(client, etcd, candidates).await;
    };
    let now = clock::now();
    let is_current = is_controlled_by(&pod, old)
        && pod.labels().get(labels::POD_REVISION) == new.labels().get(labels::POD_REVISION);
    let misfit = placement::unschedulable_cause(&pod);
    let has_failed =
        misfit.is_some() || pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Failed");
    let age = pod
        .creation_timestamp()
        .map(|created| now.duration_since(created.0).unsigned_abs());
    if !is_current || (has_failed && age > Some(REPEAT_AFTER)) {
        delete(client, &pod).await?;
        return Ok(Verdict::Pending);
    }
    // If the preflight pod doesn't fit on the old pod's node, try the full request on any node.
    let is_tied_to_node =
        placement::count_node_name_rules(pod.spec.as_ref()) > placement::count_node_name_rules(Some(after));
    if let Some(misfit) = misfit.filter(|_| is_tied_to_node) {
        let elsewhere = preflight_pod_with(anywhere);
        if let Some(refusal) = try_create(&beside(client, etcd), &elsewhere, true).await? {
            return Ok(Verdict::Refused(format!(
                "the new one doesn't fit on its node ({misfit}), and for other nodes {}",
                refused(&refusal)
            )));
        }
        // An unscheduled pod is deleted at once, so its name is free for the next one.
        delete(client, &pod).await?;
        return start(client, etcd, vec![elsewhere]).await;
    }
    // Exit codes decide, and not the pod's phase: an injected sidecar may run for ever.
    let exit_code = |name: &str| {
        let container = container_statuses(&pod).find(|container| container.name == name)?;
        Some(container.state.as_ref()?.terminated.as_ref()?.exit_code)
    };
    if COMMANDS.iter().all(|(name, _)| exit_code(name) == Some(0)) {
        return Ok(Verdict::Clear);
    }
    let fault = pod_fault(client, &pod, now).await;
    // A node's limit of pods only stops the preflight pod. The successor takes the place of the old pod.
    let hits_pod_limit = misfit.is_some_and(|cause| cause.contains("Too many pods"));
    Ok(match fault {
        Some(fault) if hits_pod_limit => Verdict::Refused(fault.description),
        Some(fault) => Verdict::Failed(fault.description),
        None => Verdict::Pending,
    })
}

/// Deletes the preflight pod of an edit that was reverted. After any other edit, Kubernetes deletes it together with
/// the member's old pod, which owns it.
pub(super) async fn cancel(client: &Client, etcd: &Etcd) -> Result<(), RequestError> {
    if let Some(pod) = read(client, etcd).await? {
        delete(client, &pod).await?;
    }
    Ok(())
}

async fn read(client: &Client, etcd: &Etcd) -> Result<Option<Pod>, RequestError> {
    let pod: Option<Pod> = get(client, etcd, &names::preflight_pod(&etcd.name_any())).await?;
    Ok(pod.filter(|pod| {
        pod.labels()
            .get(labels::COMPONENT)
            .is_some_and(|found| found == component::PREFLIGHT)
    }))
}

/// Creates the first of the pods that the API server admits.
async fn start(client: &Client, etcd: &Etcd, candidates: Vec<Pod>) -> Result<Verdict, RequestError> {
    let mut first_refusal = None;
    for pod in &candidates {
        match try_create(&beside(client, etcd), pod, false).await? {
            None => return Ok(Verdict::Pending),
            refusal => first_refusal = first_refusal.or(refusal),
        }
    }
    Ok(Verdict::Refused(refused(&first_refusal.unwrap_or_default())))
}

fn refused(refusal: &str) -> String {
    format!(
        "the preflight pod is refused ({refusal}): make room for it in the quota or policy, or go on untried: delete the \
         member's pod, and for another volume also its claim"
    )
}

/// The parts of a pod that decide whether it can be scheduled, and its images be pulled. If they are unchanged, a
/// preflight pod would show nothing new about them.
fn requirements(spec: &PodSpec) -> impl PartialEq {
    let containers =
        COMMANDS.map(|(name, _)| container(spec, name).map(|found| (&found.image, &found.resources)));
    let mut tolerations = spec.tolerations.clone().unwrap_or_default();
    // Admission adds these to each pod.
    tolerations.retain(|toleration| {
        !toleration
            .key
            .as_ref()
            .is_some_and(|key| key.starts_with("node.kubernetes.io/"))
    });
    (
        containers,
        container(spec, INSTALL_CONTAINER).map(|found| &found.image),
        tolerations,
        &spec.affinity,
        &spec.node_selector,
        &spec.topology_spread_constraints,
    )
}

/// The metadata of the preflight pod. The members' labels are left out: Services would select the pod, and the old
/// pod's anti-affinity would repel it.
fn metadata(etcd: &Etcd, old: &Pod, new: &Pod) -> ObjectMeta {
    let mut labels = new.labels().clone();
    labels.retain(|key, _| key == labels::POD_REVISION || key == labels::MANAGED_BY);
    labels.insert(labels::COMPONENT.to_owned(), component::PREFLIGHT.to_owned());
    ObjectMeta {
        name: Some(names::preflight_pod(&etcd.name_any())),
        namespace: etcd.namespace(),
        labels: Some(labels),
        owner_references: old.controller_owner_ref(&()).map(|owner| {
            vec![OwnerReference {
                block_owner_deletion: None,
                ..owner
            }]
        }),
        ..ObjectMeta::default()
    }
}

/// The spec of the preflight pod: that of the new pod with the harmless [`COMMANDS`], and with scheduling rules that
/// ignore the old pod.
fn spec(old_name: &str, new: &PodSpec) -> PodSpec {
    let containers = COMMANDS.iter().filter_map(|(name, command)| {
        let wanted = container(new, name)?.clone();
        Some(Container {
            name: wanted.name,
            image: wanted.image,
            image_pull_policy: wanted.image_pull_policy,
            command: Some(command.map(str::to_owned).into()),
            resources: wanted.resources,
            security_context: wanted.security_context,
            termination_message_policy: wanted.termination_message_policy,
            ..Container::default()
        })
    });
    let containers: Vec<_> = containers.collect();
    // Beside a pinned steward, the launcher has an image of its own. As an init container, it needs no more resources.
    let steward = containers
        .iter()
        .find(|container| container.name == STEWARD_CONTAINER);
    let launcher = steward.zip(container(new, INSTALL_CONTAINER));
    let launcher = launcher.filter(|_| has_pinned_steward(new));
    let init_containers = launcher.map(|(steward, install)| {
        vec![Container {
            name: install.name.clone(),
            image: install.image.clone(),
            image_pull_policy: install.image_pull_policy.clone(),
            ..steward.clone()
        }]
    });
    let mut spec = PodSpec {
        containers,
        init_containers,
        hostname: None,
        subdomain: None,
        restart_policy: Some("Never".to_owned()),
        termination_grace_period_seconds: Some(1),
        ..new.clone()
    };
    // The scheduler chooses a node that can mount the claim, and the kubelet skips a volume that no container uses.
    spec.volumes
        .get_or_insert_default()
        .retain(|volume| volume.persistent_volume_claim.is_some());
    let anti_affinity = spec
        .affinity
        .as_mut()
        .and_then(|affinity| affinity.pod_anti_affinity.as_mut());
    let terms =
        anti_affinity.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_mut());
    let repelling = terms.into_iter().flatten().map(|term| &mut term.label_selector);
    let spreading = spec
        .topology_spread_constraints
        .iter_mut()
        .flatten()
        .map(|spread| &mut spread.label_selector);
    for selector in repelling.chain(spreading).flatten() {
        selector
            .match_expressions
            .get_or_insert_default()
            .push(LabelSelectorRequirement {
                key: POD_NAME_LABEL.to_owned(),
                operator: "NotIn".to_owned(),
                values: Some(vec![old_name.to_owned()]),
            });
    }
    spec
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_launcher_beside_a_pinned_steward_is_tried_too() {
        let pod = |launcher: &str| -> PodSpec {
            let init =
                json!([{"name": "install", "image": launcher}, {"name": "etcd-steward", "image": "pinned"}]);
            serde_json::from_value(json!({"initContainers": init, "containers": []})).unwrap()
        };
        let (old, new) = (pod("pinned"), pod("default"));
        assert!(requirements(&old) != requirements(&new));
        assert_eq!(spec("main-0", &old).init_containers, None);
        let tried = spec("main-0", &new).init_containers.unwrap();
        assert_eq!(tried[0].image.as_deref(), Some("default"));
    }
}
