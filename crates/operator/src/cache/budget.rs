//! Bounds the memory that a namespace takes in a cache with large objects. Anybody can give Druid's labels to a ConfigMap.

use std::collections::BTreeMap;

use api::labels::{CLASS, COMPONENT, MANAGED_BY, OWNED_BY, PART_OF};
use kube::{
    Resource, ResourceExt as _,
    api::ObjectMeta,
    core::{DeserializeGuard, error_boundary::InvalidObject},
};

use crate::reconcile::Guarded;

/// Objects up to this size are always cached, so that large ones can't displace those of ordinary Etcds.
const SMALL_BYTES: usize = 64 << 10;
/// The total size that is allowed for the larger objects of one kind in one namespace.
const BUDGET_BYTES: usize = 8 << 20;

/// The sizes of the large objects in a cache, by `namespace/name`.
#[derive(Debug, Default)]
pub(super) struct Budget(BTreeMap<String, usize>);

impl Budget {
    /// Whether an object of this size may be cached. If so, it counts until it is released.
    pub(super) fn reserve(&mut self, key: &str, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES {
            return true;
        }
        let prefix = key.split_inclusive('/').next().unwrap_or_default();
        let of_namespace = self
            .0
            .range(prefix.to_owned()..)
            .take_while(|(key, _)| key.starts_with(prefix));
        let fits = of_namespace.map(|(_, bytes)| bytes).sum::<usize>() + bytes <= BUDGET_BYTES;
        if fits {
            self.0.insert(key.to_owned(), bytes);
        }
        fits
    }

    pub(super) fn release(&mut self, key: &str) {
        self.0.remove(key);
    }
}

/// What is cached in place of an object that exceeds the budget. It looks like an object that can't be decoded, so that
/// no controller takes it for absent.
pub(super) fn placeholder<K: Resource>(object: &Guarded<K>) -> Guarded<K> {
    let labels = [CLASS, COMPONENT, MANAGED_BY, OWNED_BY, PART_OF]
        .into_iter()
        .filter_map(|label| Some((label.to_owned(), object.labels().get(label)?.clone())));
    let controller = object
        .owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true));
    DeserializeGuard(Err(InvalidObject {
        error: format!(
            "the object is too large for Druid's cache, where a namespace's objects of this kind that are larger \
             than {} KiB may total at most {} MiB: make the object smaller",
            SMALL_BYTES >> 10,
            BUDGET_BYTES >> 20
        ),
        metadata: ObjectMeta {
            name: Some(object.name_any()),
            namespace: object.namespace(),
            uid: object.uid(),
            resource_version: object.resource_version(),
            deletion_timestamp: object.meta().deletion_timestamp.clone(),
            labels: Some(labels.collect()),
            owner_references: controller.map(|owner| vec![owner.clone()]),
            ..ObjectMeta::default()
        },
    }))
}
