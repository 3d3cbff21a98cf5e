//! The fields and variables of etcd's container, apart from etcd's options and the mounts.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::EnvVar;
use serde_json::Value;

use super::{Account, NO_FIELD, pod::security_context};
use crate::adopt::{chart::PRE_STOP_SCRIPT, fields::entries, source::Source};

/// The variables that Go's runtime or etcd reads, and that are no options.
const OF_RUNTIME: [&str; 7] = [
    "ETCD_UNSUPPORTED_ARCH",
    "GODEBUG",
    "GOGC",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "GOTRACEBACK",
    "TZ",
];
const OF_BITNAMI: [&str; 5] = [
    "ALLOW_NONE_AUTHENTICATION",
    "BITNAMI_DEBUG",
    "MY_POD_IP",
    "MY_POD_NAME",
    "MY_STS_NAME",
];

pub(super) fn account_for(account: &mut Account, source: &Source) {
    let containers = source.manifest["spec"]["template"]["spec"]["containers"].as_array();
    let mut containers = containers.into_iter().flatten();
    let container = containers.find(|container| container["name"] == source.container.name);
    for (key, value) in container.into_iter().flat_map(entries) {
        of_container(account, source, key, value);
    }
    if source.script().is_some() {
        let effect = "Druid starts etcd itself. Only etcd's options were read from the script, so check what else \
             the script does";
        account.dropped("command", effect);
    }
    variables(account, source);
}

fn of_container(account: &mut Account, source: &Source, key: &str, value: &Value) {
    match key {
        // `variables`, `options` and `volumes` account for these.
        "args" | "command" | "env" | "envFrom" | "name" | "volumeMounts" => {}
        "image" => account.carry(key, &["etcd", key], value),
        "resources" => resources(account, value),
        "ports" => ports(account, source),
        "securityContext" => security_context(account, "container's securityContext", value),
        "imagePullPolicy" if value != "IfNotPresent" => {
            account.dropped(key, "A node pulls etcd's image only if the image isn't present");
        }
        "lifecycle" if !is_bitnamis(value) => {
            account.dropped(key, "The new pods don't run postStart or preStop hooks");
        }
        "imagePullPolicy"
        | "lifecycle"
        | "livenessProbe"
        | "readinessProbe"
        | "startupProbe"
        | "terminationMessagePath"
        | "terminationMessagePolicy"
        | "workingDir" => account.needless(key, "Druid starts, probes and stops etcd itself"),
        _ => account.dropped(key, NO_FIELD),
    }
}

fn is_bitnamis(lifecycle: &Value) -> bool {
    entries(lifecycle).all(|(_, hook)| hook["exec"]["command"][0] == PRE_STOP_SCRIPT)
}

fn resources(account: &mut Account, resources: &Value) {
    for (bound, amounts) in entries(resources) {
        if !["limits", "requests"].contains(&bound) {
            account.dropped(&format!("resources.{bound}"), NO_FIELD);
        }
        for (resource, amount) in entries(amounts) {
            let name = format!("resources.{bound}.{resource}");
            if resource == "ephemeral-storage" {
                account.dropped(
                    &name,
                    "A limit on ephemeral storage would also apply to the temporary files of Druid's sidecar",
                );
            } else {
                account.carry(&name, &["etcd", "resources", bound, resource], amount);
            }
        }
    }
}

fn ports(account: &mut Account, source: &Source) {
    for port in source.container.ports.iter().flatten() {
        match port.host_port {
            Some(number) => account.dropped(
                &format!("hostPort {number}"),
                "Clients can't reach the new members at the addresses of their nodes",
            ),
            None => account.needless(
                &format!("containerPort {}", port.container_port),
                "Not needed, because a containerPort doesn't affect the ports on which etcd listens",
            ),
        }
    }
}

/// Only names are shown: a value may be secret.
fn variables(account: &mut Account, source: &Source) {
    let (single, environment) = (
        source.container.env.as_deref().unwrap_or_default(),
        source.environment(),
    );
    let names = single.iter().map(|variable| &variable.name);
    for variable in names.chain(environment.keys()).collect::<BTreeSet<_>>() {
        let name = format!("variable {variable}");
        if OF_RUNTIME.contains(&variable.as_str()) {
            let own = single.iter().rfind(|own| own.name == *variable).cloned();
            let of_env_from = || EnvVar {
                name: variable.clone(),
                value: environment.get(variable).cloned(),
                value_from: None,
            };
            account.append(
                &name,
                &["etcd", "env"],
                own.map_or_else(of_env_from, for_any_container),
            );
        } else if OF_BITNAMI.contains(&variable.as_str()) || variable.starts_with("ETCDCTL_") {
            account.needless(&name, "Only scripts and probes read this variable");
        } else if source.refers_to(variable) {
            account.needless(&name, "The variable's value is substituted into other settings");
        } else if !variable.starts_with("ETCD_") {
            account.dropped(&name, "If etcd needs a variable, set it in spec.etcd.env");
        }
    }
}

/// A variable with a limit may name the old container, whose name the new one needn't have.
fn for_any_container(mut variable: EnvVar) -> EnvVar {
    let from = variable.value_from.as_mut();
    if let Some(limit) = from.and_then(|from| from.resource_field_ref.as_mut()) {
        limit.container_name = None;
    }
    variable
}
