//! Decides whether a cluster stays with its operator or switches to the other one, and makes the conditions that say
//! so. Pure.

use std::time::Duration;

use api::{
    takeover::{OPERATOR_LABEL, Operator, SOLE_OPERATOR, TAKEN_OVER, is_pod_of_etcd_druid},
    v1alpha1::{
        Condition,
        ConditionStatus::{self, False, True, Unknown},
        Etcd,
    },
};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use reason_codes::Reason;

use super::{
    checks::{Situation, changed_fields, differences, is_settled, unusable_images},
    record::{Phase, Record},
};
use crate::model::progress::{RESYNC_INTERVAL, RETRY_AFTER};

/// How often obstacles are checked while nobody has asked for the takeover. No watch reports some of them.
const RECHECK_AFTER: Duration = Duration::from_mins(1);

/// Which operator runs a cluster.
pub(crate) enum Stage {
    /// The cluster is Druid's, and is reconciled as any other.
    Own,
    /// Nothing may be written to the cluster's objects. Look again after this time.
    Watched(Duration),
    /// A takeover or a hand-back is under way, and nothing blocks it.
    Switching(Box<OperatorSwitch>),
}

/// A takeover or a hand-back that may take its next step.
pub(crate) struct OperatorSwitch {
    /// The record of the switch. Its phase gives the direction.
    pub(crate) record: Record,
    pub(crate) set: StatefulSet,
    /// Whether the snapshot before the switch is still to be taken.
    pub(crate) needs_snapshot: bool,
    /// Whether no pod of the previous operator exists, or can still be created.
    pub(crate) has_only_new_pods: bool,
}

/// The stage, and the condition `TakenOver` that reports it.
type Decision = (Stage, Option<Condition>);

/// Decides on the stage. A switch that is under way comes before any new one, whatever the label asks for.
pub(crate) fn decide(etcd: &Etcd, seen: &Situation) -> Decision {
    let wants_hand_back = etcd.wanted_operator() == Some(Operator::EtcdDruid);
    match (&seen.set, &seen.record) {
        _ if let Some(field) = etcd.spec.external_members_field() => {
            let message = format!(
                "Druid doesn't support {field}, and does nothing for this Etcd: run it with etcd-druid, in a \
                 Kubernetes cluster without Druid"
            );
            (
                Stage::Watched(RESYNC_INTERVAL),
                Some(condition(False, Reason::MembersExternallyManaged, &message)),
            )
        }
        (Some(set), Some(record)) if record.phase != Phase::TakenOver => under_way(etcd, seen, set, record),
        (Some(set), _) if seen.has_etcd_druid_template() && !wants_hand_back => {
            before_takeover(etcd, seen, set)
        }
        (Some(_), _) if seen.has_etcd_druid_template() => left_alone(),
        // Without a StatefulSet, the label leaves the Etcd to etcd-druid. A cluster that Druid runs is exempt, because
        // its StatefulSet is missing for a moment while its volumes are enlarged.
        (None, None) if wants_hand_back && !is_complete(etcd) => left_alone(),
        (Some(set), Some(record)) if wants_hand_back => before_hand_back(etcd, seen, set, record),
        (Some(_), None) if wants_hand_back => {
            let message = "the cluster was never managed by etcd-druid, or no longer runs etcd 3.5, so it can't \
                be handed back: move the data with a backup";
            (
                Stage::Own,
                Some(condition(True, Reason::HandBackBlocked, message)),
            )
        }
        (None, _) if etcd.is_of_etcd_druid() && etcd.wanted_operator() != Some(Operator::Druid) => blocked(
            etcd,
            &[format!(
                "the StatefulSet is missing: let etcd-druid create it, or set the label {OPERATOR_LABEL}=druid"
            )],
        ),
        // The cluster was never etcd-druid's, so it gets no condition.
        (_, None) if etcd.condition(TAKEN_OVER).is_none() => (Stage::Own, None),
        (set, _) if is_complete(etcd) || set.as_ref().is_some_and(is_settled) => (
            Stage::Own,
            Some(condition(
                True,
                Reason::TakeoverComplete,
                "Druid runs the cluster",
            )),
        ),
        _ => (
            Stage::Own,
            Some(condition(
                Unknown,
                Reason::MembersStarting,
                "not all of Druid's pods are ready yet",
            )),
        ),
    }
}

/// The condition `SoleOperator`, if etcd-druid runs beside Druid or has done so. `is_druids` is false for a cluster
/// that is left to etcd-druid, which gets no such condition.
pub(crate) fn sole_operator(etcd: &Etcd, is_druids: bool, now: Timestamp) -> Option<Condition> {
    let (status, why, message) = if is_druids && etcd.is_watched_by_etcd_druid(now) {
        let message = "etcd-druid is still running, and will replace the pods when it next reconciles this Etcd: scale \
             etcd-druid to 0";
        (False, Reason::EtcdDruidRuns, message)
    } else {
        etcd.condition(SOLE_OPERATOR).filter(|_| is_druids)?;
        (
            True,
            Reason::EtcdDruidStopped,
            "etcd-druid seems to be stopped: it no longer writes the status of this Etcd",
        )
    };
    Some(Condition::new(SOLE_OPERATOR, status, why, message))
}

/// Decides for a cluster of etcd-druid. Obstacles are reported even before the label asks for the takeover.
fn before_takeover(etcd: &Etcd, seen: &Situation, set: &StatefulSet) -> Decision {
    let Some(record) = seen.new_record(etcd) else {
        return blocked(
            etcd,
            &[
                "the members' ConfigMap lacks etcd.conf.yaml: let a current etcd-druid reconcile the Etcd"
                    .to_owned(),
            ],
        );
    };
    let mut obstacles = seen.takeover_obstacles(etcd, set, &record);
    let differences = format!("What will differ: {}", differences(etcd, set, &record).join("; "));
    if !obstacles.is_empty() {
        obstacles.push(differences);
        return blocked(etcd, &obstacles);
    }
    if etcd.wanted_operator() == Some(Operator::Druid) {
        return switching(seen, set, record, true);
    }
    let message = format!("to start the takeover, set the label {OPERATOR_LABEL}=druid. {differences}");
    (
        Stage::Watched(RESYNC_INTERVAL),
        Some(condition(False, Reason::TakeoverPossible, &message)),
    )
}

/// Decides for a cluster that is to be handed back. While there are obstacles, Druid goes on running it.
fn before_hand_back(etcd: &Etcd, seen: &Situation, set: &StatefulSet, record: &Record) -> Decision {
    let mut obstacles = seen.hand_back_obstacles(etcd, set, record);
    obstacles.extend(seen.spec_error.clone());
    if !obstacles.is_empty() {
        return (
            Stage::Own,
            Some(condition(True, Reason::HandBackBlocked, &obstacles.join(". "))),
        );
    }
    // Members that have never served under Druid have no new data, and no steward that could take a snapshot.
    let needs_snapshot = seen.versions.is_some();
    switching(seen, set, record.with_phase(Phase::HandingBack), needs_snapshot)
}

/// Decides for a switch that has begun. It continues if the label is removed, and reverses if the label names the other
/// operator, unless a hand-back has become impossible.
fn under_way(etcd: &Etcd, seen: &Situation, set: &StatefulSet, record: &Record) -> Decision {
    let mut obstacles = seen.interference(etcd);
    obstacles.extend(changed_fields(etcd, set, record));
    obstacles.extend(unusable_images(etcd, record));
    if !obstacles.is_empty() {
        return blocked(etcd, &obstacles);
    }
    let phase = match etcd.wanted_operator() {
        Some(Operator::Druid) => Phase::TakingOver,
        Some(Operator::EtcdDruid) if !seen.has_outgrown_etcd_druid(set, record) => Phase::HandingBack,
        _ => record.phase,
    };
    switching(seen, set, record.with_phase(phase), false)
}

fn switching(seen: &Situation, set: &StatefulSet, record: Record, needs_snapshot: bool) -> Decision {
    let is_hand_back = record.phase == Phase::HandingBack;
    // Until the StatefulSet's controller has seen the new template, it may still create a pod from the old one.
    let has_only_new_pods = seen.has_etcd_druid_template() == is_hand_back
        && set
            .status
            .as_ref()
            .is_some_and(|status| status.observed_generation >= set.metadata.generation)
        && seen
            .pods
            .iter()
            .all(|pod| is_pod_of_etcd_druid(pod) == is_hand_back);
    let reason = if is_hand_back {
        Reason::HandingBack
    } else {
        Reason::TakingOver
    };
    let step = OperatorSwitch {
        record,
        set: set.clone(),
        needs_snapshot,
        has_only_new_pods,
    };
    (
        Stage::Switching(Box::new(step)),
        Some(condition(
            False,
            reason,
            "see status.lastOperation for the current step",
        )),
    )
}

fn left_alone() -> Decision {
    (
        Stage::Watched(RESYNC_INTERVAL),
        Some(condition(
            False,
            Reason::HandedBack,
            "Druid leaves this cluster to etcd-druid",
        )),
    )
}

fn blocked(etcd: &Etcd, obstacles: &[String]) -> Decision {
    let pause = if etcd.wanted_operator().is_some() {
        RETRY_AFTER
    } else {
        RECHECK_AFTER
    };
    (
        Stage::Watched(pause),
        Some(condition(False, Reason::TakeoverBlocked, &obstacles.join(". "))),
    )
}

fn is_complete(etcd: &Etcd) -> bool {
    etcd.condition(TAKEN_OVER).is_some_and(Condition::is_true)
}

fn condition(status: ConditionStatus, why: Reason, message: &str) -> Condition {
    Condition::new(TAKEN_OVER, status, why, message)
}
