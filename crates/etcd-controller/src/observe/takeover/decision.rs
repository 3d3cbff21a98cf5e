//! Decides whether a cluster stays with its operator or moves, and makes the conditions that say so. Pure.

use std::time::Duration;

use api::{
    takeover::{OPERATOR_LABEL, Operator, is_pod_of_etcd_druid, sole_operator, taken_over as reason},
    v1alpha1::{
        Condition,
        ConditionStatus::{self, False, True, Unknown},
        Etcd,
    },
};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;

use super::{
    checks::{Situation, changed_fields, differences, is_settled, unusable_images},
    record::{Phase, Record},
};
use crate::model::progress::{RESYNC_INTERVAL, RETRY_AFTER};

/// How often obstacles are checked before anybody has asked for the takeover. Not all of them are watched.
const RECHECK_AFTER: Duration = Duration::from_mins(1);

pub(crate) enum Stage {
    /// The cluster is Druid's, and is reconciled as any other.
    Own,
    /// Nothing may be written to the cluster's objects. Look again after this time.
    Watched(Duration),
    Moving(Box<Move>),
}

/// A takeover or a hand-back that may take its next step.
pub(crate) struct Move {
    /// Its phase is the direction of the move.
    pub(crate) record: Record,
    pub(crate) set: StatefulSet,
    /// Whether the snapshot before the move is still to be taken.
    pub(crate) needs_snapshot: bool,
    /// Whether no pod of the other operator exists, or can still be created.
    pub(crate) has_arrived: bool,
}

type Decision = (Stage, Option<Condition>);

pub(crate) fn decide(etcd: &Etcd, seen: &Situation) -> Decision {
    let wants_back = etcd.wanted_operator() == Some(Operator::EtcdDruid);
    match (&seen.set, &seen.record) {
        _ if etcd.spec.has_external_members() => {
            let message =
                "Druid doesn't support spec.externallyManagedMemberAddresses, and does nothing for this Etcd";
            (
                Stage::Watched(RESYNC_INTERVAL),
                Some(condition(False, reason::EXTERNAL, message)),
            )
        }
        (Some(set), Some(record)) if record.phase != Phase::TakenOver => under_way(etcd, seen, set, record),
        (Some(set), _) if seen.has_their_template() && !wants_back => before_takeover(etcd, seen, set),
        (Some(_), _) if seen.has_their_template() => left_alone(),
        // Druid's own StatefulSet is missing while its volumes are enlarged.
        (None, None) if wants_back && !is_complete(etcd) => left_alone(),
        (Some(set), Some(record)) if wants_back => before_hand_back(etcd, seen, set, record),
        (Some(_), None) if wants_back => {
            let message =
                "the cluster was never etcd-druid's, or has left etcd 3.5: move the data with a backup";
            (
                Stage::Own,
                Some(condition(True, reason::HAND_BACK_BLOCKED, message)),
            )
        }
        (None, _) if etcd.is_of_etcd_druid() && etcd.wanted_operator() != Some(Operator::Druid) => blocked(
            etcd,
            &[format!(
                "the StatefulSet is missing: let etcd-druid create it, or set the label {OPERATOR_LABEL}=druid"
            )],
        ),
        (_, None) if etcd.condition(reason::TYPE).is_none() => (Stage::Own, None),
        (set, _) if is_complete(etcd) || set.as_ref().is_some_and(is_settled) => (
            Stage::Own,
            Some(condition(True, reason::COMPLETE, "Druid runs the cluster")),
        ),
        _ => (
            Stage::Own,
            Some(condition(
                Unknown,
                reason::MEMBERS_STARTING,
                "not all of Druid's pods are ready yet",
            )),
        ),
    }
}

/// The condition `SoleOperator`, if etcd-druid runs beside Druid or has done so. `is_druids` unless the cluster was left to it.
pub(crate) fn sole_operator(etcd: &Etcd, is_druids: bool, now: Timestamp) -> Option<Condition> {
    let (status, why, message) = if is_druids && etcd.is_watched_by_etcd_druid(now) {
        let message =
            "etcd-druid runs, and replaces the pods at its next reconcile of this Etcd: scale it to 0";
        (False, sole_operator::RUNS, message)
    } else {
        etcd.condition(sole_operator::TYPE).filter(|_| is_druids)?;
        (
            True,
            sole_operator::STOPPED,
            "etcd-druid no longer writes the status",
        )
    };
    Some(Condition::new(sole_operator::TYPE, status, why, message))
}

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
    let mut obstacles = seen.against_takeover(etcd, set, &record);
    let differences = format!("What will differ: {}", differences(etcd, set, &record).join("; "));
    if !obstacles.is_empty() {
        obstacles.push(differences);
        return blocked(etcd, &obstacles);
    }
    if etcd.wanted_operator() == Some(Operator::Druid) {
        return moving(seen, set, record, true);
    }
    let message = format!("the label {OPERATOR_LABEL}=druid starts the takeover. {differences}");
    (
        Stage::Watched(RESYNC_INTERVAL),
        Some(condition(False, reason::POSSIBLE, &message)),
    )
}

fn before_hand_back(etcd: &Etcd, seen: &Situation, set: &StatefulSet, record: &Record) -> Decision {
    let mut obstacles = seen.against_hand_back(etcd, set, record);
    obstacles.extend(seen.spec_error.clone());
    if !obstacles.is_empty() {
        return (
            Stage::Own,
            Some(condition(True, reason::HAND_BACK_BLOCKED, &obstacles.join(". "))),
        );
    }
    // Members that have never served under Druid have no new data, and no steward that could take a snapshot.
    moving(
        seen,
        set,
        record.with_phase(Phase::HandingBack),
        seen.versions.is_some(),
    )
}

/// A move goes on without the label, and turns round with the other one.
fn under_way(etcd: &Etcd, seen: &Situation, set: &StatefulSet, record: &Record) -> Decision {
    let mut obstacles = seen.interference(etcd);
    obstacles.extend(changed_fields(etcd, set, record));
    obstacles.extend(unusable_images(etcd, record));
    if !obstacles.is_empty() {
        return blocked(etcd, &obstacles);
    }
    let phase = match etcd.wanted_operator() {
        Some(Operator::Druid) => Phase::TakingOver,
        Some(Operator::EtcdDruid) if !seen.is_way_back_closed(set, record) => Phase::HandingBack,
        _ => record.phase,
    };
    moving(seen, set, record.with_phase(phase), false)
}

fn moving(seen: &Situation, set: &StatefulSet, record: Record, needs_snapshot: bool) -> Decision {
    let goes_back = record.phase == Phase::HandingBack;
    let has_arrived = seen.has_their_template() == goes_back
        && set
            .status
            .as_ref()
            .is_some_and(|status| status.observed_generation >= set.metadata.generation)
        && seen.pods.iter().all(|pod| is_pod_of_etcd_druid(pod) == goes_back);
    let reason = if goes_back {
        reason::HANDING_BACK
    } else {
        reason::TAKING_OVER
    };
    let step = Move {
        record,
        set: set.clone(),
        needs_snapshot,
        has_arrived,
    };
    (
        Stage::Moving(Box::new(step)),
        Some(condition(
            False,
            reason,
            "status.lastOperation has the current step",
        )),
    )
}

fn left_alone() -> Decision {
    (
        Stage::Watched(RESYNC_INTERVAL),
        Some(condition(
            False,
            reason::HANDED_BACK,
            "the cluster is left to etcd-druid",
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
        Some(condition(False, reason::BLOCKED, &obstacles.join(". "))),
    )
}

fn is_complete(etcd: &Etcd) -> bool {
    etcd.condition(reason::TYPE).is_some_and(Condition::is_true)
}

fn condition(status: ConditionStatus, why: &str, message: &str) -> Condition {
    Condition::new(reason::TYPE, status, why, message)
}
