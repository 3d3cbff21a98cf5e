//! Waits for the switch of etcd's authentication, which the stewards carry out by themselves, and reports logins that etcd
//! refuses.

use std::sync::Arc;

use api::{
    capability::Capability,
    conditions::{
        member::{LOCKED_OUT, LOGIN_ACCEPTED, LOGIN_REFUSED},
        member_summary::{POD_MISSING, SILENT},
    },
    v1alpha1::{Etcd, EtcdMember, EtcdMemberStatus, MemberAuthentication, find_condition},
};
use kube::ResourceExt as _;

use super::capabilities;
use crate::model::progress::Progress;

/// `None` if authentication is as the spec wants it, and the stewards get in with the login that it gives.
pub(super) fn progress(etcd: &Etcd, members: &[Arc<EtcdMember>]) -> Option<Progress> {
    refusal(etcd, members, LOCKED_OUT).or_else(|| match switch(etcd, members) {
        blocked @ Some(Progress::Blocked { .. }) => blocked,
        waiting => refusal(etcd, members, LOGIN_REFUSED).or(waiting),
    })
}

/// The first refusal with this reason. The report of a member that is gone may be outdated.
fn refusal(etcd: &Etcd, members: &[Arc<EtcdMember>], reason: &'static str) -> Option<Progress> {
    let is_gone = |member: &EtcdMember| {
        let mut summaries = etcd.status.iter().flat_map(|status| &status.members);
        let summary = summaries.find(|summary| summary.name == member.name_any());
        summary
            .is_some_and(|summary| summary.reason == POD_MISSING || SILENT.contains(&summary.reason.as_str()))
    };
    members
        .iter()
        .filter(|member| !is_gone(member))
        .find_map(|member| {
            let login = find_condition(&member.status.as_ref()?.conditions, LOGIN_ACCEPTED)?;
            (login.reason == reason).then(|| Progress::Blocked {
                code: reason,
                description: login.message.clone(),
            })
        })
}

/// `None` once a member has the wanted state. The others have it too, or will when they are back.
fn switch(etcd: &Etcd, members: &[Arc<EtcdMember>]) -> Option<Progress> {
    let mut states = members.iter().filter_map(|member| member.status.as_ref());
    let is_enabled = |status: &EtcdMemberStatus| status.authentication == Some(MemberAuthentication::Enabled);
    let Some(wanted) = etcd.spec.etcd.authentication else {
        // The Etcd was created again without the field, so only the existing volumes have a password.
        let is_forgotten = etcd.spec.etcd.auth_secret_ref.is_none() && states.any(is_enabled);
        return is_forgotten.then(|| Progress::Blocked {
            code: "AuthenticationUnset",
            description: "the data has authentication on, and a member with a new volume couldn't join: set \
                          spec.etcd.authentication to true or false"
                .to_owned(),
        });
    };
    let outdated = capabilities::wait_for(etcd, members, Capability::ManageUsers, "spec.etcd.authentication");
    let is_switched = members.is_empty() || states.any(|status| is_enabled(status) == wanted);
    let step = if wanted {
        "on, once all stewards have their password, and the cluster has no foreign voters"
    } else {
        "off"
    };
    let waiting = || Progress::WaitingForMembers(format!("authentication is being switched {step}"));
    outdated.or_else(|| (!is_switched).then(waiting))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_refused_login_is_an_error_unless_its_member_is_gone() {
        for (reason, summary, expected) in [
            (LOCKED_OUT, "Serving", Some(LOCKED_OUT)),
            (LOGIN_REFUSED, "Serving", Some(LOGIN_REFUSED)),
            (LOCKED_OUT, "LeaseExpired", None),
        ] {
            let status = json!({"members": [{"name": "a", "status": "Ready", "reason": summary}]});
            let etcd = json!({"metadata": {}, "spec": {"replicas": 1}, "status": status});
            let conditions =
                json!([{"type": LOGIN_ACCEPTED, "status": "False", "reason": reason, "message": "why"}]);
            let member = json!({"metadata": {"name": "a"}, "status": {"conditions": conditions}});
            let members = [Arc::new(serde_json::from_value(member).unwrap())];
            let expected = expected.map(|code| Progress::Blocked {
                code,
                description: "why".to_owned(),
            });
            assert_eq!(
                progress(&serde_json::from_value(etcd).unwrap(), &members),
                expected
            );
        }
    }

    #[test]
    fn the_spec_and_the_members_have_to_agree() {
        for (config, state, expected) in [
            (json!({}), Value::Null, "none"),
            (json!({}), json!("Enabled"), "AuthenticationUnset"),
            (
                json!({"authSecretRef": {"name": "root"}}),
                json!("Enabled"),
                "none",
            ),
            (json!({"authentication": true}), json!("Prepared"), "waiting"),
            (json!({"authentication": true}), json!("Enabled"), "none"),
            (json!({"authentication": false}), json!("Enabled"), "waiting"),
            (json!({"authentication": false}), Value::Null, "none"),
        ] {
            let etcd =
                serde_json::from_value(json!({"metadata": {}, "spec": {"replicas": 1, "etcd": config}}));
            let member = serde_json::from_value(json!({"metadata": {}, "status": {"authentication": state}}));
            let found = match progress(&etcd.unwrap(), &[Arc::new(member.unwrap())]) {
                Some(Progress::Blocked { code, .. }) => code,
                Some(_) => "waiting",
                None => "none",
            };
            assert_eq!(found, expected, "{config} {state}");
        }
    }
}
