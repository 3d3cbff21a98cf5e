//! The StatefulSet controller, the provisioner of volumes, the scheduler and the kubelets. Each of their steps takes a second.

use api::labels::POD_REVISION;
use operator::apply::hash;
use serde_json::{Value, json};
use testkit::kube_objects::{CLAIMS, Key, Objects, PODS, is_terminating, items, now, text};

use crate::{
    edits::{MISSPELLED, Policy},
    members::Members,
    world::ETCD,
};

const SETS: &str = "statefulsets";

pub(crate) fn member_name(ordinal: u32) -> String {
    format!("{ETCD}-{ordinal}")
}

pub(crate) fn claim_name(ordinal: u32) -> String {
    format!("{ETCD}-{ETCD}-{ordinal}")
}

/// `None` for the preflight pod.
pub(crate) fn ordinal(pod: &str) -> Option<u32> {
    pod.rsplit_once('-')?.1.parse().ok()
}

/// Removes what was deleted a second ago, unless it is still in use, and preflight pods whose owner is gone.
pub(crate) fn collect_garbage(objects: &mut Objects) {
    let has_owner = |pod: &Value| {
        let owner = &pod["metadata"]["ownerReferences"][0];
        owner["kind"] != "Pod"
            || objects
                .all(PODS)
                .any(|other| other["metadata"]["uid"] == owner["uid"])
    };
    let pods = objects
        .all(PODS)
        .filter(|pod| is_terminating(pod) || !has_owner(pod));
    let is_unused = |claim: &&Value| {
        objects
            .get(
                PODS,
                &member_name(ordinal(text(claim, "/metadata/name")).unwrap()),
            )
            .is_none_or(is_terminating)
    };
    let claims = objects
        .all(CLAIMS)
        .filter(|claim| is_terminating(claim))
        .filter(is_unused);
    let name = |object| text(object, "/metadata/name").to_owned();
    let gone: Vec<_> = pods
        .map(|pod| (PODS, name(pod)))
        .chain(claims.map(|claim| (CLAIMS, name(claim))))
        .collect();
    for (plural, name) in gone {
        objects.remove(Key::new(plural, &name));
    }
}

/// Evicts a member's pod as the API server does: unless the disruption budget lacks another ready pod. Returns whether it did.
pub(crate) fn evict(objects: &mut Objects, ordinal: u32) -> bool {
    let name = member_name(ordinal);
    let Some(pod) = objects.get(PODS, &name).filter(|pod| !is_terminating(pod)) else {
        return false;
    };
    let ready = objects
        .all(PODS)
        .filter(|pod| !is_terminating(pod) && is_ready(pod));
    let left = ready.count() - usize::from(is_ready(pod));
    let budget = objects.get("poddisruptionbudgets", ETCD);
    let is_allowed =
        budget.is_none_or(|budget| budget["spec"]["minAvailable"].as_u64() <= left.try_into().ok());
    if is_allowed {
        objects.delete(Key::new(PODS, &name));
    }
    is_allowed
}

/// Publishes a Warning, unless one of this name exists.
fn warn(objects: &mut Objects, name: &str, about: &Value, reason: &str, message: &str) {
    if objects.get("events", name).is_none() {
        let event = json!({"involvedObject": about, "type": "Warning", "reason": reason, "message": message, "count": 2, "lastTimestamp": now()});
        objects.put("events", name, event);
    }
}

pub(crate) fn run_stateful_set(objects: &mut Objects, policy: Option<Policy>) {
    let Some(set) = objects.get(SETS, ETCD).cloned() else {
        return;
    };
    let (spec, revision) = (&set["spec"], hash(&set["spec"]["template"]));
    let replicas = u32::try_from(spec["replicas"].as_u64().unwrap()).unwrap();
    let owners = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": ETCD, "uid": set["metadata"]["uid"], "controller": true}]);
    for ordinal in 0..crate::edits::MAX_MEMBERS {
        let (name, claim) = (member_name(ordinal), claim_name(ordinal));
        match objects.get(PODS, &name) {
            Some(_) if ordinal >= replicas => objects.delete(Key::new(PODS, &name)),
            Some(pod) if pod["metadata"]["ownerReferences"] != owners => objects.update(PODS, &name, |pod| {
                pod["metadata"]["ownerReferences"] = owners.clone();
            }),
            None if ordinal < replicas && !objects.get(CLAIMS, &claim).is_some_and(is_terminating) => {
                if objects.get(CLAIMS, &claim).is_none() {
                    let (labels, spec) = (
                        &spec["selector"]["matchLabels"],
                        &spec["volumeClaimTemplates"][0]["spec"],
                    );
                    objects.put(
                        CLAIMS,
                        &claim,
                        json!({"metadata": {"labels": labels}, "spec": spec, "status": {"phase": "Pending"}}),
                    );
                }
                let mut pod = spec["template"].clone();
                pod["metadata"]["labels"][POD_REVISION] = json!(revision);
                pod["metadata"]["ownerReferences"] = owners.clone();
                pod["spec"]["volumes"]
                    .as_array_mut()
                    .unwrap()
                    .push(json!({"name": ETCD, "persistentVolumeClaim": {"claimName": claim}}));
                // A StatefulSet that is created again gets Events of its own.
                let event = format!("{name}-refused-to-{}", text(&set, "/metadata/uid"));
                if let Some(refusal) = policy.and_then(|policy| policy.refusal(&name, &pod)) {
                    let message = format!("create Pod {name} in StatefulSet {ETCD} failed error: {refusal}");
                    warn(
                        objects,
                        &event,
                        &json!({"uid": set["metadata"]["uid"]}),
                        "FailedCreate",
                        &message,
                    );
                } else {
                    // The Event of the success would be the newer one.
                    objects.remove(Key::new("events", &event));
                    objects.put(PODS, &name, pod);
                }
            }
            _ => {}
        }
    }
    let pods = || {
        objects
            .all(PODS)
            .filter(|pod| ordinal(text(pod, "/metadata/name")).is_some())
    };
    let ready = pods().filter(|pod| !is_terminating(pod) && is_ready(pod)).count();
    let updated = pods()
        .filter(|pod| !is_terminating(pod) && pod["metadata"]["labels"][POD_REVISION] == revision)
        .count();
    let status = json!({
        "observedGeneration": set["metadata"]["generation"], "replicas": pods().count(), "updateRevision": revision,
        "readyReplicas": ready, "availableReplicas": ready, "updatedReplicas": updated,
    });
    objects.set_status(SETS, ETCD, status);
}

/// Binds and enlarges the claims, unless their class doesn't exist.
pub(crate) fn provide_volumes(objects: &mut Objects) {
    let unbound = objects
        .all(CLAIMS)
        .filter(|claim| claim["spec"]["storageClassName"] == MISSPELLED);
    for claim in unbound.map(|claim| claim["metadata"].clone()).collect::<Vec<_>>() {
        let about = json!({"kind": "PersistentVolumeClaim", "name": claim["name"]});
        let message = format!("storageclass.storage.k8s.io \"{MISSPELLED}\" not found");
        warn(
            objects,
            text(&claim, "/uid"),
            &about,
            "ProvisioningFailed",
            &message,
        );
    }
    let claims = objects
        .all(CLAIMS)
        .filter(|claim| claim["spec"]["storageClassName"] != MISSPELLED);
    let bound: Vec<_> = claims
        .map(|claim| {
            (
                text(claim, "/metadata/name").to_owned(),
                claim["spec"]["resources"]["requests"].clone(),
            )
        })
        .collect();
    for (name, capacity) in bound {
        objects.set_status(CLAIMS, &name, json!({"phase": "Bound", "capacity": capacity}));
    }
}

/// Why the containers of a pod can't start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Volume,
    Secret,
    Image,
}

fn obstacle(objects: &Objects, pod: &Value) -> Option<Obstacle> {
    let volumes = || items(&pod["spec"]["volumes"]).iter();
    let is_unbound = |volume: &Value| {
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
        claim.is_some_and(|name| {
            objects
                .get(CLAIMS, name)
                .is_none_or(|claim| claim["status"]["phase"] != "Bound")
        }) || volume["ephemeral"]["volumeClaimTemplate"]["spec"]["storageClassName"] == MISSPELLED
    };
    let is_missing = |volume: &Value| {
        let required = volume["secret"]["secretName"]
            .as_str()
            .filter(|_| volume["secret"]["optional"] != true);
        required.is_some_and(|name| objects.get("secrets", name).is_none())
    };
    if volumes().any(is_unbound) {
        Some(Obstacle::Volume)
    } else if volumes().any(is_missing) {
        Some(Obstacle::Secret)
    } else {
        text(pod, "/spec/containers/0/image")
            .contains(MISSPELLED)
            .then_some(Obstacle::Image)
    }
}

/// The pods whose containers run, by ordinal.
pub(crate) fn running_pods(objects: &Objects) -> impl Iterator<Item = (u32, &Value)> {
    let running = objects
        .all(PODS)
        .filter(|pod| !is_terminating(pod) && pod["status"]["phase"] == "Running");
    running.filter_map(|pod| Some((ordinal(text(pod, "/metadata/name"))?, pod)))
}

pub(crate) fn run_kubelets(objects: &mut Objects, members: &Members) {
    let mut reports = Vec::new();
    for pod in objects.all(PODS) {
        let name = text(pod, "/metadata/name").to_owned();
        let has_started = pod["status"]["phase"] == "Running";
        let obstacle = if has_started { None } else { obstacle(objects, pod) };
        let serves = ordinal(&name).map(|ordinal| members.serves(ordinal));
        reports.push((
            name,
            pod["metadata"]["uid"].clone(),
            obstacle,
            pod_status(pod, obstacle, serves),
        ));
    }
    for (name, uid, obstacle, status) in reports {
        if obstacle != Some(Obstacle::Volume) {
            schedule(objects, &name);
        }
        objects.set_status(PODS, &name, status);
        if obstacle == Some(Obstacle::Secret) {
            let message = "MountVolume.SetUp failed for volume \"jwt\" : secret \"jwt\" not found";
            warn(
                objects,
                uid.as_str().unwrap(),
                &json!({"uid": uid}),
                "FailedMount",
                message,
            );
        }
    }
}

/// Binds a pod to a node of its own.
fn schedule(objects: &mut Objects, name: &str) {
    let is_bound = |pod: &Value| pod["spec"]["nodeName"].is_string();
    if !objects.get(PODS, name).is_some_and(is_bound) {
        objects.update(PODS, name, |pod| {
            pod["spec"]["nodeName"] = json!(format!("node-of-{name}"));
        });
    }
}

fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"])
        .iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// `serves` is `None` for the preflight pod, whose containers end at once.
fn pod_status(pod: &Value, obstacle: Option<Obstacle>, serves: Option<bool>) -> Value {
    let before = &pod["status"];
    let started = before["startTime"].as_str().map_or_else(now, |time| json!(time));
    if obstacle == Some(Obstacle::Volume) {
        let message =
            "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims. preemption: none";
        let unscheduled =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message});
        return json!({"phase": "Pending", "conditions": [unscheduled]});
    }
    let (phase, state) = match (obstacle, serves) {
        (Some(Obstacle::Image), _) => (
            "Pending",
            json!({"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}),
        ),
        (Some(_), _) => ("Pending", json!({"waiting": {"reason": "ContainerCreating"}})),
        (None, None) => ("Succeeded", json!({"terminated": {"exitCode": 0}})),
        (None, Some(_)) => ("Running", json!({"running": {"startedAt": started}})),
    };
    let (runs, ready) = (phase == "Running", serves == Some(true));
    let container = |name: &str, ready: bool| {
        let image = &pod["spec"]["containers"][0]["image"];
        json!({"name": name, "image": image, "imageID": "", "restartCount": 0, "ready": ready, "started": runs, "state": state})
    };
    let unchanged = before["conditions"][1]["lastTransitionTime"]
        .as_str()
        .filter(|_| is_ready(pod) == ready);
    let condition = |type_: &str| {
        let since = unchanged.map_or_else(now, |time| json!(time));
        json!({"type": type_, "status": if ready { "True" } else { "False" }, "lastTransitionTime": since})
    };
    json!({
        "phase": phase, "startTime": started,
        "conditions": [{"type": "PodScheduled", "status": "True"}, condition("ContainersReady"), condition("Ready")],
        "initContainerStatuses": [container("etcd-steward", runs)], "containerStatuses": [container("etcd", ready)],
    })
}
