//! Decides whether a changed pod template is rolled out at once, or is a *pending update* that waits. Pure. See
//! docs/design/0020-pod-rollouts.md#pending-updates.
//!
//! An update of Druid changes the templates of all clusters, although no spec has changed. Nobody has asked for an
//! election in each of them, so such a template waits for the maintenance window, the next edit of the spec, or a
//! request.
//!
//! # Invariants
//!
//! - The StatefulSet records the generation of the Etcd in the same write as the template. An edit may take long, and
//!   Druid may be updated meanwhile, so `observedGeneration` couldn't tell who has caused a change.
//! - Within one generation, only the image of etcd may follow later as the user's change, when the members are prepared
//!   for its version. Every other change of the template is Druid's own.
//! - A rollout that a user has caused isn't paused by an update of Druid.
//!
//! # Example
//!
//! Generation 3 asks for etcd 3.6. The template keeps 3.5 during the preparations, and the StatefulSet records 3.6 as
//! awaited. Druid is updated, so the template gets another steward, and is marked as pending. When the members are
//! prepared, the template gets 3.6. The user has asked for that, so the mark is removed, and the pods get both changes.

use api::{
    AppliedState,
    labels::UPDATE_FIRST,
    v1alpha1::{Etcd, EtcdSpec, InvalidTime},
};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;
use operator::apply::hash;

use crate::model::operation::requested_operation;

/// What users have requested, and the StatefulSet may not have yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestedUpdate {
    /// The generation of the Etcd.
    pub(crate) generation: i64,
    /// See [`AppliedState::spec_hash`].
    spec_hash: String,
    /// Whether the spec has changed since it was last applied, or somebody requests a reconcile.
    is_new: bool,
    /// The wanted image of etcd, if a user has requested it. `None` if it is only the default image of a newer Druid.
    etcd_image: Option<String>,
}

impl RequestedUpdate {
    /// Compares the Etcd with the existing StatefulSet. `is_observed` says whether the spec was reconciled
    /// completely: a StatefulSet of an earlier version of Druid doesn't record the generation.
    pub(crate) fn of(
        etcd: &Etcd,
        is_observed: bool,
        etcd_image: &str,
        existing: Option<&StatefulSet>,
    ) -> Self {
        let applied = existing.map_or_default(AppliedState::of);
        let generation = etcd.metadata.generation.unwrap_or_default();
        let spec_hash = hash(&EtcdSpec {
            maintenance: None,
            ..etcd.spec.clone()
        });
        // An edit of nothing but the maintenance window is no request: its author wants a pending update to wait for
        // it.
        let only_sets_window =
            etcd.spec.maintenance.is_some() && applied.spec_hash.as_ref() == Some(&spec_hash);
        let is_applied = is_observed || only_sets_window || applied.generation == Some(generation);
        let is_new = !is_applied || requested_operation(etcd).is_some();
        let is_awaited = applied
            .awaited_etcd_image
            .is_some_and(|image| image == etcd_image);
        Self {
            generation,
            spec_hash,
            is_new,
            etcd_image: (is_new || is_awaited).then(|| etcd_image.to_owned()),
        }
    }

    /// Whether a user has requested the wanted image of etcd, so that it needn't wait for the maintenance window.
    pub(crate) fn has_etcd_image(&self) -> bool {
        self.etcd_image.is_some()
    }

    /// Records on the StatefulSet what it is applied for. `etcd_image` is the one in its template.
    pub(crate) fn record(&self, wanted: &mut StatefulSet, etcd_image: &str) {
        AppliedState::edit(wanted, |state| {
            state.generation = Some(self.generation);
            state.spec_hash = Some(self.spec_hash.clone());
            state.awaited_etcd_image = self.etcd_image.clone().filter(|image| image != etcd_image);
        });
    }

    /// Whether a user has asked for this template: the spec is new, or the template now has the awaited image of
    /// etcd.
    fn includes_template(&self, wanted: &StatefulSet) -> bool {
        let is_awaited = AppliedState::of(wanted).awaited_etcd_image.is_some();
        self.is_new || (self.has_etcd_image() && !is_awaited)
    }
}

/// Marks the `wanted` StatefulSet as a pending update if only Druid has changed its template. Call
/// [`RequestedUpdate::record`] first.
pub(crate) fn mark(wanted: &mut StatefulSet, existing: Option<&StatefulSet>, request: &RequestedUpdate) {
    if is_pending(wanted, existing, request) {
        AppliedState::edit(wanted, |state| state.update_pending = true);
    }
}

/// Whether the wanted template is an update that only Druid has caused, and that waits for the maintenance window.
pub(crate) fn is_pending(
    wanted: &StatefulSet,
    existing: Option<&StatefulSet>,
    request: &RequestedUpdate,
) -> bool {
    existing.is_some_and(|existing| {
        if request.includes_template(wanted) {
            false
        } else if AppliedState::of(wanted).template_hash == AppliedState::of(existing).template_hash {
            is_marked(existing)
        } else {
            // A rollout that is under way isn't interrupted by a further change.
            is_marked(existing) || !has_outdated_pods(existing)
        }
    })
}

/// Whether the StatefulSet was applied for the same generation, with the same template.
pub(crate) fn is_applied(wanted: &StatefulSet, existing: &StatefulSet) -> bool {
    let (wanted, existing) = (AppliedState::of(wanted), AppliedState::of(existing));
    wanted.generation == existing.generation && wanted.template_hash == existing.template_hash
}

/// Whether the StatefulSet's template is a pending update.
pub(crate) fn is_marked(set: &StatefulSet) -> bool {
    AppliedState::of(set).update_pending
}

/// Whether the StatefulSet's controller has found pods with an older template than the current one.
pub(crate) fn has_outdated_pods(set: &StatefulSet) -> bool {
    set.status.as_ref().is_some_and(|status| {
        status.observed_generation >= set.metadata.generation
            && status.replicas > status.updated_replicas.unwrap_or(0)
    })
}

/// When the pods may be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    Now,
    At(Timestamp),
    /// There is no maintenance window, so the pods wait for the next edit of the spec, or a requested reconcile.
    OnRequest,
}

/// When the outdated pods of a StatefulSet may be replaced.
pub(crate) fn due(etcd: &Etcd, set: &StatefulSet, now: Timestamp) -> Result<Due, InvalidTime> {
    if is_marked(set) {
        next_window(etcd, now)
    } else {
        Ok(Due::Now)
    }
}

/// Whether the Etcd takes an update of Druid before all others.
pub(crate) fn is_canary(etcd: &Etcd) -> bool {
    etcd.labels()
        .get(UPDATE_FIRST)
        .is_some_and(|value| value == "true")
}

/// When the next maintenance window begins. A canary without one is due at once, because all others wait for it.
pub(crate) fn next_window(etcd: &Etcd, now: Timestamp) -> Result<Due, InvalidTime> {
    let Some(window) = etcd.spec.time_window() else {
        return Ok(if is_canary(etcd) { Due::Now } else { Due::OnRequest });
    };
    Ok(window.next_begin(now)?.map_or(Due::Now, Due::At))
}

#[cfg(test)]
mod tests {
    use api::labels::annotation::{
        APPLIED_GENERATION, AWAITED_ETCD_IMAGE, OPERATION, OPERATION_RECONCILE, TEMPLATE_HASH, UPDATE_PENDING,
    };
    use serde_json::json;

    use super::*;

    fn set(template: Option<&str>, pending: bool, updated: i32) -> StatefulSet {
        let mut annotations = json!({});
        if let Some(template) = template {
            annotations[TEMPLATE_HASH] = json!(template);
        }
        if pending {
            annotations[UPDATE_PENDING] = json!("");
        }
        serde_json::from_value(json!({
            "metadata": {"annotations": annotations}, "status": {"replicas": 3, "updatedReplicas": updated},
        }))
        .unwrap()
    }

    fn generation(generation: i64) -> Etcd {
        serde_json::from_value(json!({
            "metadata": {"name": "main", "generation": generation},
            "spec": {"labels": {}, "etcd": {}, "backup": {}, "replicas": 3},
        }))
        .unwrap()
    }

    #[test]
    fn only_changes_that_nobody_asked_for_are_marked() {
        let (old, new) = (Some("old"), Some("new"));
        for (existing, template, is_new, expected) in vec![
            (None, new, false, false),
            (Some(set(old, false, 3)), old, false, false),
            (Some(set(old, false, 3)), new, false, true),
            (Some(set(old, false, 3)), new, true, false),
            (Some(set(new, true, 0)), new, false, true),
            // The user changes the spec, or requests the update.
            (Some(set(new, true, 0)), new, true, false),
            (Some(set(old, true, 0)), new, false, true),
            // A rollout is under way.
            (Some(set(old, false, 1)), new, false, false),
            // An earlier version has created it.
            (Some(set(None, false, 3)), new, false, true),
        ] {
            let mut wanted = set(template, false, 0);
            let request = RequestedUpdate {
                generation: 2,
                spec_hash: String::new(),
                is_new,
                etcd_image: None,
            };
            mark(&mut wanted, existing.as_ref(), &request);
            assert_eq!(is_marked(&wanted), expected, "{existing:?} {template:?} {is_new}");
        }
    }

    /// The generation 3 wants etcd 3.6.
    #[test]
    fn a_generation_is_requested_until_it_is_applied() {
        // What is requested, as `(is_new, has_etcd_image)`.
        let (nothing, image, all) = ((false, false), (false, true), (true, true));
        for (applied, awaited, is_observed, expected) in [
            (Some("2"), None, false, all),
            (Some("3"), None, false, nothing),
            (Some("3"), Some("etcd:3.6"), false, image),
            // Druid has another default image now.
            (Some("3"), Some("etcd:3.5"), false, nothing),
            (Some("3"), None, true, nothing),
            // The StatefulSet is new, or that of an earlier version of Druid.
            (None, None, false, all),
            (None, None, true, nothing),
        ] {
            let mut existing = set(Some("old"), false, 3);
            let annotations = existing.metadata.annotations.get_or_insert_default();
            for (key, value) in [(APPLIED_GENERATION, applied), (AWAITED_ETCD_IMAGE, awaited)] {
                annotations.extend(value.map(|value| (key.to_owned(), value.to_owned())));
            }
            let mut etcd = generation(3);
            let found = |etcd: &Etcd| {
                let request = RequestedUpdate::of(etcd, is_observed, "etcd:3.6", Some(&existing));
                (request.is_new, request.has_etcd_image())
            };
            assert_eq!(found(&etcd), expected, "{applied:?} {awaited:?} {is_observed}");
            let annotations = etcd.metadata.annotations.get_or_insert_default();
            annotations.insert(OPERATION.to_owned(), OPERATION_RECONCILE.to_owned());
            assert_eq!(found(&etcd), all, "{applied:?} {awaited:?} {is_observed}");
        }
    }

    /// Reconciles that follow each other, none of which finishes the change of the spec.
    #[test]
    fn updates_of_druid_wait_although_a_change_is_unfinished() {
        let mut existing: Option<StatefulSet> = None;
        for (spec, wanted_image, druid, image, expected) in [
            (2, "etcd:3.5", "1", "etcd:3.5", false),
            // The members are prepared for the new version of etcd.
            (3, "etcd:3.6", "1", "etcd:3.5", false),
            (3, "etcd:3.6", "2", "etcd:3.5", true),
            (3, "etcd:3.6", "2", "etcd:3.5", true),
            (3, "etcd:3.6", "2", "etcd:3.6", false),
            (3, "etcd:3.6", "2", "etcd:3.6", false),
            (3, "etcd:3.6", "3", "etcd:3.6", true),
            (4, "etcd:3.6", "3", "etcd:3.6", false),
            // The default image of Druid. It is only applied when the maintenance window is open.
            (4, "etcd:3.7", "4", "etcd:3.7", true),
        ] {
            let request = RequestedUpdate::of(&generation(spec), false, wanted_image, existing.as_ref());
            let mut wanted = set(Some(&format!("{druid} {image}")), false, 3);
            request.record(&mut wanted, image);
            mark(&mut wanted, existing.as_ref(), &request);
            assert_eq!(is_marked(&wanted), expected, "{spec} {druid} {image}");
            existing = Some(wanted);
        }
    }

    #[test]
    fn a_marked_update_waits_for_the_window() {
        let etcd = |maintenance| -> Etcd {
            serde_json::from_value(json!({
                "metadata": {"name": "main"},
                "spec": {"labels": {}, "etcd": {}, "backup": {}, "replicas": 3, "maintenance": maintenance},
            }))
            .unwrap()
        };
        let window = json!({"timeWindow": {"begin": "220000+0000", "end": "230000+0000"}});
        let now = |text: &str| -> Timestamp { text.parse().unwrap() };
        let (noon, night) = (now("2026-03-01T12:00:00Z"), now("2026-03-01T22:30:00Z"));
        for (maintenance, pending, time, expected) in [
            (json!(null), false, noon, Due::Now),
            (json!(null), true, noon, Due::OnRequest),
            (json!({}), true, noon, Due::OnRequest),
            (window.clone(), false, noon, Due::Now),
            (window.clone(), true, noon, Due::At(now("2026-03-01T22:00:00Z"))),
            (window, true, night, Due::Now),
        ] {
            let found = due(&etcd(maintenance.clone()), &set(Some("new"), pending, 0), time);
            assert_eq!(found, Ok(expected), "{maintenance} {pending}");
        }
    }
}
