//! Writes the events of one watch to a storage.
//!
//! Only the first listing of all namespaces replaces the storage as a whole. Other listings update it in place:
//! - If each namespace has a watch of its own, they share the storage, and one must not replace the objects of the others.
//! - All watches list again when the API server restarts, and a second copy of each object would double the memory.

use std::{collections::HashSet, mem, sync::Arc};

use kube::runtime::{reflector::ObjectRef, watcher::Event};

use super::storage::{Cacheable, Storage, Writer};
use crate::{reconcile::Guarded, scope::first_listing};

/// The objects that trigger reconciles after an event.
pub(super) struct Triggers<K: Cacheable> {
    /// The new or changed objects of a listing that has just ended. They are references, because a listing may have all
    /// objects of the cache.
    pub(super) listed: Vec<ObjectRef<Guarded<K>>>,
    /// Objects that were changed by a single event, or deleted.
    pub(super) objects: Vec<Arc<Guarded<K>>>,
}

/// The state of a watch's listing. Its triggers are deferred until it is complete, because reconciles read the cache.
pub(super) struct Listing<K: Cacheable> {
    /// `None` for all namespaces.
    namespace: Option<String>,
    /// The listed objects that will trigger reconciles when the listing ends.
    pending: Vec<ObjectRef<Guarded<K>>>,
    /// Cached objects that the listing hasn't returned so far. Any that remain at its end were deleted.
    missing: HashSet<ObjectRef<Guarded<K>>>,
    /// A listing has ended before, so this one follows an interruption of the watch. An object that isn't cached may
    /// then have changed since it was created, and triggers a reconcile whatever the filter says.
    is_repeated: bool,
}

impl<K: Cacheable> Listing<K> {
    pub(super) fn new(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            pending: Vec::new(),
            missing: HashSet::new(),
            is_repeated: false,
        }
    }

    /// What readiness waits for.
    pub(super) fn condition(&self) -> String {
        first_listing(&K::kind(&()), self.namespace.as_deref())
    }

    /// Writes an event to the storage, and returns what it triggers. `should_trigger` gets the cached version of an
    /// object and the new one.
    pub(super) fn apply(
        &mut self,
        event: Event<Guarded<K>>,
        cache: &impl Storage<K>,
        write: &mut Writer<K>,
        should_trigger: impl Fn(Option<&Guarded<K>>, &Guarded<K>) -> bool,
    ) -> Triggers<K> {
        let (mut listed, mut objects, mut old) = (Vec::new(), Vec::new(), None);
        match &event {
            Event::Apply(object) | Event::InitApply(object) => {
                old = cache.lookup(&ObjectRef::from_obj(object));
            }
            // Objects that were deleted during the interruption have to be read before the listing removes them.
            Event::InitDone => {
                objects.extend(
                    mem::take(&mut self.missing)
                        .iter()
                        .filter_map(|object| cache.lookup(object)),
                );
            }
            Event::Init | Event::Delete(_) => {}
        }
        let is_in_place = self.namespace.is_some() || self.is_repeated;
        match &event {
            Event::Init if is_in_place => {}
            Event::InitApply(object) if is_in_place => write(&Event::Apply(object.clone())),
            Event::InitDone if is_in_place => {
                for deleted in &objects {
                    write(&Event::Delete(Guarded::<K>::clone(deleted)));
                }
            }
            _ => write(&event),
        }
        match event {
            // The pending triggers of a listing that broke off are kept. The cache may have their objects already, so
            // the next listing would find no change.
            Event::Init => {
                let cached = cache.references().into_iter();
                let own =
                    cached.filter(|object| self.namespace.is_none() || object.namespace == self.namespace);
                self.missing = own.collect();
                self.pending.retain(|object| self.missing.contains(object));
            }
            Event::InitApply(object) => {
                let reference = ObjectRef::from_obj(&object);
                self.missing.remove(&reference);
                if should_trigger(old.as_deref(), &object) || (old.is_none() && self.is_repeated) {
                    self.pending.push(reference);
                }
            }
            Event::InitDone => {
                self.is_repeated = true;
                listed = mem::take(&mut self.pending);
            }
            Event::Apply(object) if !should_trigger(old.as_deref(), &object) => {}
            Event::Apply(object) | Event::Delete(object) => objects.push(Arc::new(object)),
        }
        Triggers { listed, objects }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::{ResourceExt as _, runtime::reflector::Store};
    use serde_json::json;

    use super::{super::Cache, *};

    #[test]
    fn the_listing_of_a_namespace_replaces_only_its_objects() {
        let (cache, mut write) = Cache::<ConfigMap>::with_writer();
        let mut list = |namespace: &str, name: &str| {
            let object = json!({"metadata": {"namespace": namespace, "name": name}});
            let mut listing = Listing::new(Some(namespace));
            let events = [
                Event::Init,
                Event::InitApply(serde_json::from_value(object).unwrap()),
                Event::InitDone,
            ];
            let [.., triggers] = events.map(|event| listing.apply(event, &cache, &mut write, |_, _| true));
            (triggers.listed.len(), triggers.objects.len())
        };
        assert_eq!(
            [list("a", "old"), list("b", "kept"), list("a", "new")],
            [(1, 0), (1, 0), (1, 1)]
        );
        assert!(cache.get("a", "old").is_none());
        assert!(cache.get("a", "new").is_some() && cache.get("b", "kept").is_some());
    }

    #[test]
    fn a_repeated_listing_makes_no_second_copy() {
        let (store, mut write) = Store::<Guarded<ConfigMap>>::with_writer();
        let listed = |name: &str, version: &str| {
            let metadata = json!({"namespace": "ns", "name": name, "resourceVersion": version});
            Event::InitApply(serde_json::from_value(json!({"metadata": metadata})).unwrap())
        };
        let mut listing = Listing::new(None);
        // The versions of the cached objects afterwards.
        let mut apply = |event| {
            listing.apply(event, &store, &mut write, |_, _| true);
            let versions = store
                .state()
                .into_iter()
                .filter_map(|object| object.resource_version());
            Vec::from_iter(versions.collect::<BTreeSet<_>>()).join(" ")
        };
        for (event, versions) in [
            (Event::Init, ""),
            (listed("changed", "1"), ""),
            (listed("deleted", "2"), ""),
            (Event::InitDone, "1 2"),
            (Event::Init, "1 2"),
            (listed("changed", "3"), "2 3"),
            // The listing breaks off, and begins again.
            (listed("brief", "4"), "2 3 4"),
            (Event::Init, "2 3 4"),
            (listed("changed", "3"), "2 3 4"),
            (Event::InitDone, "3"),
        ] {
            assert_eq!(apply(event), versions);
        }
    }
}
