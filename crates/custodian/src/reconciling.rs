//! Decides the condition `Reconciling`: whether a tool that has applied the Etcd has to go on waiting. Pure.
//!
//! Helm 4 and Flux judge a custom resource by the rules of kstatus. It is done when `observedGeneration` is current,
//! `Reconciling` isn't True, and `Ready` is neither False nor Unknown. `Ready` alone wouldn't do, because a cluster keeps its
//! quorum throughout a rollout, also one that fails.
//!
//! # Invariants
//!
//! - The condition is absent exactly if the checks in deploy/gitops say that the Etcd is healthy.

use api::{
    conditions::{
        ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, CLUSTER_ID_MISMATCH, NO_ALARMS, READY, RECONCILING,
    },
    v1alpha1::{Condition, ConditionStatus, LastError, find_condition},
};
use reason_codes::Reason;

use crate::cluster::ObservedCluster;

/// `conditions` are the Etcd's other ones.
pub(crate) fn assess(cluster: &ObservedCluster, conditions: &[Condition]) -> Option<Condition> {
    let errors = cluster
        .etcd
        .status
        .as_ref()
        .map_or(&[][..], |status| &status.last_errors);
    let checked = (cluster.wanted_members() > 0).then_some(conditions);
    let (reason, message) = obstacle(errors, checked, cluster.is_spec_reconciled())?;
    Some(Condition::new(
        RECONCILING,
        ConditionStatus::True,
        reason,
        message,
    ))
}

/// The reason and the message of what a tool waits for. `conditions` is `None` for an Etcd that hibernates.
fn obstacle<'a>(
    errors: &'a [LastError],
    conditions: Option<&'a [Condition]>,
    is_spec_reconciled: bool,
) -> Option<(&'a str, &'a str)> {
    let find = |type_| find_condition(conditions?, type_);
    let awaited = [READY, ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED]
        .into_iter()
        .filter_map(find)
        .find(|found| !found.is_true() && found.reason != Reason::UpdatePending);
    let alarm = find(NO_ALARMS).filter(|found| found.is_false());
    let split_brain = find(CLUSTER_ID_MISMATCH).filter(|found| found.is_true());
    // An error's description may count attempts, and a copy would cost one more write for each.
    let of_error = errors
        .first()
        .map(|error| (error.code.as_str(), "see status.lastErrors"));
    let condition = split_brain.or(alarm).or(awaited);
    let of_condition = condition.map(|found| (found.reason.as_str(), found.message.as_str()));
    let of_spec = (!is_spec_reconciled).then_some((
        Reason::NotAllMembersUpdated.as_str(),
        "the newest spec isn't fully applied yet",
    ));
    of_error.or(of_condition).or(of_spec)
}

#[cfg(test)]
mod tests {
    use api::v1alpha1::EtcdStatus;
    use serde_json::{Value, from_value};

    use super::*;

    #[test]
    fn helm_agrees_with_argo_cd_and_flux() {
        let cases = include_str!("../../../e2e/monitoring/health.yaml");
        let cases: Vec<Value> = serde_saphyr::from_str(cases).unwrap();
        for case in cases.iter().filter(|case| case["object"]["kind"] == "Etcd") {
            let status: EtcdStatus = from_value(case["object"]["status"].clone()).unwrap();
            let mut generations = status.conditions.iter().map(|found| found.observed_generation);
            let is_current =
                status.observed_generation == Some(2) && generations.all(|found| found == Some(2));
            let has_stopped =
                find_condition(&status.conditions, READY).is_some_and(|ready| ready.reason == "NotChecked");
            let hibernates = case["object"]["spec"]["replicas"] == 0 && has_stopped;
            let conditions = (!hibernates).then_some(&status.conditions[..]);
            let waits = obstacle(&status.last_errors, conditions, is_current).is_some();
            assert_eq!(waits, case["expect"][0] != "Healthy", "{}", case["name"]);
        }
    }
}
