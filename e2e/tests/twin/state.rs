//! The objects of a copy at one moment, and the form in which they can be compared with those of the other.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures::future::try_join_all;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, Deployment, ReplicaSet, StatefulSet},
        batch::v1::Job,
        core::v1::{
            ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
            ServiceAccount,
        },
        rbac::v1::{ClusterRole, ClusterRoleBinding},
    },
    apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{ApiResource, DynamicObject, ListParams},
};
use serde_json::{Map, Value, json};

use crate::{application::Application, manifests::databases};

/// What Kubernetes or a program chooses at random for an object, and an undelete has to keep.
const GENERATED: [&str; 6] = [
    "/metadata/uid",
    "/data/password",
    "/data/token",
    "/data/namespace",
    "/spec/clusterIP",
    "/spec/ports/0/nodePort",
];

/// What differs between equal objects: times, and counters of writes.
const VOLATILE: [&str; 7] = [
    "/metadata/creationTimestamp",
    "/metadata/generation",
    "/metadata/resourceVersion",
    "/metadata/labels/createdAt",
    "/metadata/labels/modifiedAt",
    "/spec/claimRef/resourceVersion",
    // Helm's record of a release has times in it. `helm history`, upgrades and rollbacks read it instead.
    "/data/release",
];

/// The part of a status that says whether the application works.
const STATUS: [&str; 7] = [
    "phase",
    "replicas",
    "readyReplicas",
    "updatedReplicas",
    "currentRevision",
    "active",
    "succeeded",
];

/// Objects by kind and name.
#[derive(PartialEq, Eq)]
pub(crate) struct State {
    namespace: &'static str,
    objects: BTreeMap<String, Value>,
    completions: BTreeMap<String, u32>,
}

/// Says of a copy's generated values what they are, such as "the original /data/password of Secret orders". The values
/// are in JSON.
pub(crate) struct Originals(BTreeMap<String, String>);

/// A [`State`] without what differs between equal copies.
pub(crate) struct Normalized(BTreeMap<String, Value>);

impl State {
    pub(crate) async fn read(Application { plane, namespace }: Application<'_>) -> Result<Self> {
        let namespaced = [
            ApiResource::erase::<ConfigMap>(&()),
            ApiResource::erase::<ControllerRevision>(&()),
            ApiResource::erase::<Deployment>(&()),
            ApiResource::erase::<Job>(&()),
            ApiResource::erase::<PersistentVolumeClaim>(&()),
            ApiResource::erase::<Pod>(&()),
            ApiResource::erase::<ReplicaSet>(&()),
            ApiResource::erase::<Secret>(&()),
            ApiResource::erase::<Service>(&()),
            ApiResource::erase::<ServiceAccount>(&()),
            ApiResource::erase::<StatefulSet>(&()),
            databases(namespace),
        ]
        .map(|resource| (resource, Some(namespace)));
        let cluster_scoped = [
            ApiResource::erase::<ClusterRole>(&()),
            ApiResource::erase::<ClusterRoleBinding>(&()),
            ApiResource::erase::<CustomResourceDefinition>(&()),
            ApiResource::erase::<Namespace>(&()),
            ApiResource::erase::<PersistentVolume>(&()),
        ]
        .map(|resource| (resource, None));

        let lists = namespaced.iter().chain(&cluster_scoped);
        let lists = try_join_all(lists.map(async |(resource, scope)| {
            list(&plane.client, resource, *scope)
                .await
                .map(|items| (&resource.kind, items))
        }));
        let mut objects = BTreeMap::new();
        for (kind, items) in lists.await? {
            let is_own =
                |item: &DynamicObject| item.namespace().is_some() || item.name_any().contains(namespace);
            for mut item in items.into_iter().filter(is_own) {
                item.metadata.managed_fields = None;
                let mut object = serde_json::to_value(&item)?;
                object["kind"] = json!(kind);
                objects.insert(format!("{kind} {}", item.name_any()), object);
            }
        }
        Ok(Self {
            namespace,
            objects,
            completions: plane.kubelet.completions(namespace),
        })
    }

    /// The objects that wait for a controller or for the kubelet.
    pub(crate) fn busy(&self) -> impl Iterator<Item = &str> {
        self.objects
            .iter()
            .filter(|(_, object)| !is_at_rest(object))
            .map(|(key, _)| key.as_str())
    }

    /// The objects that weren't there in `earlier`, or were being deleted and no longer are. Of the objects in a
    /// terminating namespace, Kubernetes does that to none.
    pub(crate) fn revived_since(&self, earlier: &Self) -> Vec<String> {
        let is_revived = |key: &String, object: &Value| {
            earlier
                .objects
                .get(key)
                .is_none_or(|old| is_terminating(old) && !is_terminating(object))
        };
        self.objects
            .iter()
            .filter(|(key, object)| is_revived(key, object))
            .map(|(key, _)| format!("{key} is back"))
            .collect()
    }

    pub(crate) fn originals(&self) -> Originals {
        let mut originals = BTreeMap::new();
        for (key, object) in &self.objects {
            for field in GENERATED {
                if let Some(value) = object.pointer(field) {
                    originals.insert(value.to_string(), format!("the original {field} of {key}"));
                }
            }
        }
        Originals(originals)
    }

    pub(crate) fn normalized(&self, originals: &Originals) -> Normalized {
        let uid = |(key, object): (&String, &Value)| {
            (
                object["metadata"]["uid"].to_string(),
                format!("a new UID of {key}"),
            )
        };
        let mut names: BTreeMap<_, _> = self.objects.iter().map(uid).collect();
        names.extend(originals.0.clone());

        let mut normalized =
            BTreeMap::from([("the completed runs of Jobs".to_owned(), json!(self.completions))]);
        let mut pods = Vec::new();
        for (key, object) in &self.objects {
            let mut object = essence(object);
            self.rename(&mut object, &names);
            if object["kind"] != "Pod" {
                normalized.insert(key.replace(self.namespace, "NAMESPACE"), object);
            } else if object["status"]["phase"] != "Succeeded" {
                // A finished pod does nothing any more. That it has run is in the completions.
                pods.push(object);
            }
        }
        pods.sort_by_cached_key(Value::to_string);
        let mut counts = BTreeMap::<_, u32>::new();
        for pod in pods {
            let key = format!("Pod {} with {}", pod["metadata"]["generateName"], image(&pod));
            let count = counts.entry(key.clone()).or_default();
            *count += 1;
            normalized.insert(format!("{key}, number {count}"), pod);
        }
        Normalized(normalized)
    }

    /// Replaces generated values by their names, and the copy's name by one that both copies share.
    fn rename(&self, value: &mut Value, names: &BTreeMap<String, String>) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.rename(item, names)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.rename(field, names)),
            leaf => {
                if let Some(text) = names
                    .get(&leaf.to_string())
                    .map(String::as_str)
                    .or_else(|| leaf.as_str())
                {
                    *leaf = json!(text.replace(self.namespace, "NAMESPACE"));
                }
            }
        }
    }
}

impl Normalized {
    /// One line for each object or field in which this differs from what is expected.
    pub(crate) fn differences(&self, expected: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for key in self.0.keys().chain(expected.0.keys()).collect::<BTreeSet<_>>() {
            match (self.0.get(key), expected.0.get(key)) {
                (Some(found), Some(expected)) => compare(&format!("{key}: "), found, expected, &mut lines),
                (Some(_), None) => lines.push(format!("{key} shouldn't exist")),
                (None, _) => lines.push(format!("{key} is missing")),
            }
        }
        lines
    }
}

fn compare(path: &str, found: &Value, expected: &Value, lines: &mut Vec<String>) {
    if let (Some(these), Some(those)) = (found.as_object(), expected.as_object()) {
        for field in these.keys().chain(those.keys()).collect::<BTreeSet<_>>() {
            compare(&format!("{path}/{field}"), &found[field], &expected[field], lines);
        }
    } else if found != expected {
        lines.push(format!("{path} is {found} instead of {expected}"));
    }
}

async fn list(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
) -> Result<Vec<DynamicObject>> {
    let api = match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, resource),
        None => Api::all_with(client.clone(), resource),
    };
    match api.list(&ListParams::default()).await {
        // The CRD is gone.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        list => Ok(list?.items),
    }
}

fn essence(whole: &Value) -> Value {
    let mut object = whole.clone();
    let anonymous: &[_] = match (whole["kind"].as_str(), whole["metadata"]["name"].as_str()) {
        // Kubernetes creates these again in the same form.
        (Some("Pod"), _) => &["/metadata/uid", "/metadata/name"],
        (Some("ConfigMap"), Some("kube-root-ca.crt")) => &["/metadata/uid"],
        _ => &[],
    };
    for (parent, field) in VOLATILE
        .iter()
        .chain(anonymous)
        .filter_map(|path| path.rsplit_once('/'))
    {
        if let Some(Value::Object(parent)) = object.pointer_mut(parent) {
            parent.remove(field);
        }
    }
    if let Some(Value::Array(owners)) = object.pointer_mut("/metadata/ownerReferences") {
        owners.sort_by_cached_key(|owner| owner["name"].to_string());
    }
    let status = &whole["status"];
    let mut essential: Map<_, _> = STATUS
        .iter()
        .map(|&field| (field.to_owned(), status[field].clone()))
        .collect();
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let holding = conditions.filter(|condition| condition["status"] == "True");
    let holding: BTreeSet<_> = holding
        .filter_map(|condition| condition["type"].as_str())
        .collect();
    essential.insert("conditions".to_owned(), json!(holding));
    object["status"] = essential.into();
    object
}

fn is_at_rest(object: &Value) -> bool {
    let (spec, status) = (&object["spec"], &object["status"]);
    let has_all = |field: &str| {
        status[field].as_u64().unwrap_or_default() == spec["replicas"].as_u64().unwrap_or_default()
    };
    let is_observed = status["observedGeneration"] == object["metadata"]["generation"];
    let can_start = |pod: &Value| !image(pod).starts_with("bad:");
    !is_terminating(object)
        && match object["kind"].as_str().unwrap_or_default() {
            "Deployment" if can_start(&spec["template"]) => {
                is_observed
                    && ["replicas", "updatedReplicas", "readyReplicas"]
                        .into_iter()
                        .all(has_all)
            }
            "Deployment" => is_observed,
            "ReplicaSet" => is_observed && has_all("replicas"),
            "StatefulSet" => is_observed && has_all("replicas") && has_all("readyReplicas"),
            "Job" => status["ready"] == 1 || status["completionTime"].is_string(),
            "Pod" => status["phase"] != "Pending" || !can_start(object),
            _ => true,
        }
}

fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn image(pod: &Value) -> &str {
    pod["spec"]["containers"][0]["image"].as_str().unwrap_or_default()
}
