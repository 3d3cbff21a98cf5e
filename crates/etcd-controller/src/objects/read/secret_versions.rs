//! The resource versions of each Etcd's Secrets, by which a check tells whether one has changed.

use std::collections::{BTreeMap, BTreeSet};

use api::v1alpha1::Etcd;
use kube::ResourceExt as _;

use crate::model::per_etcd::PerEtcd;

/// By the Etcd's UID and the Secret's name. The version is `None` if the Secret doesn't exist.
#[derive(Clone, Default)]
pub(crate) struct SecretVersions(PerEtcd<BTreeMap<String, Option<String>>>);

impl SecretVersions {
    /// Notes the version that a reconcile has read, for the first check of the Secret. A later version doesn't replace it,
    /// because the other controllers that read the Secret have to learn of the change too.
    pub(crate) fn note(&self, etcd: &Etcd, name: &str, version: Option<String>) {
        let mut all = self.0.lock();
        let versions = all.entry(etcd.uid().unwrap_or_default()).or_default();
        versions.entry(name.to_owned()).or_insert(version);
    }

    /// Records the version that a check has found, and returns whether it shows a change. A Secret that no reconcile has
    /// noted only counts as changed if it is missing.
    pub(crate) fn update(&self, uid: &str, name: String, version: Option<&str>) -> bool {
        let mut all = self.0.lock();
        let versions = all.entry(uid.to_owned()).or_default();
        let before = versions.insert(name, version.map(str::to_owned));
        before.map_or_else(|| version.is_none(), |before| before.as_deref() != version)
    }

    /// Forgets the Secrets that the Etcd doesn't use any more.
    pub(crate) fn keep_only(&self, uid: &str, names: &BTreeSet<String>) {
        if let Some(versions) = self.0.lock().get_mut(uid) {
            versions.retain(|name, _| names.contains(name));
        }
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.0.forget(uid);
    }
}
