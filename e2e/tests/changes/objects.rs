//! The objects of the simulated API server, and its watches.

use std::collections::{BTreeMap, HashMap};

use futures::channel::mpsc::UnboundedSender;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use service::clock;

/// The namespace of the Etcd. Names without a namespace are in this one.
pub(crate) const NAMESPACE: &str = "ns";
pub(crate) const PODS: &str = "pods";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    pub(crate) plural: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Key {
    pub(crate) fn new(plural: &str, name: &str) -> Self {
        Self {
            plural: plural.to_owned(),
            namespace: NAMESPACE.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// The objects that a list or a watch asks for.
pub(crate) struct Selection {
    pub(crate) plural: String,
    pub(crate) namespace: Option<String>,
    /// Each is `key`, `key=value` or `key!=value`.
    pub(crate) labels: Vec<String>,
    /// Each is `path.of.field=value`.
    pub(crate) fields: Vec<String>,
}

impl Selection {
    fn matches(&self, key: &Key, object: &Value) -> bool {
        let labels = &object["metadata"]["labels"];
        let has_label = |term: &String| match (term.split_once("!="), term.split_once('=')) {
            (Some((key, value)), _) => labels[key] != value,
            (None, Some((key, value))) => labels[key] == value,
            (None, None) => !labels[term].is_null(),
        };
        let has_field = |term: &String| {
            let (path, value) = term.split_once('=').unwrap();
            path.split('.').fold(object, |parent, name| &parent[name]) == value
        };
        key.plural == self.plural
            && self
                .namespace
                .as_ref()
                .is_none_or(|namespace| *namespace == key.namespace)
            && self.labels.iter().all(has_label)
            && self.fields.iter().all(has_field)
    }
}

pub(crate) struct Watch {
    pub(crate) controller: &'static str,
    pub(crate) selection: Selection,
    /// The resource version up to which the controller has the changes.
    pub(crate) version: u64,
    pub(crate) lines: UnboundedSender<String>,
}

#[derive(Default)]
pub(crate) struct Objects {
    /// With the resource version of their last change.
    stored: BTreeMap<Key, (u64, Value)>,
    deleted: Vec<(Key, (u64, Value))>,
    /// What each field manager has applied last.
    applied: HashMap<Key, HashMap<String, Value>>,
    /// The newest resource version.
    pub(crate) version: u64,
    pub(crate) watches: Vec<Watch>,
}

/// The current time as the API server stores it.
pub(crate) fn now() -> Value {
    json!(Time(clock::now()))
}

pub(crate) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Objects {
    pub(crate) fn read(&self, key: &Key) -> Option<&Value> {
        self.stored.get(key).map(|(_, object)| object)
    }

    pub(crate) fn get(&self, plural: &str, name: &str) -> Option<&Value> {
        self.read(&Key::new(plural, name))
    }

    pub(crate) fn all(&self, plural: &str) -> impl Iterator<Item = &Value> {
        let from = self.stored.range(Key::new(plural, "")..);
        from.take_while(move |(key, _)| key.plural == plural && key.namespace == NAMESPACE)
            .map(|(_, (_, object))| object)
    }

    pub(crate) fn select(&self, selection: &Selection) -> Vec<&Value> {
        let selected = self
            .stored
            .iter()
            .filter(|(key, (_, object))| selection.matches(key, object));
        selected.map(|(_, (_, object))| object).collect()
    }

    /// Creates or replaces an object. It only gets another resource version if it differs.
    pub(crate) fn store(&mut self, key: &Key, mut object: Value) -> Value {
        let before = self.read(key);
        if before == Some(&object) {
            return object;
        }
        let version = self.version + 2;
        let generation = before.map_or(1, |before| {
            before["metadata"]["generation"].as_i64().unwrap() + i64::from(before["spec"] != object["spec"])
        });
        let metadata = &mut object["metadata"];
        if before.is_none() {
            metadata["uid"] = json!(format!("uid-{version}"));
            metadata["creationTimestamp"] = now();
            (metadata["name"], metadata["namespace"]) = (json!(key.name), json!(key.namespace));
        }
        (metadata["generation"], metadata["resourceVersion"]) =
            (json!(generation), json!(version.to_string()));
        self.version = version;
        self.stored.insert(key.clone(), (version, object.clone()));
        object
    }

    pub(crate) fn put(&mut self, plural: &str, name: &str, object: Value) {
        self.store(&Key::new(plural, name), object);
    }

    /// Changes an object, if it exists.
    pub(crate) fn update(&mut self, plural: &str, name: &str, change: impl FnOnce(&mut Value)) {
        if let Some(mut object) = self.get(plural, name).cloned() {
            change(&mut object);
            self.put(plural, name, object);
        }
    }

    pub(crate) fn set_status(&mut self, plural: &str, name: &str, status: Value) {
        if self
            .get(plural, name)
            .is_some_and(|object| object["status"] != status)
        {
            self.update(plural, name, |object| object["status"] = status);
        }
    }

    /// Server-side apply. `manager` includes the subresource.
    pub(crate) fn apply(&mut self, key: &Key, manager: &str, wanted: &Value) -> Value {
        let managers = self.applied.entry(key.clone()).or_default();
        let before = managers
            .insert(manager.to_owned(), wanted.clone())
            .unwrap_or_default();
        let mut object = self.read(key).cloned().unwrap_or_else(|| json!({}));
        // Conditions are a map by their type, whose entries have different managers.
        let conditions = |object: &Value| items(&object["status"]["conditions"]).to_vec();
        let (mut merged, own) = (
            conditions(&object),
            [conditions(&before), conditions(wanted)].concat(),
        );
        merged.retain(|condition| own.iter().all(|own| own["type"] != condition["type"]));
        merged.extend(conditions(wanted));
        merged.sort_by(|a, b| text(a, "/type").cmp(text(b, "/type")));
        remove_dropped(&mut object, &before, wanted);
        json_patch::merge(&mut object, wanted);
        if !merged.is_empty() {
            object["status"]["conditions"] = json!(merged);
        }
        self.store(key, object)
    }

    /// Pods stay until their kubelet has stopped them, and claims until no pod uses them.
    pub(crate) fn delete(&mut self, key: &Key) {
        let Some(mut object) = self.read(key).cloned() else {
            return;
        };
        if ![PODS, CLAIMS].contains(&key.plural.as_str()) {
            self.remove(key);
        } else if !is_terminating(&object) {
            object["metadata"]["deletionTimestamp"] = now();
            self.store(key, object);
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some((_, mut object)) = self.stored.remove(key) {
            self.version += 2;
            object["metadata"]["resourceVersion"] = json!(self.version.to_string());
            self.applied.remove(key);
            self.deleted.push((key.clone(), (self.version, object)));
        }
    }

    /// Sends each watch what has changed, unless the cache of that controller and kind `lags`.
    pub(crate) fn deliver(&mut self, lags: impl Fn(&str, &str) -> bool) {
        self.watches.retain(|watch| !watch.lines.is_closed());
        for watch in &mut self.watches {
            if watch.version == self.version || lags(watch.controller, &watch.selection.plural) {
                continue;
            }
            let deleted = self.deleted.iter().map(|(key, entry)| ("DELETED", key, entry));
            let changed = self.stored.iter().map(|(key, entry)| ("MODIFIED", key, entry));
            let mut events: Vec<_> = deleted
                .chain(changed)
                .filter(|(_, key, (version, object))| {
                    *version > watch.version && watch.selection.matches(key, object)
                })
                .collect();
            events.sort_by_key(|(_, _, (version, _))| *version);
            for (type_, _, (_, object)) in events {
                let _ = watch
                    .lines
                    .unbounded_send(format!("{{\"type\": \"{type_}\", \"object\": {object}}}\n"));
            }
            watch.version = self.version;
        }
    }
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
