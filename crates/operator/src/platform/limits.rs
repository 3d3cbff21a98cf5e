//! Limits that a ResourceQuota requires. Containers get no others by default, because no limit suits every etcd. Pure.

use std::collections::BTreeMap;

use api::quantity;
use k8s_openapi::{
    api::core::v1::{Container, LimitRange, ResourceQuota},
    apimachinery::pkg::api::resource::Quantity,
};

/// Amounts by the name of their resource.
pub(super) type Limits = BTreeMap<String, Quantity>;

/// Whether the quota refuses Druid's pods unless each container has a limit of this resource.
pub(super) fn requires(quota: &ResourceQuota, resource: &str, priority_class: Option<&str>) -> bool {
    let Some(spec) = &quota.spec else {
        return false;
    };
    let is_in_scope = |scope: &str, operator: &str, values: &[String]| {
        let is_listed = values.iter().any(|value| Some(value.as_str()) == priority_class);
        match (scope, operator) {
            ("NotTerminating" | "NotBestEffort", _) => true,
            ("PriorityClass", "In") => is_listed,
            ("PriorityClass", "NotIn") => !is_listed,
            ("PriorityClass", _) => priority_class.is_some() == (operator == "Exists"),
            _ => false,
        }
    };
    let selectors = spec.scope_selector.iter();
    let mut terms = selectors.flat_map(|selector| selector.match_expressions.iter().flatten());
    spec.hard
        .as_ref()
        .is_some_and(|hard| hard.contains_key(&format!("limits.{resource}")))
        && spec
            .scopes
            .iter()
            .flatten()
            .all(|scope| is_in_scope(scope, "Exists", &[]))
        && terms.all(|term| {
            is_in_scope(
                &term.scope_name,
                &term.operator,
                term.values.as_deref().unwrap_or_default(),
            )
        })
}

/// Whether the range gives containers a limit of this resource.
pub(super) fn fills_in(range: &LimitRange, resource: &str) -> bool {
    let items = range.spec.iter().flat_map(|spec| &spec.limits);
    let mut defaults = items.filter_map(|item| item.default.as_ref());
    defaults.any(|defaults| defaults.contains_key(resource))
}

/// Adds the limits that the container lacks. None is below its request, which Kubernetes would refuse.
pub(super) fn add_missing(container: &mut Container, limits: &Limits) {
    for (resource, default) in limits {
        let resources = container.resources.get_or_insert_default();
        let request = resources
            .requests
            .as_ref()
            .and_then(|requests| requests.get(resource));
        let limit = request
            .filter(|request| quantity::is_less(default, request))
            .unwrap_or(default);
        let own = resources.limits.get_or_insert_default();
        own.entry(resource.clone()).or_insert_with(|| limit.clone());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_quota_only_counts_for_its_scopes() {
        let class = |operator| {
            let term = json!({"scopeName": "PriorityClass", "operator": operator, "values": ["high"]});
            json!({"scopeSelector": {"matchExpressions": [term]}})
        };
        for (mut spec, expected) in [
            (json!({}), [true, true]),
            (json!({"scopes": ["NotTerminating"]}), [true, true]),
            (json!({"scopes": ["Terminating"]}), [false, false]),
            (json!({"scopes": ["PriorityClass"]}), [false, true]),
            (class("In"), [false, true]),
            (class("NotIn"), [true, false]),
        ] {
            spec["hard"] = json!({"limits.cpu": "8", "requests.memory": "8Gi"});
            let quota: ResourceQuota = from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(
                [None, Some("high")].map(|class| requires(&quota, "cpu", class)),
                expected,
                "{spec}"
            );
            assert!(!requires(&quota, "memory", None));
        }
    }

    #[test]
    fn own_limits_and_larger_requests_win() {
        let defaults: Limits = from_value(json!({"cpu": "500m"})).unwrap();
        for (resources, expected) in [
            (json!({"requests": {"cpu": "50m"}}), "500m"),
            (json!({"requests": {"cpu": "0.6"}}), "0.6"),
            (json!({"limits": {"cpu": "100m"}}), "100m"),
        ] {
            let mut container: Container =
                from_value(json!({"name": "etcd", "resources": resources})).unwrap();
            add_missing(&mut container, &defaults);
            assert_eq!(
                json!(container.resources.unwrap().limits),
                json!({"cpu": expected})
            );
        }
    }
}
