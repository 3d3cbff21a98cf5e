//! What all pods that run the steward's image have in common. Pure.

use std::collections::BTreeMap;

use api::labels::annotation::{SAFE_TO_EVICT, SAFE_TO_EVICT_LOCAL_VOLUMES};
use k8s_openapi::api::core::v1::{
    Capabilities, Container, EnvVar, LocalObjectReference, Pod, PodSecurityContext, PodSpec, SeccompProfile,
    SecurityContext, Volume,
};

/// User and group of all containers, unless they run as root.
pub const USER: i64 = 65532;

/// Whether the pod's node reports. Kubernetes marks the pods of a lost node as not ready, but not their containers, so this
/// needs no right to read Nodes. A readiness gate has the same effect, with a reason of its own.
pub fn is_node_reporting(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let is = |type_: &str, status: &str| {
        conditions
            .clone()
            .filter(|condition| condition.reason.as_deref() != Some("ReadinessGatesNotReady"))
            .any(|condition| condition.type_ == type_ && condition.status == status)
    };
    !(is("ContainersReady", "True") && is("Ready", "False"))
}

/// Escapes an argument or the value of a variable, in which the kubelet would replace `$(NAME)` and `$$`. Any other text
/// stays as it is, and so do the pods that have it.
pub fn literal(text: &str) -> String {
    if text.contains("$(") || text.contains("$$") {
        text.replace('$', "$$")
    } else {
        text.to_owned()
    }
}

/// A variable with a plain value.
pub fn env_var(name: &str, value: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        ..EnvVar::default()
    }
}

/// Adds the variables that `env` lacks: an Etcd may have its own proxy, for example.
pub fn add_default_env(env: &mut Vec<EnvVar>, mut defaults: Vec<EnvVar>) {
    defaults.retain(|default| env.iter().all(|own| own.name != default.name));
    env.extend(defaults);
}

/// Limits glibc's malloc to one arena. By default it has eight for each core, and each keeps the memory of its own peak: what a
/// restore has freed would be of no use to the snapshot after it.
pub fn malloc_arena_env() -> EnvVar {
    env_var("MALLOC_ARENA_MAX", "1")
}

/// A container of the restricted Pod Security Standard, unless it runs as root.
pub fn restricted_container(name: &str, image: &str, as_root: bool) -> Container {
    let mut container = Container {
        name: name.to_owned(),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            read_only_root_filesystem: Some(true),
            run_as_non_root: Some(!as_root),
            capabilities: Some(Capabilities {
                // Root must be able to read files that an unprivileged user has written.
                add: as_root.then(|| vec!["DAC_OVERRIDE".to_owned()]),
                drop: Some(vec!["ALL".to_owned()]),
            }),
            ..SecurityContext::default()
        }),
        ..Container::default()
    };
    api::image::set(&mut container, image);
    container
}

/// All containers of a pod, with its init containers.
pub fn containers_mut(pod: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    pod.init_containers
        .iter_mut()
        .flatten()
        .chain(&mut pod.containers)
}

pub fn pod_security(as_root: bool) -> PodSecurityContext {
    let user = Some(if as_root { 0 } else { USER });
    PodSecurityContext {
        run_as_user: user,
        run_as_group: user,
        fs_group: user,
        run_as_non_root: Some(!as_root),
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".to_owned(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    }
}

/// The pull secrets of all `lists` in their order, each once.
pub fn pull_secrets<'a>(
    lists: impl IntoIterator<Item = &'a Vec<LocalObjectReference>>,
) -> Vec<LocalObjectReference> {
    let mut all = Vec::new();
    for secret in lists.into_iter().flatten() {
        if !all.contains(secret) {
            all.push(secret.clone());
        }
    }
    all
}

/// Whether cluster-autoscaler keeps the node of a pod, whatever its disruption budget allows. Karpenter looks neither at
/// volumes nor at these annotations, so Druid gives such a pod `karpenter.sh/do-not-disrupt`.
pub fn keeps_its_node(annotations: &BTreeMap<String, String>, pod: &PodSpec) -> bool {
    let listed = annotations
        .get(SAFE_TO_EVICT_LOCAL_VOLUMES)
        .map_or("", String::as_str);
    let would_be_lost = |volume: &Volume| {
        let folder = volume.empty_dir.as_ref();
        let is_on_disk = folder.is_some_and(|folder| folder.medium.as_deref() != Some("Memory"));
        (is_on_disk || volume.host_path.is_some()) && listed.split(',').all(|name| name != volume.name)
    };
    match annotations.get(SAFE_TO_EVICT).map(String::as_str) {
        Some("true") => false,
        Some("false") => true,
        _ => pod.volumes.iter().flatten().any(would_be_lost),
    }
}
