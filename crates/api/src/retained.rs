//! Decides which labels and annotations of an Etcd are put back after a tool has replaced all of them, as Gardener
//! does. Pure.
//!
//! # Invariants
//!
//! - An annotation that waives a safeguard never comes back. A user who replaces the Etcd to end the waiver can't be
//!   told from such a tool.
//! - An annotation that a user has removed doesn't come back. The annotation `retained` is the marker that tells the
//!   two cases apart: it is only missing if all annotations were replaced.
//!
//! # Example
//!
//! `main` has the annotations `suspend-etcd-spec-reconcile` and `skip-snapshot`. Gardener replaces all annotations, and
//! so removes the marker too. The suspension comes back from `status.retained`. `skip-snapshot` doesn't, so the next
//! hibernation waits for its snapshot.

use std::collections::BTreeMap;

use kube::ResourceExt as _;

use crate::{
    labels::{
        CLASS, OPERATOR_LABEL,
        annotation::{DISABLE_RUNTIME_COMPONENTS, REMOVE_OLD_MEMBERS, RETAINED, SUSPEND_SPEC_RECONCILE},
    },
    takeover::{Operator, TAKEN_OVER},
    v1alpha1::{Condition, Etcd, Retained},
};

/// Whether an annotation only keeps Druid from doing something. A new annotation isn't retained unless it is named here.
fn is_restraint(key: &str, value: &str) -> bool {
    match key {
        SUSPEND_SPEC_RECONCILE | DISABLE_RUNTIME_COMPONENTS => true,
        REMOVE_OLD_MEMBERS => value != "true",
        _ => false,
    }
}

impl Retained {
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }

    /// The keys of the labels and of the annotations.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.labels
            .keys()
            .chain(self.annotations.keys())
            .map(String::as_str)
    }
}

impl Etcd {
    /// The value of a label, or the last one if it was removed.
    pub fn retained_label(&self, key: &str) -> Option<&str> {
        let last = || self.retained()?.labels.get(key);
        self.labels().get(key).or_else(last).map(String::as_str)
    }

    /// The labels and annotations that have to be put back. Annotations only count as lost if the marker is missing
    /// too, because removing a single one is how users withdraw it.
    pub fn lost_metadata(&self) -> Retained {
        let mut lost = self.retained().cloned().unwrap_or_default();
        lost.labels
            .retain(|key, value| !value.is_empty() && !self.labels().contains_key(key));
        let present = self.annotations();
        // A status of release 0.3.0 may have waivers too, so the annotations are filtered again.
        lost.annotations.retain(|key, value| {
            is_restraint(key, value) && !present.contains_key(RETAINED) && !present.contains_key(key)
        });
        lost
    }

    /// What `status.retained` is to have, once nothing is lost.
    pub fn metadata_to_retain(&self) -> Retained {
        let label = |key: &str| Some((key.to_owned(), self.retained_label(key)?.to_owned()));
        let mut labels: BTreeMap<_, _> = [CLASS, OPERATOR_LABEL].into_iter().filter_map(label).collect();
        if self.is_only_reserved() {
            labels.insert(OPERATOR_LABEL.to_owned(), String::new());
        }
        let mut annotations = self.annotations().clone();
        annotations.retain(|key, value| is_restraint(key, value));
        Retained { labels, annotations }
    }

    /// What `status.retained` is to have for an Etcd whose metadata isn't put back: only that it has or had
    /// [`OPERATOR_LABEL`]. A takeover of all clusters skips such an Etcd.
    pub fn metadata_to_note(&self) -> Retained {
        let had_label = self.retained_label(OPERATOR_LABEL).is_some();
        Retained {
            labels: BTreeMap::from_iter(had_label.then(|| (OPERATOR_LABEL.to_owned(), String::new()))),
            annotations: BTreeMap::new(),
        }
    }

    fn retained(&self) -> Option<&Retained> {
        self.status.as_ref()?.retained.as_ref()
    }

    /// Whether the label reserves a cluster for etcd-druid that Druid has never run. Such a label needn't come back,
    /// because its absence starts no takeover either. It is enough to record that the Etcd had one, so that a takeover
    /// of all clusters skips it.
    fn is_only_reserved(&self) -> bool {
        let last = self.retained().and_then(|last| last.labels.get(OPERATOR_LABEL));
        self.wanted_operator() == Some(Operator::EtcdDruid)
            && last.is_none_or(String::is_empty)
            && self.condition(TAKEN_OVER).is_none_or(Condition::is_false)
    }
}

#[cfg(test)]
mod tests {
    use kube::core::DeserializeGuard;
    use serde_json::json;

    use super::*;
    use crate::labels::class_of;

    #[test]
    fn the_class_is_the_last_one_until_the_label_names_another() {
        for (labels, class) in [
            (json!({}), "canary"),
            (json!({CLASS: "other"}), "other"),
            (json!({CLASS: ""}), ""),
        ] {
            let manifest = json!({
                "metadata": {"labels": labels}, "spec": {"replicas": 1},
                "status": {"retained": {"labels": {CLASS: "canary"}}},
            });
            let watched: DeserializeGuard<Etcd> = serde_json::from_value(manifest).unwrap();
            assert_eq!(class_of(&watched), class);
            assert_eq!(class_of(&watched.0.unwrap()), class);
        }
    }
}
