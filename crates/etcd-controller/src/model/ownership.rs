//! Decides whether an existing object that has the name of an Etcd's child belongs to that Etcd. Pure.
//!
//! Without this check, server-side apply would make the Etcd the controller of anybody's object, and Kubernetes would
//! delete that object together with the Etcd.

use api::{labels, v1alpha1::Etcd};
use k8s_openapi::{
    api::core::v1::PersistentVolumeClaim,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{Resource, ResourceExt as _};
use operator::{apply::APPLIED_HASH, children::controller_of};

/// An object doesn't belong to the Etcd, so nothing of it may be changed.
#[derive(Debug, thiserror::Error)]
#[error(
    "{kind} {name} doesn't belong to this {owner}: {cause}. Druid leaves it unchanged: delete or rename it, or \
     create the {owner} with another name"
)]
pub struct NotOwned {
    kind: String,
    name: String,
    /// The kind of the object that wants it.
    owner: String,
    cause: String,
}

/// Which Etcd an existing object belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// The reconciled Etcd. Either it controls the object, or the object has no controller and is labeled as its child.
    Current,
    /// A deleted Etcd of the same name.
    Predecessor,
}

/// Finds out which Etcd the object `existing` belongs to. `wanted` is what is built under the same name.
pub(crate) fn ownership<K: Resource<DynamicType = ()>>(
    existing: &K,
    wanted: &K,
) -> Result<Ownership, NotOwned> {
    let not_owned = |cause: String| NotOwned {
        kind: K::kind(&()).into_owned(),
        name: wanted.name_any(),
        owner: controller_of(wanted)
            .map_or("Etcd", |owner| &owner.kind)
            .to_owned(),
        cause,
    };
    match (controller_of(existing), controller_of(wanted)) {
        (Some(controller), Some(etcd)) if controller.uid == etcd.uid => Ok(Ownership::Current),
        (Some(controller), Some(etcd)) if same_name(controller, etcd) => Ok(Ownership::Predecessor),
        (Some(controller), _) => Err(not_owned(format!(
            "it belongs to {} {}",
            controller.kind, controller.name
        ))),
        (None, _) if same_labels(existing.meta(), wanted.meta()) => Ok(Ownership::Current),
        (None, _) => Err(not_owned(
            "it has no owner, and lacks the labels of this Etcd's objects".to_owned(),
        )),
    }
}

/// Whether the Etcd controls the object, or will adopt it because it has no controller and is labeled as the Etcd's.
pub(crate) fn is_child_of(object: &impl Resource, etcd: &Etcd) -> bool {
    match controller_of(object) {
        Some(controller) => Some(&controller.uid) == etcd.metadata.uid.as_ref(),
        None => has_labels_of(object, etcd),
    }
}

fn has_labels_of(object: &impl Resource, etcd: &Etcd) -> bool {
    let wanted = labels::of_etcd(&etcd.name_any());
    wanted
        .iter()
        .all(|(key, value)| object.labels().get(key) == Some(value))
}

/// A claim has the name of a member's claim, but the Etcd's StatefulSet hasn't created it.
#[derive(Debug, thiserror::Error)]
#[error(
    "PersistentVolumeClaim {name} doesn't belong to this Etcd, so it is neither enlarged nor deleted. If no other \
     application needs it, give it the labels {labels}"
)]
pub struct ForeignClaim {
    name: String,
    labels: String,
}

/// Checks that a claim is the Etcd's. Claims have no owner, but a StatefulSet labels those that it creates with its
/// selector. Names prove nothing: `data-my-db-0` may belong to `db` or to `my-db`.
pub(crate) fn check_claim(claim: &PersistentVolumeClaim, etcd: &Etcd) -> Result<(), ForeignClaim> {
    if has_labels_of(claim, etcd) {
        return Ok(());
    }
    Err(ForeignClaim {
        name: claim.name_any(),
        labels: labels::selector(&labels::of_etcd(&etcd.name_any())),
    })
}

fn same_name(one: &OwnerReference, other: &OwnerReference) -> bool {
    let group = |owner: &OwnerReference| owner.api_version.split('/').next().map(str::to_owned);
    (&one.kind, &one.name, group(one)) == (&other.kind, &other.name, group(other))
}

/// Whether both objects are labeled as children of the same Etcd. Objects that are restored from a backup of the
/// Kubernetes cluster lose their owner references, but not their labels.
fn same_labels(existing: &ObjectMeta, wanted: &ObjectMeta) -> bool {
    let label = |meta: &ObjectMeta, key| meta.labels.as_ref().and_then(|labels| labels.get(key)).cloned();
    [labels::MANAGED_BY, labels::PART_OF]
        .into_iter()
        .all(|key| label(wanted, key).is_some() && label(existing, key) == label(wanted, key))
}

/// Whether Druid has applied this child of an Etcd. A child without Druid's hash annotation is another operator's.
pub(crate) fn is_applied(child: &impl Resource) -> bool {
    child.annotations().contains_key(APPLIED_HASH)
}

/// Whether the Etcd has Druid's finalizer, which is added before the StatefulSet is created.
pub(crate) fn has_finalizer(etcd: &Etcd) -> bool {
    etcd.finalizers()
        .iter()
        .any(|name| name == labels::finalizer::DRUID)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ServiceAccount;
    use serde_json::{Value, json};

    use super::*;

    fn account(owner: &Value, labels: &Value) -> ServiceAccount {
        serde_json::from_value(
            json!({"metadata": {"name": "main", "ownerReferences": owner, "labels": labels}}),
        )
        .unwrap()
    }

    fn owner(kind: &str, name: &str, uid: &str, controller: bool) -> Value {
        let group = if kind == "Etcd" {
            "druid.gardener.cloud/v1alpha1"
        } else {
            "apps/v1"
        };
        json!([{"apiVersion": group, "kind": kind, "name": name, "uid": uid, "controller": controller}])
    }

    #[test]
    fn the_controller_decides_then_the_labels() {
        let labels_of_main = json!({labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::PART_OF: "main"});
        let wanted = account(&owner("Etcd", "main", "u2", true), &labels_of_main);
        for (owner, labels, want) in [
            (
                owner("Etcd", "main", "u2", true),
                json!({}),
                Some(Ownership::Current),
            ),
            (
                owner("Etcd", "main", "u1", true),
                labels_of_main.clone(),
                Some(Ownership::Predecessor),
            ),
            (json!([]), labels_of_main.clone(), Some(Ownership::Current)),
            (
                owner("Etcd", "main", "u1", false),
                labels_of_main.clone(),
                Some(Ownership::Current),
            ),
            (owner("Etcd", "other", "u1", true), labels_of_main.clone(), None),
            (
                owner("Deployment", "main", "u1", true),
                labels_of_main.clone(),
                None,
            ),
            // As the ServiceAccount `default` of each namespace.
            (json!([]), json!({}), None),
            (
                json!([]),
                json!({labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::PART_OF: "other"}),
                None,
            ),
            (
                json!([]),
                json!({labels::MANAGED_BY: "Helm", labels::PART_OF: "main"}),
                None,
            ),
        ] {
            let found = ownership(&account(&owner, &labels), &wanted);
            assert_eq!(found.as_ref().ok().copied(), want, "{owner} {labels}");
            if let Err(error) = found {
                assert!(
                    error
                        .to_string()
                        .starts_with("ServiceAccount main doesn't belong to this Etcd"),
                    "{error}"
                );
            }
        }
    }
}
