//! What a namespace requires of pods before it admits them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{LimitRange, Namespace, PodSpec, ResourceQuota};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    bounds::Bounds,
    limits::{self, Limits},
};
use crate::{
    pod::{USER, containers_mut},
    request::{RequestError, request_error},
};

/// Annotations of a namespace with the IDs that OpenShift has assigned to it: `<first>/<count>` or `<first>-<last>`.
const USER_RANGE: &str = "openshift.io/sa.scc.uid-range";
const GROUP_RANGES: &str = "openshift.io/sa.scc.supplemental-groups";

/// The changes that a pod needs to be admitted. The default changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Admission {
    pub(super) user: User,
    /// For containers that have none.
    pub(super) limits: Limits,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bounds: Option<Bounds>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum User {
    #[default]
    Fixed,
    Unset,
    /// The IDs that OpenShift would fill in. They are named, because it fills in none for privileged namespaces and
    /// ServiceAccounts, and etcd's image would then ask for root.
    Assigned {
        user: i64,
        group: i64,
    },
}

impl Admission {
    pub fn adapt(&self, pod: &mut PodSpec) {
        for container in containers_mut(pod) {
            limits::add_missing(container, &self.limits);
        }
        if let Some(bounds) = &self.bounds {
            bounds.apply(pod);
        }
        let (user, group) = match self.user {
            User::Fixed => return,
            User::Unset => (None, None),
            User::Assigned { user, group } => (Some(user), Some(group)),
        };
        // The files of a Local store belong to the fixed user. Such a pod needs privileges anyway, as one of root does.
        let has_local_store = pod
            .volumes
            .iter()
            .flatten()
            .any(|volume| volume.host_path.is_some());
        let security = pod.security_context.get_or_insert_default();
        if security.run_as_user == Some(USER) && !has_local_store {
            (security.run_as_user, security.run_as_group, security.fs_group) = (user, group, group);
        }
    }
}

pub(super) async fn assigned_user(client: &Client, namespace: &str) -> Result<User, RequestError> {
    let namespace = Api::<Namespace>::all(client.clone()).get_opt(namespace).await;
    let namespace = unless_forbidden(namespace, "read the namespace")?;
    let user = namespace.and_then(|namespace| user_in(namespace.annotations()));
    Ok(user.unwrap_or_default())
}

fn user_in(annotations: &BTreeMap<String, String>) -> Option<User> {
    let first = |key: &str| {
        annotations
            .get(key)?
            .split(['/', '-'])
            .next()?
            .parse::<i64>()
            .ok()
    };
    let user = first(USER_RANGE)?;
    let group = first(GROUP_RANGES).unwrap_or(user);
    Some(User::Assigned { user, group })
}

/// The limits that a ResourceQuota requires, and that no LimitRange fills in.
pub(super) async fn required_limits(
    client: &Client,
    namespace: &str,
    priority_class: Option<&str>,
    mut limits: Limits,
) -> Result<Limits, RequestError> {
    let all = ListParams::default();
    let quotas = Api::<ResourceQuota>::namespaced(client.clone(), namespace)
        .list(&all)
        .await;
    let quotas = unless_forbidden(quotas.map(|list| list.items), "list ResourceQuotas")?;
    limits.retain(|resource, _| {
        quotas
            .iter()
            .any(|quota| limits::requires(quota, resource, priority_class))
    });
    without_filled_in(client, namespace, limits).await
}

/// The limits that no LimitRange fills in.
pub(super) async fn without_filled_in(
    client: &Client,
    namespace: &str,
    mut limits: Limits,
) -> Result<Limits, RequestError> {
    if !limits.is_empty() {
        let ranges = Api::<LimitRange>::namespaced(client.clone(), namespace)
            .list(&ListParams::default())
            .await;
        let ranges = unless_forbidden(ranges.map(|list| list.items), "list LimitRanges")?;
        limits.retain(|resource, _| !ranges.iter().any(|range| limits::fills_in(range, resource)));
    }
    Ok(limits)
}

/// Roles that were written for an earlier version lack these rights. Pods then stay as that version made them.
fn unless_forbidden<T: Default>(result: kube::Result<T>, action: &'static str) -> Result<T, RequestError> {
    match result {
        Err(kube::Error::Api(status)) if status.is_forbidden() => {
            warn!(
                "pods aren't adapted to the user IDs or resource limits that their namespace requires: this \
                 controller needs permission to {action}"
            );
            Ok(T::default())
        }
        result => result.map_err(request_error(action)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::pod_security;

    #[test]
    fn the_first_ids_of_the_ranges_are_used() {
        let mut annotations = BTreeMap::new();
        assert_eq!(user_in(&annotations), None);
        annotations.insert(USER_RANGE.to_owned(), "500/10".to_owned());
        assert_eq!(
            user_in(&annotations),
            Some(User::Assigned {
                user: 500,
                group: 500
            })
        );
        annotations.insert(GROUP_RANGES.to_owned(), "700-709,900/10".to_owned());
        assert_eq!(
            user_in(&annotations),
            Some(User::Assigned {
                user: 500,
                group: 700
            })
        );
    }

    #[test]
    fn pods_of_root_and_of_local_stores_keep_their_user() {
        let local = json!([{"name": "store", "hostPath": {"path": "/backups"}}]);
        for (as_root, volumes, expected) in [
            (false, json!([]), None),
            (true, json!([]), Some(0)),
            (false, local, Some(USER)),
        ] {
            let mut pod = PodSpec {
                security_context: Some(pod_security(as_root)),
                volumes: serde_json::from_value(volumes).unwrap(),
                ..PodSpec::default()
            };
            let admission = Admission {
                user: User::Unset,
                ..Admission::default()
            };
            admission.adapt(&mut pod);
            let found = pod.security_context.unwrap();
            assert_eq!(
                [found.run_as_user, found.run_as_group, found.fs_group],
                [expected; 3]
            );
        }
    }
}
