//! The objects of a Kubernetes API server in memory, with resource versions, server-side apply and watches.

mod request;
mod watch;

use std::{
    collections::{BTreeMap, HashMap},
    sync::OnceLock,
};

use axum::body::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use process_basics::clock;
use serde_json::{Value, json};

pub use self::request::Request;
pub(crate) use self::request::{refusal, refusal_because};
use self::watch::Watch;

/// The namespace of the Etcd. Methods that only take a name work on this one.
pub const NAMESPACE: &str = "lab";
pub const CLAIMS: &str = "persistentvolumeclaims";
pub const LEASES: &str = "leases";
pub const MEMBERS: &str = "etcdmembers";
pub const PODS: &str = "pods";

#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub plural: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Key<'a> {
    pub fn new(plural: &'a str, name: &'a str) -> Self {
        Self {
            plural,
            namespace: NAMESPACE,
            name,
        }
    }
}

/// One version of an object.
#[derive(Debug)]
struct Stored {
    resource_version: u64,
    object: Value,
    json: OnceLock<Bytes>,
}

impl Stored {
    fn new(resource_version: u64, mut object: Value) -> Self {
        object["metadata"]["resourceVersion"] = json!(resource_version.to_string());
        Self {
            resource_version,
            object,
            json: OnceLock::new(),
        }
    }

    /// Encodes the object once, however many clients read it.
    fn json(&self) -> &Bytes {
        self.json
            .get_or_init(|| serde_json::to_vec(&self.object).unwrap().into())
    }
}

/// The objects of one kind.
#[derive(Debug, Default)]
struct Kind {
    /// By namespace, and then by name.
    existing: BTreeMap<String, BTreeMap<String, Stored>>,
    /// The last versions of deleted objects, for watches that lag.
    deleted: Vec<Stored>,
    /// The resource version of the last change.
    changed_at: u64,
}

impl Kind {
    fn existing(&self) -> impl Iterator<Item = &Stored> {
        self.existing.values().flat_map(BTreeMap::values)
    }
}

#[derive(Debug, Default)]
pub struct Objects {
    /// By the plural of the kind.
    kinds: BTreeMap<String, Kind>,
    /// What each field manager has applied last, by the UID of the object and the manager.
    applied: HashMap<(String, String), Value>,
    resource_version: u64,
    watches: Vec<Watch>,
    /// For tests that write their own objects and statuses: only the test sets generations, no field is immutable, and lists
    /// ignore their selectors.
    pub(crate) is_lenient: bool,
}

/// The current time as the API server stores it.
pub fn now() -> Value {
    json!(Time(clock::now()))
}

pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn has_finalizers(object: &Value) -> bool {
    !items(&object["metadata"]["finalizers"]).is_empty()
}

/// The string at a path such as `/spec/containers/0/image`; empty if there is none.
pub fn text<'a>(object: &'a Value, path: &str) -> &'a str {
    let field = path.split('/').skip(1).fold(object, |parent, step| match parent {
        Value::Array(_) => &parent[step.parse::<usize>().unwrap()],
        _ => &parent[step],
    });
    field.as_str().unwrap_or_default()
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Objects {
    /// That of the newest change to any object.
    pub fn resource_version(&self) -> u64 {
        self.resource_version
    }

    fn stored(&self, key: Key<'_>) -> Option<&Stored> {
        let kind = self.kinds.get(key.plural)?;
        kind.existing.get(key.namespace)?.get(key.name)
    }

    pub fn read(&self, key: Key<'_>) -> Option<&Value> {
        self.stored(key).map(|stored| &stored.object)
    }

    pub fn get(&self, plural: &str, name: &str) -> Option<&Value> {
        self.read(Key::new(plural, name))
    }

    pub fn all(&self, plural: &str) -> impl Iterator<Item = &Value> {
        self.all_in(NAMESPACE, plural)
    }

    pub(crate) fn all_in(&self, namespace: &str, plural: &str) -> impl Iterator<Item = &Value> + use<'_> {
        let in_namespace = self
            .kinds
            .get(plural)
            .and_then(|kind| kind.existing.get(namespace));
        let stored = in_namespace.into_iter().flat_map(BTreeMap::values);
        stored.map(|stored| &stored.object)
    }

    /// Creates or replaces an object. It only gets another resource version if it differs.
    pub fn store(&mut self, key: Key<'_>, mut object: Value) {
        let before = self.read(key);
        if before == Some(&object) {
            return;
        }
        // A client that asks for a creation sends the resource version 1, which no object may have.
        let version = self.resource_version + 2;
        let generation = before.map_or(1, |before| {
            before["metadata"]["generation"].as_i64().unwrap_or(1)
                + i64::from(before["spec"] != object["spec"])
        });
        let metadata = &mut object["metadata"];
        if !self.is_lenient {
            metadata["generation"] = json!(generation);
        }
        if before.is_none() {
            metadata["uid"] = json!(format!("uid-{version}"));
            metadata["creationTimestamp"] = now();
            metadata["name"] = json!(key.name);
            metadata["namespace"] = json!(key.namespace);
        }
        self.keep(key, Stored::new(version, object));
    }

    /// Stores a test's own object, whose metadata stay as they are.
    pub(crate) fn insert(&mut self, plural: &str, object: Value) {
        let [namespace, name] =
            ["/metadata/namespace", "/metadata/name"].map(|path| text(&object, path).to_owned());
        let stored = Stored {
            resource_version: self.resource_version + 2,
            object,
            json: OnceLock::new(),
        };
        self.keep(
            Key {
                plural,
                namespace: &namespace,
                name: &name,
            },
            stored,
        );
    }

    fn keep(&mut self, key: Key<'_>, stored: Stored) {
        let kind = self.kinds.entry(key.plural.to_owned()).or_default();
        (kind.changed_at, self.resource_version) = (stored.resource_version, stored.resource_version);
        let in_namespace = kind.existing.entry(key.namespace.to_owned()).or_default();
        in_namespace.insert(key.name.to_owned(), stored);
    }

    pub fn put(&mut self, plural: &str, name: &str, object: Value) {
        self.store(Key::new(plural, name), object);
    }

    /// Changes an object, if it exists.
    pub fn update(&mut self, plural: &str, name: &str, change: impl FnOnce(&mut Value)) {
        if let Some(mut object) = self.get(plural, name).cloned() {
            change(&mut object);
            self.put(plural, name, object);
        }
    }

    pub fn set_status(&mut self, plural: &str, name: &str, status: Value) {
        if self
            .get(plural, name)
            .is_some_and(|object| object["status"] != status)
        {
            self.update(plural, name, |object| object["status"] = status);
        }
    }

    /// Server-side apply. `manager` includes the subresource.
    fn apply(&mut self, key: Key<'_>, manager: String, wanted: Value) {
        let mut object = self.read(key).cloned().unwrap_or_else(|| json!({}));
        let mut owner = (text(&object, "/metadata/uid").to_owned(), manager);
        let before = self.applied.remove(&owner).unwrap_or_default();
        let conditions = merge_conditions(&object, &before, &wanted);
        remove_dropped(&mut object, &before, &wanted);
        json_patch::merge(&mut object, &wanted);
        if !conditions.is_empty() {
            object["status"]["conditions"] = Value::Array(conditions);
        }
        self.store(key, object);
        text(self.read(key).unwrap(), "/metadata/uid").clone_into(&mut owner.0);
        self.applied.insert(owner, wanted);
    }

    /// Pods stay until their kubelet has stopped them, claims until no pod uses them, and any object while it has finalizers.
    pub fn delete(&mut self, key: Key<'_>) {
        if ![PODS, CLAIMS].contains(&key.plural) && !self.read(key).is_some_and(has_finalizers) {
            self.remove(key);
        } else if let Some(mut object) = self.read(key).filter(|object| !is_terminating(object)).cloned() {
            object["metadata"]["deletionTimestamp"] = now();
            self.store(key, object);
        }
    }

    /// Removes the deleted pods and claims, for a test that has no kubelet.
    pub(crate) fn finish_deletions(&mut self) {
        let kinds = self
            .kinds
            .iter_mut()
            .filter(|(plural, _)| [PODS, CLAIMS].contains(&plural.as_str()));
        for in_namespace in kinds.flat_map(|(_, kind)| kind.existing.values_mut()) {
            in_namespace
                .retain(|_, stored| !is_terminating(&stored.object) || has_finalizers(&stored.object));
        }
    }

    pub fn remove(&mut self, key: Key<'_>) {
        if let Some(kind) = self.kinds.get_mut(key.plural)
            && let Some(in_namespace) = kind.existing.get_mut(key.namespace)
            && let Some(stored) = in_namespace.remove(key.name)
        {
            self.resource_version += 2;
            kind.changed_at = self.resource_version;
            kind.deleted.push(Stored::new(kind.changed_at, stored.object));
        }
    }
}

/// Conditions are a map by their type, whose entries have different managers.
fn merge_conditions(live: &Value, before: &Value, wanted: &Value) -> Vec<Value> {
    let [live, before, wanted] = [live, before, wanted].map(|object| items(&object["status"]["conditions"]));
    let is_of_others = |condition: &&Value| {
        let mut own = before.iter().chain(wanted);
        own.all(|own| own["type"] != condition["type"])
    };
    let mut merged: Vec<_> = live.iter().filter(is_of_others).chain(wanted).cloned().collect();
    merged.sort_by(|a, b| text(a, "/type").cmp(text(b, "/type")));
    merged
}

/// Removes the fields that `before` has and `wanted` doesn't. A map keeps the entries of other managers.
fn remove_dropped(live: &mut Value, before: &Value, wanted: &Value) {
    let (Value::Object(live), Value::Object(before)) = (live, before) else {
        return;
    };
    for (name, before) in before {
        let Some(field) = live.get_mut(name) else {
            continue;
        };
        remove_dropped(field, before, &wanted[name]);
        if wanted[name].is_null() && field.as_object().is_none_or(serde_json::Map::is_empty) {
            live.remove(name);
        }
    }
}
