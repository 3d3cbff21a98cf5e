//! The fields of the old StatefulSet and of its pods, apart from placement, volumes and etcd's container.

use serde_json::{Value, json};

use super::{Account, NO_FIELD};
use crate::adopt::{facts::MIN_REPLICAS, fields::entries, source::Source};

const RESTRICTED: &str = "Druid's pods meet the restricted Pod Security Standard";

pub(super) fn account_for(account: &mut Account, source: &Source) {
    let replicas = source.ordinals().len().max(MIN_REPLICAS) | 1;
    account.carry("replicas", &["replicas"], replicas);
    for (key, value) in entries(&source.manifest["spec"]) {
        of_set(account, key, value);
    }
    for (key, value) in entries(&source.manifest["spec"]["template"]["spec"]) {
        of_pod(account, source, key, value);
    }
    pull_secrets(account, source);
}

fn of_set(account: &mut Account, key: &str, value: &Value) {
    match key {
        "replicas" | "template" | "volumeClaimTemplates" => {}
        "persistentVolumeClaimRetentionPolicy" if entries(value).any(|(_, rule)| rule != "Retain") => {
            let effect =
                "The Etcd keeps its claims, unless you set spec.persistentVolumeClaimRetentionPolicy";
            account.dropped(key, effect);
        }
        "minReadySeconds"
        | "ordinals"
        | "persistentVolumeClaimRetentionPolicy"
        | "podManagementPolicy"
        | "revisionHistoryLimit"
        | "selector"
        | "serviceName"
        | "updateStrategy" => account.needless(key, "Druid creates and replaces the pods"),
        _ => account.dropped(key, NO_FIELD),
    }
}

fn of_pod(account: &mut Account, source: &Source, key: &str, value: &Value) {
    match key {
        // `placement`, `volumes` and `pull_secrets` account for these. `serviceAccount` is a copy of `serviceAccountName`.
        "affinity"
        | "imagePullSecrets"
        | "nodeSelector"
        | "serviceAccount"
        | "tolerations"
        | "topologySpreadConstraints"
        | "volumes" => {}
        "containers" | "initContainers" => {
            let names = value.as_array().into_iter().flatten();
            let names = names.filter_map(|container| container["name"].as_str());
            let kind = if key == "containers" {
                "container"
            } else {
                "init container"
            };
            for name in names.filter(|name| *name != source.container.name) {
                account.dropped(
                    &format!("{kind} {name}"),
                    "The new pods run only etcd and Druid's sidecar",
                );
            }
        }
        "priorityClassName" => account.carry(key, &[key], value),
        "securityContext" => security_context(account, key, value),
        "serviceAccountName" if value != "default" => account.dropped(
            &format!("serviceAccountName {}", value.as_str().unwrap_or_default()),
            "The Etcd has a ServiceAccount of its own. For a cloud identity, set \
             spec.serviceAccount.annotations",
        ),
        "automountServiceAccountToken" | "enableServiceLinks" | "serviceAccountName" => {
            account.needless(
                key,
                "Not needed, because etcd uses neither the Kubernetes API nor the environment \
                 variables of Services",
            );
        }
        "hostNetwork" if *value == true => account.dropped(
            key,
            "Clients can't reach the new members at the addresses of their nodes",
        ),
        _ if is_default(key, value) => account.needless(
            key,
            "Not needed, because the new pods have the same value by default",
        ),
        _ => account.dropped(key, NO_FIELD),
    }
}

fn is_default(key: &str, value: &Value) -> bool {
    *value
        == match key {
            "dnsPolicy" => json!("ClusterFirst"),
            "hostIPC" | "hostNetwork" | "hostPID" | "setHostnameAsFQDN" | "shareProcessNamespace" => {
                json!(false)
            }
            "hostUsers" => json!(true),
            "restartPolicy" => json!("Always"),
            "schedulerName" => json!("default-scheduler"),
            "terminationGracePeriodSeconds" => json!(30),
            _ => return false,
        }
}

/// Accounts for the security context of the pod or of its container, which messages call `name`.
pub(super) fn security_context(account: &mut Account, name: &str, context: &Value) {
    for (key, value) in entries(context) {
        let name = format!("{name}.{key}");
        let is_met = match key {
            "allowPrivilegeEscalation" | "privileged" => *value == false,
            "capabilities" => entries(value).all(|(list, _)| list == "drop"),
            "fsGroupChangePolicy" | "readOnlyRootFilesystem" | "runAsNonRoot" => true,
            "seccompProfile" => value["type"] == "RuntimeDefault",
            _ => false,
        };
        if is_met {
            account.needless(&name, RESTRICTED);
        } else {
            account.dropped(&name, &format!("{RESTRICTED}, and run as a user of their own"));
        }
    }
}

/// Kubernetes gives a pod the pull secrets of its ServiceAccount if it names none itself.
fn pull_secrets(account: &mut Account, source: &Source) {
    let own = source
        .pod
        .image_pull_secrets
        .clone()
        .filter(|own| !own.is_empty());
    if own.is_none() && source.is_account_hidden {
        account.dropped(
            "imagePullSecrets of the ServiceAccount",
            "You lack the permission to read the ServiceAccount. If it lists pull secrets, set \
             spec.imagePullSecrets",
        );
    }
    let inherited = || source.service_account.as_ref()?.image_pull_secrets.clone();
    for secret in own.or_else(inherited).into_iter().flatten() {
        let name = format!("imagePullSecrets {}", secret.name);
        if secret.name.contains("-dockercfg-") {
            account.needless(&name, "OpenShift gives the new pods such a Secret of their own");
        } else {
            account.append(&name, &["imagePullSecrets"], secret);
        }
    }
}
