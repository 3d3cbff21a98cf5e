//! Decides the condition `MembersSpread`: whether the quorum survives the loss of any node. Pure.

use std::collections::BTreeMap;

use api::{
    conditions::MEMBERS_SPREAD,
    quorum::spare_voters,
    v1alpha1::{Condition, ConditionStatus},
};
use reason_codes::Reason;

use crate::cluster::{ObservedCluster, ObservedMember};

/// `MembersSpread`, or `None` for one or two members, which no placement protects. While the result depends on pods that
/// have no node yet, `previous` stays, so that the condition doesn't flap in each rollout.
pub(crate) fn members_spread(cluster: &ObservedCluster, previous: Option<&Condition>) -> Option<Condition> {
    let total = cluster.members.len();
    if spare_voters(total) == 0 {
        return None;
    }
    let mut by_node = BTreeMap::<_, usize>::new();
    for node in cluster.members.iter().filter_map(ObservedMember::node) {
        *by_node.entry(node).or_default() += 1;
    }
    let scheduled: usize = by_node.values().sum();
    let (node, most) = by_node
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .unwrap_or_default();
    Some(if most > spare_voters(total) {
        let message = format!(
            "{most} of {total} members run on node {node}, so the cluster would lose its quorum if that node failed: \
             add nodes or set spec.schedulingConstraints, and then move members off that node, one at a time"
        );
        Condition::new(
            MEMBERS_SPREAD,
            ConditionStatus::False,
            Reason::MajorityOnOneNode,
            message,
        )
    } else if scheduled == total {
        Condition::new(
            MEMBERS_SPREAD,
            ConditionStatus::True,
            Reason::SpreadOverNodes,
            "the members are spread over several nodes: the quorum survives the loss of any one",
        )
    } else {
        let known = previous.filter(|previous| {
            matches!(
                Reason::parse(&previous.reason),
                Some(Reason::SpreadOverNodes | Reason::MajorityOnOneNode)
            )
        });
        known.cloned().unwrap_or_else(|| {
            Condition::new(
                MEMBERS_SPREAD,
                ConditionStatus::Unknown,
                Reason::PodsNotScheduled,
                "not all pods are scheduled",
            )
        })
    })
}
