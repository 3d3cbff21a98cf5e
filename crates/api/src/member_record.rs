//! Decides which object has a member's record: its EtcdMember, or its Lease of the same name.
//!
//! With the feature gate `EtcdMember` off, a member reports in annotations of its Lease. All readers get the record
//! from this module, in the form of an EtcdMember, so they needn't know the gate. See
//! docs/design/0030-reports-in-leases.md.
//!
//! # Invariants
//!
//! - A member has at most one valid record, even while the gate is being switched and both objects exist. The Lease
//!   wins whenever it has a status. A steward that returns to its EtcdMember writes that first, and only then removes
//!   the status from the Lease.
//! - A record that can't be decoded is an error, never an empty record. Otherwise a member that has had data would look
//!   like a new one.
//!
//! # Example
//!
//! The gate is switched off. The etcd-controller writes its orders to the Lease of `main-0`, but the EtcdMember remains
//! the record, because the Lease has no status yet. The steward then copies its status to the Lease. From that write
//! on, readers get the Lease and ignore the outdated EtcdMember.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    Resource as _, ResourceExt as _,
    core::{DeserializeGuard, error_boundary::InvalidObject},
};

use crate::{
    annotations::MemberOrders,
    labels::{OWNED_BY, PART_OF, annotation},
    v1alpha1::{EtcdMember, EtcdMemberSpec, EtcdMemberStatus},
};

/// An EtcdMember, or why it can't be decoded.
pub type Record = DeserializeGuard<EtcdMember>;

/// How many of the newest transitions a status in a Lease keeps. Each heartbeat writes the whole Lease again.
const MAX_TRANSITIONS: usize = 5;

/// Whether a member reports in its Lease.
pub fn has_status(lease: &Lease) -> bool {
    lease.annotations().contains_key(annotation::MEMBER_STATUS)
}

/// Whether a Lease is meant to be a member's record: it has a status, or the etcd-controller has written orders to it.
pub fn is_record(lease: &Lease) -> bool {
    has_status(lease) || MemberOrders::of(lease).config_hash.is_some()
}

/// Chooses a member's record from its EtcdMember and its Lease. `None` if neither is a record.
pub fn choose<R: From<Record>>(member: Option<R>, lease: Option<&Lease>) -> Option<R> {
    match lease {
        Some(lease) if has_status(lease) || (member.is_none() && is_record(lease)) => {
            Some(of_lease(lease).into())
        }
        _ => member,
    }
}

/// The records of all members that have one of these EtcdMembers or Leases, by namespace and name.
pub fn merge<'a>(members: Vec<Arc<Record>>, leases: impl IntoIterator<Item = &'a Lease>) -> Vec<Arc<Record>> {
    let id = |metadata: &ObjectMeta| (metadata.namespace.clone(), metadata.name.clone());
    let members = members.into_iter().map(|member| (id(member.meta()), member));
    let mut records: BTreeMap<_, _> = members.collect();
    for lease in leases {
        let id = id(&lease.metadata);
        let record = choose(records.remove(&id), Some(lease));
        records.extend(record.map(|record| (id, record)));
    }
    records.into_values().collect()
}

/// Encodes a status as the value of [`annotation::MEMBER_STATUS`], without its older transitions.
pub fn to_annotation(status: &EtcdMemberStatus) -> serde_json::Result<String> {
    let mut status = status.clone();
    let surplus = status.transitions.len().saturating_sub(MAX_TRANSITIONS);
    status.transitions.drain(..surplus);
    serde_json::to_string(&status)
}

/// Makes an EtcdMember of a Lease. It keeps the Lease's metadata, and so the orders in its annotations.
fn of_lease(lease: &Lease) -> Record {
    let mut metadata = lease.metadata.clone();
    let annotations = metadata.annotations.as_mut();
    let status = annotations.and_then(|annotations| annotations.remove(annotation::MEMBER_STATUS));
    if let Some(labels) = &mut metadata.labels
        && let Some(etcd) = labels.get(PART_OF).cloned()
    {
        labels.insert(OWNED_BY.to_owned(), etcd);
    }
    let status = status.map(|status| serde_json::from_str(&status)).transpose();
    DeserializeGuard(match status {
        Ok(status) => Ok(EtcdMember {
            metadata,
            spec: EtcdMemberSpec {},
            status,
        }),
        Err(error) => Err(InvalidObject {
            error: format!("annotation {}: {error}", annotation::MEMBER_STATUS),
            metadata,
        }),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        labels,
        v1alpha1::{MemberState, MemberTransition},
    };

    fn lease(annotations: &Value) -> Lease {
        let labels = json!({PART_OF: "main"});
        let metadata =
            json!({"name": "main-0", "namespace": "ns", "labels": labels, "annotations": annotations});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    fn etcd_member(id: &str) -> Arc<Record> {
        let member = json!({"metadata": {"name": "main-0", "namespace": "ns"}, "status": {"id": id}});
        Arc::new(serde_json::from_value(member).unwrap())
    }

    /// The ID in the record, or `none` for a record without a status.
    fn id(record: &Record) -> &str {
        let status = record.0.as_ref().unwrap().status.as_ref();
        status.and_then(|status| status.id.as_deref()).unwrap_or("none")
    }

    #[test]
    fn the_lease_counts_while_the_member_reports_there() {
        let status = json!({"id": "in-lease"}).to_string();
        let reported =
            lease(&json!({annotation::MEMBER_STATUS: status, annotation::WANTED_CONFIG_HASH: "h"}));
        let prepared = lease(&json!({annotation::WANTED_CONFIG_HASH: "h"}));
        let heartbeat = lease(&json!({annotation::PEER_TLS_ENABLED: "true"}));
        let member = || vec![etcd_member("in-member")];
        for (members, lease, expected) in [
            (member(), &heartbeat, "in-member"),
            (member(), &prepared, "in-member"),
            (member(), &reported, "in-lease"),
            (vec![], &heartbeat, ""),
            (vec![], &prepared, "none"),
            (vec![], &reported, "in-lease"),
        ] {
            let records = merge(members, [lease]);
            let found: Vec<_> = records.iter().map(|record| id(record)).collect();
            assert_eq!(found.concat(), expected, "{lease:?}");
        }
    }

    #[test]
    fn the_record_in_a_lease_is_that_of_a_member() {
        let mut status = EtcdMemberStatus {
            id: Some("a1".to_owned()),
            ..EtcdMemberStatus::default()
        };
        for number in 0..20 {
            status.transition(MemberTransition {
                state: MemberState::Started,
                sub_state: None,
                reason: number.to_string(),
                transition_time: None,
                message: String::new(),
            });
        }
        let annotations = json!({annotation::MEMBER_STATUS: to_annotation(&status).unwrap(), annotation::LEAVES_CLUSTER: ""});
        let record = choose(None::<Record>, Some(&lease(&annotations))).unwrap();
        let member = record.0.unwrap();
        assert!(labels::is_member_of(&member, "ns", "main"));
        let kept: Vec<_> = member.annotations().keys().map(String::as_str).collect();
        assert_eq!(kept, [annotation::LEAVES_CLUSTER]);
        let found = member.status.unwrap();
        assert_eq!((found.id, found.state), (status.id, status.state));
        assert_eq!(found.transitions, status.transitions[20 - MAX_TRANSITIONS..]);
    }

    /// A member with an unreadable record must not be mistaken for one that has recorded nothing.
    #[test]
    fn an_unreadable_record_is_an_error() {
        let record = choose(
            None::<Record>,
            Some(&lease(&json!({annotation::MEMBER_STATUS: "{"}))),
        );
        let error = record.unwrap().0.unwrap_err();
        assert_eq!(error.metadata.name.as_deref(), Some("main-0"));
        assert!(error.error.contains("member-status"), "{error}");
    }
}
