//! Compares the wishes of one object with the policy. Members and Jobs have the same rules.

use std::{collections::BTreeMap, fmt::Display, path::Path};

use api::v1alpha1::EtcdSpec;
use k8s_openapi::api::core::v1::{Toleration, Volume};

use super::{Patterns, Policy, Profile, Refusal, Violations};

/// Kubernetes leaves keys without a prefix to users, but these choose an identity in Azure and a revision of a StatefulSet.
const ORDERS_WITHOUT_PREFIX: [&str; 2] = ["aadpodidbinding", api::labels::POD_REVISION];
/// Only changes the pod template, so that the pods are replaced.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// Kubernetes adds tolerations of these taints, with the effect `NoExecute`, to every pod.
const TOLERATED_BY_ALL: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

/// Collects the violations of one object. Each `field` tells the user where a wish comes from.
#[derive(Debug)]
pub struct Review<'a> {
    pub policy: &'a Policy,
    pub namespace: &'a str,
    violations: Vec<String>,
}

impl<'a> Review<'a> {
    pub fn new(policy: &'a Policy, namespace: &'a str) -> Self {
        Self {
            policy,
            namespace,
            violations: Vec::new(),
        }
    }

    /// Ends the review. Violations are an error in the restricted profile, and are returned in the profile `warn`.
    pub fn verdict(self) -> Result<Option<Violations>, Refusal> {
        if self.violations.is_empty() || self.policy.profile == Profile::Default {
            Ok(None)
        } else if self.policy.is_restricted() {
            Err(Refusal(Violations(self.violations)))
        } else {
            Ok(Some(Violations(self.violations)))
        }
    }

    /// Records a violation.
    pub fn refuse(&mut self, field: &str, cause: impl Display) {
        let violation = format!("{field}: {cause}");
        if !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }

    /// Requires `name` to be in `list`, which is the policy's `setting`.
    pub fn listed(&mut self, field: &str, name: &str, list: &Patterns, setting: &str) {
        if !list.allow(self.namespace, name) {
            self.unlisted(field, name, setting);
        }
    }

    fn unlisted(&mut self, field: &str, name: &str, setting: &str) {
        self.refuse(field, format!("\"{name:.256}\" isn't in policy.{setting}"));
    }

    pub fn root(&mut self, field: &str, as_root: bool) {
        if as_root && !self.policy.run_as_root {
            self.refuse(
                field,
                "running as root is only allowed if the chart value policy.runAsRoot is true",
            );
        }
    }

    /// For an image that isn't the installation's own.
    pub fn image(&mut self, field: &str, image: &str) {
        // A prefix ends at a separator: `registry.example` doesn't allow `registry.example.org`.
        let is_listed = self.policy.images.iter().any(|prefix| {
            let rest = image.strip_prefix(prefix.as_str());
            // Container runtimes ignore a tag that a digest follows, so a listed tag allows no digest.
            let has_tag = prefix.rsplit('/').next().is_some_and(|name| name.contains(':'));
            rest.is_some_and(|rest| {
                rest.is_empty()
                    || rest.starts_with('/')
                    // In `etcd:5000/image`, the colon doesn't begin a tag: `etcd` is a host.
                    || (rest.starts_with(':') && !rest.contains('/'))
                    || (rest.starts_with('@') && !has_tag)
                    || prefix.ends_with(['/', ':', '@'])
            })
        });
        if !is_listed {
            self.unlisted(field, image, "images");
        }
    }

    pub fn priority_class(&mut self, field: &str, class: Option<&str>) {
        if let Some(class) = class.filter(|class| !class.is_empty()) {
            self.listed(field, class, &self.policy.priority_classes, "priorityClasses");
        }
    }

    /// For the class as a claim gets it. An empty one isn't the default: it binds any volume that has no class.
    pub fn storage_class(&mut self, field: &str, class: Option<&str>) {
        if let Some(class) = class {
            let class = if class.is_empty() {
                EtcdSpec::NO_STORAGE_CLASS
            } else {
                class
            };
            self.listed(field, class, &self.policy.storage_classes, "storageClasses");
        }
    }

    pub fn tolerations(&mut self, field: &str, tolerations: &[Toleration]) {
        for toleration in tolerations {
            // A toleration without a key is one of all taints.
            let key = toleration
                .key
                .as_deref()
                .filter(|key| !key.is_empty())
                .unwrap_or("*");
            if !(TOLERATED_BY_ALL.contains(&key) && toleration.effect.as_deref() == Some("NoExecute")) {
                self.listed(field, key, &self.policy.tolerations, "tolerations");
            }
        }
    }

    pub fn labels(&mut self, field: &str, labels: &BTreeMap<String, String>) {
        self.entries(field, labels, &self.policy.labels, "labels");
    }

    pub fn annotations(&mut self, field: &str, annotations: &BTreeMap<String, String>) {
        self.entries(field, annotations, &self.policy.annotations, "annotations");
    }

    /// Nobody knows all controllers of a cluster, so any key with a prefix may be an order to one.
    fn entries(&mut self, field: &str, entries: &BTreeMap<String, String>, list: &Patterns, setting: &str) {
        for (key, value) in entries {
            let only_describes = match key.split_once('/') {
                Some((prefix, _)) => prefix == "app.kubernetes.io" || key == RESTARTED_AT,
                None => !ORDERS_WITHOUT_PREFIX.contains(&key.as_str()),
            };
            if !only_describes && !list.allow_entry(self.namespace, key, value) {
                self.unlisted(field, key, setting);
            }
        }
    }

    /// Requires each folder of the node to be `<root>/<namespace>/<container>`. The way to a deeper one would lead through
    /// a folder that another pod can mount, and put a symbolic link into.
    pub fn host_paths(&mut self, volumes: &[Volume]) {
        for folder in volumes.iter().filter_map(|volume| volume.host_path.as_ref()) {
            let (path, namespace) = (Path::new(&folder.path), self.namespace);
            let mut own = self
                .policy
                .local_roots
                .iter()
                .map(|root| Path::new(root).join(namespace));
            if path.file_name().is_none() || !own.any(|own| path.parent() == Some(own.as_path())) {
                let cause = format!(
                    "the folder {:.256} doesn't belong to this namespace: hostPath in the store's Secret must be \
                     <root>/{namespace}, where <root> is listed in policy.localRoots",
                    folder.path
                );
                self.refuse("provider Local", cause);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn allows(check: impl FnOnce(&mut Review<'_>)) -> bool {
        let images = [
            "registry.example",
            "team/",
            "host:5000/etcd",
            "own/steward:2",
            "own/steward:3@sha256:33",
        ];
        let policy = json!({"profile": "restricted", "localRoots": ["/backups/"], "images": images});
        let policy = from_value(policy).unwrap();
        let mut review = Review::new(&policy, "lab");
        check(&mut review);
        review.verdict().is_ok()
    }

    #[test]
    fn a_local_store_is_directly_below_the_folder_of_its_namespace() {
        for (path, expected) in [
            ("/backups/lab/main", true),
            ("/backups//lab/main", true),
            ("/backups/lab", false),
            ("/backups/lab2/main", false),
            ("/backups/lab/..", false),
            ("/backups/lab/../other/main", false),
            ("/backups/lab/main/link", false),
            ("backups/lab/main", false),
        ] {
            let volume = from_value(json!({"name": "store", "hostPath": {"path": path}})).unwrap();
            assert_eq!(allows(|review| review.host_paths(&[volume])), expected, "{path}");
        }
    }

    #[test]
    fn the_prefix_of_an_image_ends_at_a_separator() {
        for (image, expected) in [
            ("registry.example/etcd", true),
            ("registry.example.org/etcd", false),
            ("registry.example:5000/etcd", false),
            ("team/etcd", true),
            ("host:5000/etcd@sha256:11", true),
            ("host:5000/etcd:1@sha256:11", true),
            ("own/steward:2", true),
            ("own/steward:2@sha256:11", false),
            ("own/steward:3@sha256:33", true),
        ] {
            assert_eq!(allows(|review| review.image("image", image)), expected, "{image}");
        }
    }
}
