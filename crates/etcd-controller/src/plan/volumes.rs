//! Decides how one claim is brought to the spec: whether it is kept, resized, created again, or marked for a
//! [replacement](super::replacement). Pure.
//!
//! # Invariants
//!
//! - Only an edit of the spec makes a claim outdated. A claim may also differ from the spec because it was restored,
//!   taken over, or enlarged by an autoscaler, and its volume must not be deleted for that.
//! - [`ClaimStep::Recreate`] is only chosen for a claim that has never had a volume, so it loses no data.
//!
//! # Example
//!
//! The spec asks for 2Gi, and an autoscaler has enlarged a claim to 4Gi. The claim is kept. An edit to 8Gi makes it
//! request 8Gi, in place. A later edit down to 2Gi marks it as outdated, because Kubernetes can't shrink a volume.

use api::quantity;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::{
    model::cluster::{Storage, VolumeOptions},
    objects::read::{
        claims::{Mark, ResizedFor},
        stateful_set::{STORAGE, requested_storage},
    },
};

/// Kubernetes lets a claim lower its request only to more than its volume has. This is the margin that is added for
/// that.
const SMALLEST_GROWTH: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimStep {
    Keep,
    /// Request this many bytes.
    Request(u64),
    /// Delete the claim, so that the StatefulSet creates it again: an unbound claim can't be changed.
    Recreate,
}

/// A claim, together with the volumes that the spec wants now and wanted before an edit.
#[derive(Clone, Copy)]
pub(crate) struct ComparedClaim<'a> {
    pub(crate) claim: &'a PersistentVolumeClaim,
    pub(crate) volume: &'a VolumeOptions,
}

impl ComparedClaim<'_> {
    /// The mark that the claim is to have; `None` if it isn't outdated.
    ///
    /// An edit can only be detected until the StatefulSet is applied. From then on, the mark stays for as long as the
    /// claim differs from the spec.
    pub(crate) fn mark(self) -> Option<Mark> {
        let wanted = &self.volume.storage;
        // If the spec names no class any more, a claim that got no volume of the old class is to try the default one.
        let other_class = self.has_other_class() || (self.delivered().is_none() && wanted.class.is_none());
        let too_large = self.volume.is_size_explicit && self.is_too_large();
        let before = self.volume.before.as_ref();
        let is_edited = (other_class && before.is_some_and(|before| before.class != wanted.class))
            || (too_large && self.capacity_before() > Some(wanted.capacity));
        // Taking the edit back doesn't bring back a claim that is being deleted.
        let still_differs = other_class || too_large || self.claim.metadata.deletion_timestamp.is_some();
        match Mark::of(self.claim).filter(|_| still_differs) {
            Some(Mark::Leaving) => Some(Mark::Leaving),
            Some(Mark::Outdated) => Some(Mark::Outdated),
            Some(Mark::Spare) if self.delivered().is_some() => Some(Mark::Outdated),
            Some(Mark::Spare) | None => is_edited.then_some(Mark::Outdated),
        }
    }

    /// The size that an earlier spec of this Etcd has asked for. The claim may have followed a spec that the
    /// StatefulSet never did, so the records of both count.
    fn capacity_before(self) -> Option<u64> {
        let of_set = self.volume.before.as_ref()?.capacity;
        Some(of_set).max(self.resized_for())
    }

    /// The size in this Etcd's spec when the claim was last resized.
    fn resized_for(self) -> Option<u64> {
        let spec = ResizedFor::of(self.claim)?;
        (spec.etcd_uid == self.volume.etcd_uid).then_some(spec.capacity)
    }

    /// Whether the claim's record of its last resize has to go, so that no later edit is mistaken for a lowering.
    ///
    /// The record is only needed while it is ahead of the StatefulSet's. It also goes if `storageCapacity` was removed,
    /// because that keeps a larger volume.
    pub(crate) fn has_obsolete_resize(self) -> bool {
        let volume = self.volume;
        self.resized_for().is_some_and(|size| {
            let is_ahead = volume.before.as_ref().is_some_and(|set| size > set.capacity);
            !is_ahead || (!volume.is_size_explicit && size > volume.storage.capacity)
        })
    }

    /// Whether the claim has a volume that is to be replaced.
    pub(crate) fn is_outdated(self) -> bool {
        self.delivered().is_some() && self.mark().is_some()
    }

    /// Whether both the request and the volume exceed the size in the spec. One of them alone doesn't count: a
    /// provisioner may round a volume up, and a request may not have been fulfilled.
    pub(crate) fn is_too_large(self) -> bool {
        let requested = requested_storage(self.claim).map(|requested| requested.capacity);
        let size = requested.into_iter().chain(self.delivered()).min();
        size > Some(self.volume.storage.capacity.saturating_add(SMALLEST_GROWTH))
    }

    /// Whether the claim has another class than the spec names. False if the spec names none: any class may be the
    /// default.
    fn has_other_class(self) -> bool {
        let compared = self
            .volume
            .storage
            .class
            .as_ref()
            .zip(requested_storage(self.claim));
        compared.is_some_and(|(wanted, requested)| requested.class.unwrap_or_default() != *wanted)
    }

    /// What to do with the claim, short of replacing its volume.
    ///
    /// A request is only lowered if the spec `is_edited`. Otherwise somebody else has raised it, such as an autoscaler.
    pub(crate) fn next_step(self, is_edited: bool) -> ClaimStep {
        let (claim, wanted) = (self.claim, self.volume.storage.capacity);
        let (
            Some(spec),
            Some(Storage {
                capacity: requested, ..
            }),
        ) = (&claim.spec, requested_storage(claim))
        else {
            return ClaimStep::Keep;
        };
        let Some(delivered) = self.delivered() else {
            // Somebody else has prepared such a claim, or it is about to get a volume with data, so it isn't deleted.
            let is_prepared = spec.volume_name.is_some()
                || spec.selector.is_some()
                || spec.data_source.is_some()
                || spec.data_source_ref.is_some()
                || !claim.owner_references().is_empty();
            // An earlier Etcd may have asked for a class that gives no volumes. If the spec names none, no comparison shows that.
            let is_left_over = claim
                .creation_timestamp()
                .is_some_and(|created| Some(created) < self.volume.etcd_created);
            let differs =
                requested != wanted || self.has_other_class() || self.mark().is_some() || is_left_over;
            return if differs && !is_prepared {
                ClaimStep::Recreate
            } else {
                ClaimStep::Keep
            };
        };
        let lowest = wanted.max(delivered.saturating_add(SMALLEST_GROWTH));
        if self.is_outdated() {
            ClaimStep::Keep
        } else if requested.max(delivered) < wanted {
            ClaimStep::Request(wanted)
        } else if is_edited && requested > lowest {
            ClaimStep::Request(lowest)
        } else {
            ClaimStep::Keep
        }
    }

    /// The size of the claim's volume; `None` if it has never had one. An unknown size counts as the requested one.
    fn delivered(self) -> Option<u64> {
        let status = self.claim.status.as_ref();
        if status.and_then(|status| status.phase.as_deref()) == Some("Pending") {
            return None;
        }
        let capacity =
            status.and_then(|status| quantity::bytes(status.capacity.as_ref()?.get(STORAGE)?).ok());
        capacity.or_else(|| Some(requested_storage(self.claim)?.capacity))
    }
}

#[cfg(test)]
mod tests {
    use api::labels::annotation::{REPLACEMENT, RESIZED_FOR};
    use serde_json::{Value, from_value, json};

    use super::{ClaimStep::*, *};

    const WANTED: u64 = 2 << 30;

    /// Without a `delivered` size, the claim is unbound.
    fn claim(class: Option<&str>, requested: &str, delivered: Option<&str>) -> Value {
        let status = delivered.map_or_else(
            || json!({"phase": "Pending"}),
            |size| json!({"capacity": {"storage": size}}),
        );
        let spec = json!({"resources": {"requests": {"storage": requested}}, "storageClassName": class});
        json!({"spec": spec, "status": status})
    }

    fn wanted(class: Option<&str>) -> VolumeOptions {
        VolumeOptions {
            etcd_uid: "this".to_owned(),
            etcd_created: from_value(json!("2026-01-01T12:00:00Z")).unwrap(),
            claim_template: String::new(),
            storage: Storage {
                class: class.map(str::to_owned),
                capacity: WANTED,
            },
            is_size_explicit: true,
            before: None,
        }
    }

    #[test]
    fn the_step_of_each_claim() {
        for (requested, delivered, volume, is_edited, expected) in [
            ("2Gi", Some("1Gi"), Some("v"), true, Keep),
            ("1Gi", Some("1Gi"), Some("v"), false, Request(WANTED)),
            ("1Gi", Some("5Gi"), Some("v"), true, Keep),
            ("5Gi", Some("5Gi"), Some("v"), true, Keep),
            ("9Ti", Some("1Gi"), Some("v"), true, Request(WANTED)),
            (
                "9Ti",
                Some("2Gi"),
                Some("v"),
                true,
                Request(WANTED + SMALLEST_GROWTH),
            ),
            ("9Ti", Some("2Gi"), Some("v"), false, Keep),
            ("2Gi", None, None, true, Keep),
            ("9Ti", None, None, false, Recreate),
            ("9Ti", None, Some("v"), true, Keep),
        ] {
            let mut claim = claim(None, requested, delivered);
            claim["spec"]["volumeName"] = json!(volume);
            let compared = ComparedClaim {
                claim: &from_value(claim.clone()).unwrap(),
                volume: &wanted(None),
            };
            assert_eq!(compared.next_step(is_edited), expected, "{claim}");
        }
    }

    #[test]
    fn a_claim_of_an_earlier_etcd_is_created_again_if_it_has_got_no_volume() {
        for (created, delivered, expected) in [
            ("11:59", None, Recreate),
            ("12:00", None, Keep),
            ("11:59", Some("2Gi"), Keep),
        ] {
            let mut found = claim(Some("missing"), "2Gi", delivered);
            found["metadata"] = json!({"creationTimestamp": format!("2026-01-01T{created}:00Z")});
            let compared = ComparedClaim {
                claim: &from_value(found).unwrap(),
                volume: &wanted(None),
            };
            assert_eq!(compared.next_step(false), expected, "{created}");
        }
    }

    #[test]
    fn an_enlarged_claim_is_only_outdated_if_this_etcd_has_asked_for_more() {
        let volume = VolumeOptions {
            before: Some(wanted(None).storage),
            ..wanted(None)
        };
        for (etcd_uid, capacity, expected) in [
            ("this", 2 * WANTED, Some(Mark::Outdated)),
            // An autoscaler has enlarged the claim since.
            ("this", WANTED, None),
            ("earlier", 2 * WANTED, None),
        ] {
            let mut found = claim(None, "4Gi", Some("4Gi"));
            let resized_for = json!({"etcdUID": etcd_uid, "capacity": capacity}).to_string();
            found["metadata"] = json!({"annotations": {RESIZED_FOR: resized_for}});
            let compared = ComparedClaim {
                claim: &from_value(found).unwrap(),
                volume: &volume,
            };
            assert_eq!(compared.mark(), expected, "{resized_for}");
        }
    }

    #[test]
    fn the_record_of_a_resize_stays_while_only_it_can_show_a_lowering() {
        // The edit to 4Gi is taken back while the volume is still growing.
        let mut found = claim(None, "4Gi", Some("2Gi"));
        let resized_for = json!({"etcdUID": "this", "capacity": 2 * WANTED}).to_string();
        found["metadata"] = json!({"annotations": {RESIZED_FOR: resized_for}});
        let claim = &from_value(found).unwrap();
        for (size_of_set, is_size_explicit, is_obsolete) in [
            (Some(WANTED), true, false),
            (Some(WANTED), false, true),
            (Some(2 * WANTED), true, true),
            (None, true, true),
        ] {
            let volume = &VolumeOptions {
                before: size_of_set.map(|capacity| Storage {
                    class: None,
                    capacity,
                }),
                is_size_explicit,
                ..wanted(None)
            };
            let compared = ComparedClaim { claim, volume };
            assert_eq!(compared.has_obsolete_resize(), is_obsolete, "{volume:?}");
        }
    }

    #[test]
    fn only_an_edit_makes_a_claim_outdated() {
        use Mark::{Leaving, Outdated, Spare};

        let (a, b) = (Some("a"), Some("b"));
        let bound = |class, size| claim(class, size, Some(size));
        // The claim and its mark, the class and the size in the last spec, and the class in this one.
        for (mut found, before, applied, class, expected) in [
            (bound(a, "2Gi"), None, (a, "2Gi"), b, (Some(Outdated), Keep)),
            (bound(a, "1Gi"), None, (a, "1Gi"), b, (Some(Outdated), Keep)),
            (bound(a, "4Gi"), None, (a, "4Gi"), a, (Some(Outdated), Keep)),
            (
                bound(a, "2Gi"),
                Some(Leaving),
                (b, "2Gi"),
                b,
                (Some(Leaving), Keep),
            ),
            // The spec names the class that was the default, or no longer names it.
            (bound(a, "2Gi"), None, (None, "2Gi"), a, (None, Keep)),
            (bound(a, "2Gi"), None, (a, "2Gi"), None, (None, Keep)),
            // The claims were restored, or an autoscaler has enlarged them.
            (bound(a, "2Gi"), None, (b, "2Gi"), b, (None, Keep)),
            (bound(a, "4Gi"), None, (a, "1Gi"), a, (None, Keep)),
            // The edit is taken back.
            (bound(a, "2Gi"), Some(Leaving), (b, "2Gi"), a, (None, Keep)),
            (bound(a, "2049Mi"), None, (a, "9Ti"), a, (None, Keep)),
            (
                claim(b, "2Gi", None),
                None,
                (b, "2Gi"),
                None,
                (Some(Outdated), Recreate),
            ),
            (
                claim(b, "2Gi", None),
                Some(Outdated),
                (None, "2Gi"),
                None,
                (Some(Outdated), Recreate),
            ),
            // A new claim waits for its volume.
            (
                claim(a, "2Gi", None),
                Some(Spare),
                (None, "2Gi"),
                None,
                (None, Keep),
            ),
        ] {
            if let Some(mark) = before {
                found["metadata"] = json!({"annotations": {REPLACEMENT: mark.as_str()}});
            }
            let volume = VolumeOptions {
                before: requested_storage(&from_value(claim(applied.0, applied.1, None)).unwrap()),
                ..wanted(class)
            };
            let compared = ComparedClaim {
                claim: &from_value(found.clone()).unwrap(),
                volume: &volume,
            };
            let result = (compared.mark(), compared.next_step(true));
            assert_eq!(result, expected, "{found} {applied:?} {class:?}");
        }
    }
}
