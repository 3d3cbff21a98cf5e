//! Decides how a claim is brought to the spec. Pure.

use api::quantity;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::{
    cluster::VolumeOptions,
    observe::stateful_set::{STORAGE, requested_storage},
};

/// Kubernetes lowers a request only to more than the volume has.
const SMALLEST_GROWTH: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimStep {
    Keep,
    /// Request this many bytes.
    Request(u64),
    /// Delete the claim, so that the StatefulSet creates it again: an unbound claim can't be changed.
    Replace,
}

/// A request is only lowered if the spec `is_edited`: otherwise somebody else has raised it, such as an autoscaler.
pub(crate) fn next_step(claim: &PersistentVolumeClaim, wanted: &VolumeOptions, is_edited: bool) -> ClaimStep {
    let (Some(spec), Some(requested)) = (&claim.spec, requested_storage(claim)) else {
        return ClaimStep::Keep;
    };
    let Some(delivered) = delivered(claim) else {
        let has_other_class =
            wanted.storage_class.is_some() && spec.storage_class_name != wanted.storage_class;
        // Such a claim was prepared by somebody, or is about to get a volume with data.
        let is_prepared = spec.volume_name.is_some()
            || spec.selector.is_some()
            || spec.data_source.is_some()
            || spec.data_source_ref.is_some()
            || !claim.owner_references().is_empty();
        let is_replaced = (requested != wanted.capacity || has_other_class) && !is_prepared;
        return if is_replaced {
            ClaimStep::Replace
        } else {
            ClaimStep::Keep
        };
    };
    let lowest = wanted.capacity.max(delivered.saturating_add(SMALLEST_GROWTH));
    if requested.max(delivered) < wanted.capacity {
        ClaimStep::Request(wanted.capacity)
    } else if is_edited && requested > lowest {
        ClaimStep::Request(lowest)
    } else {
        ClaimStep::Keep
    }
}

/// Whether a claim has requested this size, and got it.
pub(crate) fn has_size(claim: &PersistentVolumeClaim, size: u64) -> bool {
    requested_storage(claim).min(delivered(claim)) >= Some(size)
}

/// The size of the claim's volume; `None` if it has never had one. An unknown size counts as the requested one.
fn delivered(claim: &PersistentVolumeClaim) -> Option<u64> {
    let status = claim.status.as_ref();
    if status.and_then(|status| status.phase.as_deref()) == Some("Pending") {
        return None;
    }
    let capacity = status.and_then(|status| quantity::bytes(status.capacity.as_ref()?.get(STORAGE)?).ok());
    capacity.or_else(|| requested_storage(claim))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ClaimStep::*, *};

    #[test]
    fn the_step_of_each_claim() {
        const WANTED: u64 = 2 << 30;
        let wanted = VolumeOptions {
            claim_template: String::new(),
            storage_class: None,
            capacity: WANTED,
        };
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
            ("9Ti", None, None, false, Replace),
            ("9Ti", None, Some("v"), true, Keep),
        ] {
            let status = delivered.map_or_else(
                || json!({"phase": "Pending"}),
                |size| json!({"capacity": {"storage": size}}),
            );
            let spec = json!({"resources": {"requests": {"storage": requested}}, "volumeName": volume});
            let claim = serde_json::from_value(json!({"spec": spec, "status": status})).unwrap();
            assert_eq!(next_step(&claim, &wanted, is_edited), expected, "{spec} {status}");
        }
    }
}
