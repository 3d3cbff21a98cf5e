//! Accounts for each setting of the old pods: it is carried over to the Etcd, needless there, or dropped. Pure.
//!
//! The modules go through what the StatefulSet has, and not through what they know. So a setting that they don't know is
//! named as dropped.

mod container;
mod metadata;
mod options;
mod placement;
mod pod;
mod volumes;

use k8s_openapi::api::core::v1::Service;
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    facts::{Cluster, Fate, Setting},
    fields::{self, Path},
    source::Source,
};

const NO_FIELD: &str = "An Etcd has no equivalent field";

/// What the settings are read from.
#[derive(Clone, Copy)]
pub(super) struct Old<'a> {
    pub(super) source: &'a Source,
    pub(super) cluster: Option<&'a Cluster>,
    pub(super) services: &'a [Service],
}

pub(super) struct Account {
    /// The spec with all that is carried over.
    pub(super) spec: Value,
    settings: Vec<Setting>,
    /// For each carried setting: its index, its field in the spec, and what that has to include.
    carried: Vec<(usize, Path, Value)>,
}

impl Account {
    /// `name` is that of the Etcd, and `written` the spec in the user's file.
    pub(super) fn of(old: Old<'_>, name: &str, written: &Value) -> Self {
        let mut account = Self {
            spec: json!({}),
            settings: Vec::new(),
            carried: Vec::new(),
        };
        metadata::account_for(&mut account, old);
        pod::account_for(&mut account, old.source);
        placement::account_for(&mut account, old.source, name);
        container::account_for(&mut account, old.source);
        options::account_for(&mut account, old, written);
        volumes::account_for(&mut account, old.source);
        account
    }

    /// The settings, of which the user's file may have replaced some in the final `spec`.
    pub(super) fn settle(mut self, spec: &Value) -> Vec<Setting> {
        for (index, path, value) in &self.carried {
            if !fields::includes(fields::at(spec, path), value) {
                self.settings[*index].fate = Fate::Replaced;
            }
        }
        self.settings
    }

    fn carry(&mut self, name: &str, field: &[&str], value: impl Serialize) {
        let value = json!(value);
        *self.field(field) = value.clone();
        self.record(name, field, value);
    }

    /// Carries a setting over as an item of a list.
    fn append(&mut self, name: &str, field: &[&str], item: impl Serialize) {
        match self.field(field) {
            Value::Array(items) => items.push(json!(item)),
            list => *list = json!([item]),
        }
        self.record(name, field, json!([item]));
    }

    fn needless(&mut self, name: &str, why: &str) {
        self.add(name, Fate::Needless, why);
    }

    /// `effect` is a sentence without its full stop.
    fn dropped(&mut self, name: &str, effect: &str) {
        self.add(name, Fate::Dropped, effect);
    }

    fn field(&mut self, field: &[&str]) -> &mut Value {
        field.iter().fold(&mut self.spec, |value, key| &mut value[*key])
    }

    fn record(&mut self, name: &str, field: &[&str], value: Value) {
        let path = field.iter().map(|key| (*key).to_owned()).collect();
        self.carried.push((self.settings.len(), path, value));
        self.add(name, Fate::Carried, &format!("spec.{}", field.join(".")));
    }

    fn add(&mut self, name: &str, fate: Fate, detail: &str) {
        self.settings.push(Setting {
            name: name.to_owned(),
            fate,
            detail: detail.to_owned(),
        });
    }
}
