//! Writes the events of one watch to a storage. If each namespace has a watch of its own, they share the storage, and the
//! listing of one must not replace the objects of the others.

use std::{collections::HashSet, mem, sync::Arc};

use kube::runtime::{reflector::ObjectRef, watcher::Event};

use super::storage::{Cacheable, Storage, Writer};
use crate::{reconcile::Guarded, scope::first_listing};

/// The objects that trigger reconciles after an event.
pub(super) struct News<K: Cacheable> {
    /// Only their names: a listing may have all objects of the cache.
    pub(super) listed: Vec<ObjectRef<Guarded<K>>>,
    pub(super) objects: Vec<Arc<Guarded<K>>>,
}

/// The state of a watch's listing. Reconciles read the cache, so its news are passed on when it is complete.
pub(super) struct Listing<K: Cacheable> {
    /// `None` for all namespaces.
    namespace: Option<String>,
    news: Vec<ObjectRef<Guarded<K>>>,
    /// Cached objects that the listing hasn't had so far.
    missing: HashSet<ObjectRef<Guarded<K>>>,
    /// The watch was interrupted: an object that appears now may have changed since it was created.
    is_repeated: bool,
}

impl<K: Cacheable> Listing<K> {
    pub(super) fn new(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            news: Vec::new(),
            missing: HashSet::new(),
            is_repeated: false,
        }
    }

    /// What readiness waits for.
    pub(super) fn condition(&self) -> String {
        first_listing(&K::kind(&()), self.namespace.as_deref())
    }

    /// Writes an event. `is_news` gets the cached object and the new one.
    pub(super) fn apply(
        &mut self,
        event: Event<Guarded<K>>,
        cache: &impl Storage<K>,
        write: &mut Writer<K>,
        is_news: impl Fn(Option<&Guarded<K>>, &Guarded<K>) -> bool,
    ) -> News<K> {
        let (mut listed, mut objects, mut old) = (Vec::new(), Vec::new(), None);
        match &event {
            Event::Apply(object) | Event::InitApply(object) => {
                old = cache.lookup(&ObjectRef::from_obj(object));
            }
            // Objects that were deleted while nobody watched have to be read before the listing replaces them.
            Event::InitDone => {
                objects.extend(
                    mem::take(&mut self.missing)
                        .iter()
                        .filter_map(|object| cache.lookup(object)),
                );
            }
            Event::Init | Event::Delete(_) => {}
        }
        match (&self.namespace, &event) {
            (Some(_), Event::Init) => {}
            (Some(_), Event::InitApply(object)) => write(&Event::Apply(object.clone())),
            (Some(_), Event::InitDone) => {
                for deleted in &objects {
                    write(&Event::Delete(Guarded::<K>::clone(deleted)));
                }
            }
            _ => write(&event),
        }
        match event {
            // The news of a listing that broke off stay: the cache may have their objects already.
            Event::Init => {
                let cached = cache.references().into_iter();
                let own =
                    cached.filter(|object| self.namespace.is_none() || object.namespace == self.namespace);
                self.missing = own.collect();
                self.news.retain(|object| self.missing.contains(object));
            }
            Event::InitApply(object) => {
                let reference = ObjectRef::from_obj(&object);
                self.missing.remove(&reference);
                if is_news(old.as_deref(), &object) || (old.is_none() && self.is_repeated) {
                    self.news.push(reference);
                }
            }
            Event::InitDone => {
                self.is_repeated = true;
                listed = mem::take(&mut self.news);
            }
            Event::Apply(object) if !is_news(old.as_deref(), &object) => {}
            Event::Apply(object) | Event::Delete(object) => objects.push(Arc::new(object)),
        }
        News { listed, objects }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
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
            let [.., news] = events.map(|event| listing.apply(event, &cache, &mut write, |_, _| true));
            (news.listed.len(), news.objects.len())
        };
        assert_eq!(
            [list("a", "old"), list("b", "kept"), list("a", "new")],
            [(1, 0), (1, 0), (1, 1)]
        );
        assert!(cache.get("a", "old").is_none());
        assert!(cache.get("a", "new").is_some() && cache.get("b", "kept").is_some());
    }
}
