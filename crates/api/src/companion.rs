//! Pods that run beside an Etcd's members: the preflight pod, the pods of Jobs, and those of druidctl.
//!
//! Such a pod has the members' labels and annotations, because policies, meshes and cloud identities depend on them. It
//! must not count as a member, though: not for a Service, a disruption budget, or the scheduler.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Affinity, PodReadinessGate, PodSpec, TopologySpreadConstraint},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::core::{Selector, SelectorExt as _};

use crate::labels::{self, readiness_gate::NEVER_READY};

type Labels = BTreeMap<String, String>;

/// Keeps a pod with the members' `labels` from counting as one of them. `selectors` are those of [`member_selectors`].
///
/// The caller gives the pod a component of its own, by which Druid's own objects tell it from the members.
pub fn set_apart(labels: &mut Labels, pod: &mut PodSpec, selectors: &[LabelSelector]) {
    // The user's Services and disruption budgets may select it all the same. They ignore a pod that is never ready.
    pod.readiness_gates
        .get_or_insert_default()
        .push(PodReadinessGate {
            condition_type: NEVER_READY.to_owned(),
        });
    for selector in selectors.iter().cloned().flat_map(Selector::try_from) {
        evade(labels, &selector);
    }
}

/// The selectors by which members must keep apart. The scheduler applies anti-affinity both ways, so a pod that matches can't
/// run beside a member, and keeps members off its own node. In a topology spread, it would count as a member.
pub fn member_selectors(
    affinity: Option<&Affinity>,
    spread: &[TopologySpreadConstraint],
) -> Vec<LabelSelector> {
    let apart = affinity.and_then(|affinity| {
        let anti_affinity = affinity.pod_anti_affinity.as_ref()?;
        anti_affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let apart = apart.into_iter().flatten().map(|term| &term.label_selector);
    let spread = spread
        .iter()
        .filter(|spread| spread.when_unsatisfiable == "DoNotSchedule");
    let all = apart.chain(spread.map(|spread| &spread.label_selector));
    all.flatten().cloned().collect()
}

/// Changes one label so that the selector doesn't match. Druid's own goes first. A label of the user gets another value if
/// that suffices, because a policy may demand its key.
fn evade(labels: &mut Labels, selector: &Selector) {
    let without = |key: &str| {
        let mut rest = labels.clone();
        rest.remove(key);
        rest
    };
    let renamed = |(key, value): (&String, &String)| {
        let mut all = labels.clone();
        all.insert(
            key.clone(),
            labels::value(format!("not-{value}").trim_end_matches('-')),
        );
        all
    };
    let unchanged = [labels.clone(), without(labels::PART_OF)].into_iter();
    // Druid and its admission policy know the pod by these two.
    let free = labels
        .iter()
        .filter(|(key, _)| ![labels::MANAGED_BY, labels::COMPONENT].contains(&key.as_str()));
    let mut variants = unchanged
        .chain(free.clone().map(renamed))
        .chain(free.map(|(key, _)| without(key)));
    if let Some(found) = variants.find(|variant| !selector.matches(variant)) {
        *labels = found;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_the_label_changes_that_makes_a_pod_a_member() {
        let all: Labels = from_value(json!({labels::PART_OF: "main", "app": "etcd", "team": "x"})).unwrap();
        let exists = json!({"matchExpressions": [{"key": "team", "operator": "Exists"}]});
        for (selector, key, value) in [
            (json!({"matchLabels": {"app": "etcd"}}), "app", Some("not-etcd")),
            (
                json!({"matchLabels": {"app": "etcd", labels::PART_OF: "main"}}),
                labels::PART_OF,
                None,
            ),
            (exists, "team", None),
            (json!({"matchLabels": {"app": "etcd", "team": "y"}}), "", None),
        ] {
            let rules = json!([{
                "labelSelector": selector, "topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
            }]);
            let affinity =
                json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": rules}});
            for selectors in [
                member_selectors(Some(&from_value(affinity).unwrap()), &[]),
                member_selectors(None, &from_value::<Vec<_>>(rules).unwrap()),
            ] {
                let (mut found, mut expected, mut pod) = (all.clone(), all.clone(), PodSpec::default());
                set_apart(&mut found, &mut pod, &selectors);
                expected.remove(key);
                expected.extend(value.map(|value| (key.to_owned(), value.to_owned())));
                assert_eq!(found, expected, "{selector}");
                assert_eq!(pod.readiness_gates.unwrap()[0].condition_type, NEVER_READY);
            }
        }
    }
}
