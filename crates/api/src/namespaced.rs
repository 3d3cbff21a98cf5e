//! The namespace of an object that the API server has stored.

use kube::Resource;

/// The counterpart of [`kube::ResourceExt::name_any`].
pub trait Namespaced: Resource {
    /// The object's namespace. It is empty only if the object is cluster-scoped, or was never stored.
    fn namespace_any(&self) -> String {
        self.meta().namespace.clone().unwrap_or_default()
    }
}

impl<K: Resource> Namespaced for K {}
