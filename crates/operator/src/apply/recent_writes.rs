//! Read-your-writes for caches: which objects were written so recently that a cache may have an earlier version.
//!
//! This relies on the resource versions of one kind being increasing numbers. Kubernetes promises that since 1.35, and
//! its storage has always behaved so.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use api::Namespaced as _;
use kube::{Resource, ResourceExt as _};
use tokio::time::Instant;

/// This long after a write, the cache counts as current whatever version it has. An API server that was restored from a
/// backup begins at lower versions, so the cache might never catch up.
const MAX_LAG: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct RecentWrites(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    /// By kind, namespace and name.
    last: HashMap<String, Write>,
    swept_at: Option<Instant>,
}

#[derive(Debug)]
struct Write {
    resource_version: u64,
    at: Instant,
}

impl RecentWrites {
    /// Remembers the version in `stored`, which is the API server's answer to a write.
    pub(super) fn record<K: Resource<DynamicType = ()>>(&self, stored: &K) {
        let Some(resource_version) = version(stored) else {
            return;
        };
        let (mut writes, at) = (self.lock(), Instant::now());
        if writes.swept_at.is_none_or(|swept| swept.elapsed() > MAX_LAG) {
            writes.last.retain(|_, write| write.at.elapsed() < MAX_LAG);
            writes.last.shrink_to_fit();
            writes.swept_at = Some(at);
        }
        writes.last.insert(key(stored), Write { resource_version, at });
    }

    /// Whether a recent write has made a later version of the object than `cached`.
    pub(super) fn is_newer_than<K: Resource<DynamicType = ()>>(&self, cached: &K) -> bool {
        let writes = self.lock();
        let recent = writes
            .last
            .get(&key(cached))
            .filter(|write| write.at.elapsed() < MAX_LAG);
        recent
            .zip(version(cached))
            .is_some_and(|(write, cached)| cached < write.resource_version)
    }

    fn lock(&self) -> MutexGuard<'_, Writes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key<K: Resource<DynamicType = ()>>(object: &K) -> String {
    format!(
        "{}/{}/{}",
        K::kind(&()),
        object.namespace_any(),
        object.name_any()
    )
}

fn version(object: &impl Resource) -> Option<u64> {
    object.meta().resource_version.as_ref()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    use super::*;

    fn object(name: &str, version: &str) -> ConfigMap {
        serde_json::from_value(
            json!({"metadata": {"namespace": "a", "name": name, "resourceVersion": version}}),
        )
        .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_cache_is_behind_until_it_has_the_write_or_a_minute_has_passed() {
        let writes = RecentWrites::default();
        writes.record(&object("main", "10"));
        let is_behind = |name, version| writes.is_newer_than(&object(name, version));
        assert!(is_behind("main", "9"));
        assert!(!is_behind("main", "10") && !is_behind("main", "11") && !is_behind("other", "9"));
        tokio::time::advance(MAX_LAG).await;
        assert!(!is_behind("main", "9"));
    }
}
