//! The objects of an application, apart from its Helm release. `name` is that of its namespace, and is a part of the
//! names of its cluster-scoped objects.

use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use crate::plan::Shape;

/// The label of what [`LabelDeleted`](crate::plan::Accident::LabelDeleted) deletes.
pub(crate) const BACK_END: &str = "tier=back";

pub(crate) fn databases(name: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        &format!("{name}.example.com"),
        "v1",
        "Database",
    ))
}

pub(crate) fn definition(name: &str) -> Value {
    let ApiResource {
        group, kind, plural, ..
    } = databases(name);
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            }],
        },
    })
}

/// A list, in the order of creation.
pub(crate) fn application(name: &str, shape: Shape) -> Value {
    let database = |database: &str| {
        json!({
            "apiVersion": databases(name).api_version, "kind": "Database", "metadata": {"name": database},
            "spec": {"ownsClaims": shape.databases_own_claims},
        })
    };
    let deletes_claims = json!({"whenDeleted": "Delete", "whenScaled": "Delete"});
    let front_end = [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}}),
        json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
            "metadata": {"name": "robot", "annotations": {"kubernetes.io/service-account.name": "robot"}},
        }),
        stateful_set(name, "queue", shape.stateful_replicas, None),
        job("export", "good:1"),
        database("users"),
    ];
    let back_end = [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}, "data": {"a": "b"}}),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]},
        }),
        web(shape),
        stateful_set(name, "cache", shape.stateful_replicas, Some(&deletes_claims)),
        job("migration", "brief:1"),
        database("orders"),
    ]
    .map(|mut object| {
        object["metadata"]["labels"]["tier"] = json!("back");
        object
    });
    let items: Vec<_> = volumes(name).chain(front_end).chain(back_end).collect();
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

/// Each claim has a volume reserved for it, so both copies bind the same ones. A claim that is created for the second time
/// finds its volume taken, and gets an empty spare one, as from a provisioner.
fn volumes(name: &str) -> impl Iterator<Item = Value> {
    let volume = move |suffix: &str, claim: Value| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("{name}-{suffix}")},
            "spec": {
                "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": name,
                "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/data"}, "claimRef": claim,
            },
        })
    };
    let reserved = [("queue", 3), ("cache", 3), ("orders", 1), ("users", 1)]
        .into_iter()
        .flat_map(|(set, replicas)| (0..replicas).map(move |ordinal| format!("data-{set}-{ordinal}")))
        .map(move |claim| volume(&claim, json!({"namespace": name, "name": claim})));
    reserved.chain((0..4).map(move |number| volume(&format!("spare-{number}"), Value::Null)))
}

fn web(shape: Shape) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "replicas": shape.web_replicas,
            "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": shape.web_max_unavailable}},
            "selector": {"matchLabels": {"app": "web"}}, "template": template("web", "good:1"),
        },
    })
}

pub(crate) fn stateful_set(class: &str, app: &str, replicas: u32, retention: Option<&Value>) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": app, "labels": {"app": app}},
        "spec": {
            "replicas": replicas, "serviceName": app, "persistentVolumeClaimRetentionPolicy": retention,
            "selector": {"matchLabels": {"app": app}}, "template": template(app, "good:1"),
            "volumeClaimTemplates": [{
                "metadata": {"name": "data"},
                "spec": {
                    "accessModes": ["ReadWriteOnce"], "storageClassName": class,
                    "resources": {"requests": {"storage": "1Gi"}},
                },
            }],
        },
    })
}

pub(crate) fn job(app: &str, image: &str) -> Value {
    let mut template = template(app, image);
    template["spec"]["restartPolicy"] = json!("Never");
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": app}, "spec": {"template": template}})
}

fn template(app: &str, image: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "main", "image": image}]}})
}
