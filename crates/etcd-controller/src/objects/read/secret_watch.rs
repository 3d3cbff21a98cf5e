//! Watches the metadata of all Secrets in the controller's scope, and reports the Etcds whose Secrets have changed.
//!
//! # Invariants
//!
//! - Nothing is kept about a Secret that no Etcd references. For the others, only the resource version is kept, because
//!   annotations can contain the Secret's data.
//! - A reconcile [follows](SecretWatch::follow) its Secrets before it reads them. So each change is either in that read, or
//!   is reported.
//! - A change during an interruption of the watch is reported by the listing after it.
//!
//! # Example
//!
//! `shop/main` references the Secret `etcd-ca`. A tool replaces its certificate, the watch wakes the driver, and the next
//! reconcile reads all Secrets of `main` again. A change of any other Secret in `shop` costs one lookup in a map.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api::Namespaced as _;
use futures::{Stream, StreamExt as _, stream};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api, Resource, ResourceExt as _,
    core::PartialObjectMeta,
    runtime::{WatchStreamExt as _, watcher},
};
use parking_lot::Mutex;
use tracing::warn;

/// A page is decoded as a whole, with annotations of up to 256 KiB for each Secret.
const PAGE_SIZE: u32 = 100;

type Metadata = PartialObjectMeta<Secret>;

/// The controllers that read Secrets for an Etcd. Each follows its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    Driver,
    Users,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct SecretWatch(Arc<Mutex<HashMap<String, Namespace>>>);

#[derive(Default)]
struct Namespace {
    secrets: HashMap<String, Followed>,
    /// For each Etcd that has to read its Secrets again, those that are known to have changed.
    changes: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Default)]
struct Followed {
    /// The names of the Etcds.
    readers: BTreeSet<(String, Reader)>,
    seen: Seen,
    /// Whether a listing is under way that hasn't contained the Secret yet.
    is_unlisted: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Seen {
    /// The watch hasn't reported the Secret since an Etcd began to follow it.
    #[default]
    Nothing,
    Missing,
    Version(Option<String>),
}

impl SecretWatch {
    /// Replaces the Secrets that this reader follows for an Etcd.
    pub(crate) fn follow(&self, etcd: &impl Resource, reader: Reader, names: &BTreeSet<String>) {
        let (key, mut all) = ((etcd.name_any(), reader), self.0.lock());
        let namespace = all.entry(etcd.namespace_any()).or_default();
        namespace.secrets.retain(|name, followed| {
            if !names.contains(name) {
                followed.readers.remove(&key);
            }
            !followed.readers.is_empty()
        });
        for name in names {
            let followed = namespace.secrets.entry(name.clone()).or_default();
            followed.readers.insert(key.clone());
        }
        if namespace.secrets.is_empty() {
            all.remove(&etcd.namespace_any());
        }
    }

    pub(crate) fn forget(&self, etcd: &impl Resource) {
        self.take_changes(etcd);
        for reader in [Reader::Driver, Reader::Users] {
            self.follow(etcd, reader, &BTreeSet::new());
        }
    }

    /// The Secrets that have changed since the last call; `None` if none has. The set is empty after a listing that had no
    /// earlier version to compare with.
    pub(crate) fn take_changes(&self, etcd: &impl Resource) -> Option<BTreeSet<String>> {
        let mut all = self.0.lock();
        all.get_mut(&etcd.namespace_any())?
            .changes
            .remove(&etcd.name_any())
    }

    /// Starts the watches. The stream has the namespace and the name of each Etcd with a change.
    pub(crate) fn changes(self, apis: Vec<Api<Metadata>>) -> impl Stream<Item = (String, String)> + Send {
        let watches = apis.into_iter().map(|api| {
            let (scope, this) = (api.namespace().map(str::to_owned), self.clone());
            let events = watcher(api, watcher::Config::default().page_size(PAGE_SIZE)).default_backoff();
            let etcds = events.flat_map(move |event| {
                let event = event.inspect_err(|error| warn!(%error, "the watch of Secrets failed, retrying"));
                stream::iter(event.map_or_default(|event| this.apply(scope.as_deref(), &event)))
            });
            etcds.boxed()
        });
        stream::select_all(watches)
    }

    /// Records an event of the watch of one namespace, or of all. Returns the Etcds that it concerns.
    pub(crate) fn apply(
        &self,
        scope: Option<&str>,
        event: &watcher::Event<Metadata>,
    ) -> Vec<(String, String)> {
        let (mut all, mut etcds) = (self.0.lock(), Vec::new());
        let mut record = |name: &str, namespace: &mut Namespace, secret: &str, seen, is_listed| {
            let concerned = namespace.record(secret, seen, is_listed);
            etcds.extend(concerned.into_iter().map(|etcd| (name.to_owned(), etcd)));
        };
        match event {
            watcher::Event::Apply(secret)
            | watcher::Event::InitApply(secret)
            | watcher::Event::Delete(secret) => {
                let seen = match event {
                    watcher::Event::Delete(_) => Seen::Missing,
                    _ => Seen::Version(secret.resource_version()),
                };
                let (name, is_listed) = (
                    secret.namespace_any(),
                    matches!(event, watcher::Event::InitApply(_)),
                );
                if let Some(namespace) = all.get_mut(&name) {
                    record(&name, namespace, &secret.name_any(), seen, is_listed);
                }
            }
            watcher::Event::Init | watcher::Event::InitDone => {
                let in_scope = all
                    .iter_mut()
                    .filter(|(name, _)| scope.is_none_or(|scope| scope == *name));
                for (name, namespace) in in_scope {
                    if matches!(event, watcher::Event::Init) {
                        namespace.begin_listing();
                    } else {
                        for secret in namespace.unlisted() {
                            record(name, namespace, &secret, Seen::Missing, true);
                        }
                    }
                }
            }
        }
        etcds
    }
}

impl Namespace {
    fn begin_listing(&mut self) {
        for followed in self.secrets.values_mut() {
            followed.is_unlisted = true;
        }
    }

    fn unlisted(&self) -> Vec<String> {
        let unlisted = self.secrets.iter().filter(|(_, followed)| followed.is_unlisted);
        unlisted.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the Etcds that have to read the Secret again.
    fn record(&mut self, secret: &str, seen: Seen, is_listed: bool) -> Vec<String> {
        let Some(followed) = self.secrets.get_mut(secret) else {
            return Vec::new();
        };
        followed.is_unlisted = false;
        if followed.seen == seen {
            return Vec::new();
        }
        let is_certain = std::mem::replace(&mut followed.seen, seen) != Seen::Nothing || !is_listed;
        let etcds: Vec<_> = followed.readers.iter().map(|(etcd, _)| etcd.clone()).collect();
        for etcd in &etcds {
            let changes = self.changes.entry(etcd.clone()).or_default();
            changes.extend(is_certain.then(|| secret.to_owned()));
        }
        etcds
    }
}

#[cfg(test)]
mod tests {
    use kube::runtime::watcher::Event::{Apply, Delete, Init, InitApply, InitDone};
    use serde_json::{from_value, json};

    use super::*;

    fn object(name: &str, version: &str) -> Metadata {
        from_value(json!({"metadata": {"name": name, "namespace": "ns", "resourceVersion": version}}))
            .unwrap()
    }

    #[test]
    fn each_change_of_a_followed_secret_is_reported_once() {
        let (watch, etcd) = (SecretWatch::default(), object("main", "1"));
        watch.follow(&etcd, Reader::Driver, &["a".to_owned()].into());
        watch.follow(&etcd, Reader::Users, &["b".to_owned()].into());
        let listing = |secrets: &[(&str, &str)]| {
            let listed = secrets
                .iter()
                .map(|(name, version)| InitApply(object(name, version)));
            [Init].into_iter().chain(listed).chain([InitDone]).collect()
        };
        for (events, expected) in [
            (vec![Apply(object("other", "1"))], None),
            (listing(&[("a", "1"), ("b", "1")]), Some(vec![])),
            (listing(&[("a", "1"), ("b", "1")]), None),
            (vec![Apply(object("a", "2"))], Some(vec!["a"])),
            // The watch was interrupted.
            (listing(&[("a", "3")]), Some(vec!["a", "b"])),
            (listing(&[("a", "3")]), None),
            (vec![Delete(object("a", "3"))], Some(vec!["a"])),
        ] {
            let woken: Vec<_> = events.iter().flat_map(|event| watch.apply(None, event)).collect();
            assert_eq!(woken.is_empty(), expected.is_none(), "{events:?}");
            assert_eq!(json!(watch.take_changes(&etcd)), json!(expected), "{events:?}");
        }
    }

    #[test]
    fn nothing_is_kept_of_secrets_that_nobody_follows() {
        let (watch, etcd) = (SecretWatch::default(), object("main", "1"));
        watch.follow(&etcd, Reader::Driver, &["a".to_owned()].into());
        watch.follow(&etcd, Reader::Driver, &["b".to_owned()].into());
        assert_eq!(watch.apply(None, &Apply(object("a", "2"))), []);
        for event in [Init, InitDone] {
            assert_eq!(watch.apply(Some("other"), &event), []);
        }
        watch.forget(&etcd);
        assert!(watch.0.lock().is_empty());
    }
}
