//! Decides whether a cluster is etcd-druid's or Druid's, and names what a takeover or a hand-back uses.
//!
//! # Invariants
//!
//! - A cluster counts as etcd-druid's as long as `TakenOver` is False, so also while its pods are being replaced. Tasks
//!   and Jobs leave it alone then, because etcd-druid's sidecars may still be using its members and its store.
//! - The answer doesn't have to wait for the etcd-controller. Other controllers may see the Etcd first.
//! - Druid's pods never run an image of etcd-druid. A spec that names one gets Druid's default image.
//!
//! # Example
//!
//! Druid is installed, and the opstask-controller sees `main` before the etcd-controller has set `TakenOver`. The
//! conditions of `main` have a `lastUpdateTime`, which only etcd-druid sets, so the cluster counts as etcd-druid's. The
//! user then labels it for Druid. It counts as Druid's once the takeover has replaced all pods, and `TakenOver` is
//! Unknown or True.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

pub use crate::labels::{OPERATOR_LABEL, annotation::ALLOW_UPGRADE};
use crate::{
    labels,
    v1alpha1::{BackupSpec, CompressionPolicy, Etcd, EtcdSpec},
};

/// The container of etcd-backup-restore in etcd-druid's pods.
pub const SIDECAR: &str = "backup-restore";
/// The key of the members' ConfigMap that etcd-druid's pods read.
pub const CONFIG_FILE: &str = "etcd.conf.yaml";
/// The last part of the repository of etcd-druid's image for etcd.
pub const WRAPPER_IMAGE: &str = "etcd-wrapper";
const SIDECAR_IMAGES: [&str; 2] = ["etcdbrctl", "etcd-backup-restore"];

/// etcd-druid counts as stopped if it hasn't set `lastUpdateTime` of any condition for this long. By default, it does
/// so every 15 seconds.
pub const STOPPED_AFTER: Duration = Duration::from_secs(45);

/// Whether Druid runs a cluster that etcd-druid has created. Absent for other clusters.
pub const TAKEN_OVER: &str = "TakenOver";

/// Whether etcd-druid keeps away from a cluster of Druid. Absent until it hasn't.
pub const SOLE_OPERATOR: &str = "SoleOperator";

/// Only present, and false, while the spec names images of etcd-druid.
pub const IMAGES_AS_SPECIFIED: &str = "ImagesAsSpecified";

/// The values of [`OPERATOR_LABEL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operator {
    Druid,
    EtcdDruid,
}

impl Etcd {
    /// The operator that [`OPERATOR_LABEL`] names.
    pub fn wanted_operator(&self) -> Option<Operator> {
        match self.labels().get(OPERATOR_LABEL)?.as_str() {
            "druid" => Some(Operator::Druid),
            "etcd-druid" => Some(Operator::EtcdDruid),
            _ => None,
        }
    }

    /// Whether etcd-druid runs, as far as this Etcd's status shows. Druid sets no `lastUpdateTime` there.
    pub fn is_watched_by_etcd_druid(&self, now: Timestamp) -> bool {
        let conditions = self.status.iter().flat_map(|status| &status.conditions);
        let mut updates = conditions.filter_map(|condition| condition.last_update_time.as_ref());
        updates.any(|time| now.duration_since(time.0).as_secs_f64() < STOPPED_AFTER.as_secs_f64())
    }

    /// The error `StewardOutdated`, if the etcd-controller reports it. Tasks and Jobs leave such a cluster alone.
    pub fn outdated_steward(&self) -> Option<&crate::v1alpha1::LastError> {
        let mut errors = self.status.iter().flat_map(|status| &status.last_errors);
        errors.find(|error| error.is_outdated_steward())
    }

    /// Whether the members run in pods of etcd-druid, would do so if they were started, or are managed externally.
    /// Tasks and Jobs leave such a cluster and its backups alone.
    pub fn is_of_etcd_druid(&self) -> bool {
        if self.spec.external_members_field().is_some() {
            return true;
        }
        if let Some(condition) = self.condition(TAKEN_OVER) {
            return condition.is_false();
        }
        // Until the etcd-controller has set the condition, the status shows who wrote it: only etcd-druid sets
        // `lastUpdateTime`, and Druid's selector has the label for the component.
        self.status.as_ref().is_some_and(|status| {
            status
                .conditions
                .iter()
                .any(|condition| condition.last_update_time.is_some())
                && !status
                    .selector
                    .as_ref()
                    .is_some_and(|selector| selector.contains(labels::COMPONENT))
        })
    }
}

impl EtcdSpec {
    /// `spec.etcd.image`, or `None` for the default image. etcd-druid's image also gives `None`, because it has no
    /// `etcd` binary.
    pub fn etcd_image(&self) -> Option<&str> {
        self.etcd
            .image
            .as_deref()
            .filter(|image| name_and_tag(image).0 != WRAPPER_IMAGE)
    }

    /// `spec.backup.image`, or `None` for the default image. The image of etcd-druid's sidecar also gives `None`.
    pub fn steward_image(&self) -> Option<&str> {
        self.backup
            .image
            .as_deref()
            .filter(|image| !image.is_empty() && !SIDECAR_IMAGES.contains(&name_and_tag(image).0))
    }
}

impl BackupSpec {
    /// Replaces the default compression, which etcd-backup-restore can't read, by gzip. A named policy stays.
    #[must_use]
    pub fn readable_by_etcd_druid(mut self) -> Self {
        let compression = self.compression.get_or_insert_default();
        compression.policy.get_or_insert(CompressionPolicy::Gzip);
        self
    }
}

/// The last part of an image's repository, and its tag. Some mirrors join the parts of a path with `_`.
pub fn name_and_tag(image: &str) -> (&str, Option<&str>) {
    let image = image.split('@').next().unwrap_or(image);
    let last = image.rsplit('/').next().unwrap_or(image);
    let (name, tag) = last
        .split_once(':')
        .map_or((last, None), |(name, tag)| (name, Some(tag)));
    (name.rsplit('_').next().unwrap_or(name), tag)
}

/// Whether a pod or a template has etcd-druid's sidecar.
pub fn has_sidecar(pod: &PodSpec) -> bool {
    pod.containers.iter().any(|container| container.name == SIDECAR)
}

pub fn is_pod_of_etcd_druid(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(has_sidecar)
}

/// The name of the ConfigMap that records a takeover, and of the pod that takes the snapshot before it.
pub fn object_name(etcd: &str) -> String {
    format!("{etcd}-takeover")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn images_of_etcd_druid_stand_for_the_defaults() {
        for (etcd, backup, are_used) in [
            (
                "example.com:5000/gardener/etcd-wrapper:v0.6.2",
                "gardener/etcdbrctl:v0.41.2",
                false,
            ),
            (
                "mirror/gardener_etcd-wrapper@sha256:00",
                "etcd-backup-restore",
                false,
            ),
            ("etcd-wrapper/etcd:3.5", "etcdbrctl/etcd-steward:1", true),
        ] {
            let spec = json!({"replicas": 1, "etcd": {"image": etcd}, "backup": {"image": backup}});
            let spec: EtcdSpec = serde_json::from_value(spec).unwrap();
            assert_eq!(spec.etcd_image(), are_used.then_some(etcd));
            assert_eq!(spec.steward_image(), are_used.then_some(backup));
        }
    }

    #[test]
    fn a_cluster_is_known_as_etcd_druids_before_the_first_reconcile() {
        let theirs = json!({"type": "Ready", "status": "True", "lastUpdateTime": "2026-01-01T00:00:00Z"});
        for (conditions, expected) in [
            (json!([]), false),
            (json!([theirs]), true),
            (json!([theirs, {"type": TAKEN_OVER, "status": "True"}]), false),
            (json!([{"type": TAKEN_OVER, "status": "False"}]), true),
        ] {
            let mut etcd = Etcd::new("main", EtcdSpec::default());
            etcd.status = serde_json::from_value(json!({"conditions": conditions})).unwrap();
            assert_eq!(etcd.is_of_etcd_druid(), expected, "{conditions}");
        }
    }
}
