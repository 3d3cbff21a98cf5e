//! The controller that creates a task `verifyBackups` when an Etcd's schedule of proofs is due. The task has the same
//! name each time, so that an Etcd never has more than one. The controller also removes a verdict that is about a store
//! or keys that the Etcd doesn't have any more.

use std::{sync::Arc, time::Duration};

use api::{
    Namespaced, labels, names,
    schedule::Schedule,
    takeover::TAKEN_OVER,
    v1alpha1::{
        Etcd, EtcdOpsTask, EtcdOpsTaskConfig, EtcdOpsTaskSpec, EtcdStatus, LastError, VerifyBackupsConfig,
    },
};
use async_trait::async_trait;
use jiff::Timestamp;
use kube::{
    Client, Resource as _, ResourceExt as _,
    runtime::{
        Controller,
        controller::Action,
        reflector::{ObjectRef, Store},
    },
};
use operator::{
    Context, RequestError, cache,
    children::{create, delete, is_controlled_by},
    reconcile::{self, Guarded, Reconciler},
};
use process_basics::{backoff::until, clock};

use crate::status::{
    etcd::{backup_proof, is_outdated, set_backup_proof},
    lifecycle,
};

/// The proofs of Etcds with one schedule are spread over at most this many seconds.
const MAX_WINDOW: i64 = 3600;
/// By how many seconds a proof may miss its place in the window.
const MAX_LATENESS: i64 = 120;
/// How soon an Etcd is looked at again, in the caches, while its proof is due.
const RECHECK: Duration = Duration::from_secs(5);
/// The Job's log goes with the task. The verdict stays in the Etcd.
const TASK_TTL_SECONDS: i32 = 3600;

pub(crate) async fn run(context: &Context, tasks: Store<Guarded<EtcdOpsTask>>) {
    let (etcds, changes) =
        cache::watch_trimmed(context.watched(), cache::everything(), &context.readiness, trim);
    let scheduler = ProofScheduler {
        client: context.client.clone(),
        tasks,
    };
    reconcile::run(
        "proof",
        Controller::for_stream(changes, etcds),
        scheduler,
        context,
    )
    .await;
}

struct ProofScheduler {
    client: Client,
    tasks: Store<Guarded<EtcdOpsTask>>,
}

#[async_trait]
impl Reconciler for ProofScheduler {
    type Error = RequestError;
    type Object = Etcd;

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, RequestError> {
        if backup_proof(&etcd).is_some_and(|proof| is_outdated(proof, &etcd)) {
            set_backup_proof(&self.client, &etcd, None).await?;
            return Ok(Action::await_change());
        }
        let key = ObjectRef::new(&names::proof_task(&etcd.name_any())).within(&etcd.namespace_any());
        let last = self.tasks.get(&key);
        let last = last.as_ref().and_then(|task| task.0.as_ref().ok());
        let now = clock::now();
        let Some(start) = next_start(&etcd, last, now) else {
            return Ok(Action::await_change());
        };
        if start > now {
            return Ok(Action::requeue(until(start)));
        }
        match last {
            None => {
                create(&self.client, &task(&etcd)).await?;
            }
            Some(last) if lifecycle::is_finished(last) && is_controlled_by(last, &*etcd) => {
                delete(&self.client, last).await?;
            }
            Some(_) => {}
        }
        Ok(Action::requeue(RECHECK))
    }
}

/// When the Etcd's next proof starts. `None` if no proof is scheduled in the Etcd's current state.
fn next_start(etcd: &Etcd, last: Option<&EtcdOpsTask>, now: Timestamp) -> Option<Timestamp> {
    let lacks_stewards = etcd.is_of_etcd_druid() || etcd.outdated_steward().is_some();
    if etcd.metadata.deletion_timestamp.is_some() || lacks_stewards || etcd.recovery().is_some() {
        return None;
    }
    let schedule = etcd.proof_schedule()?;
    let times = [
        etcd.creation_timestamp(),
        backup_proof(etcd).map(|proof| proof.last_attempt_time.clone()),
        last.and_then(EtcdOpsTask::creation_timestamp),
    ];
    spread(&schedule, times.into_iter().flatten().max()?.0, etcd.seed(), now)
}

/// When the first proof after `last` starts.
///
/// `seed` gives each Etcd a fixed offset in a window after the scheduled time, so that a fleet's proofs don't start at
/// once. A proof that has missed its time takes the same offset in a later window, so that they don't start at once
/// after an outage either.
fn spread(schedule: &Schedule, last: Timestamp, seed: u64, now: Timestamp) -> Option<Timestamp> {
    let due = schedule.next_after(last)?;
    let window = (schedule.next_after(due)?.duration_since(due).as_secs() / 2).clamp(1, MAX_WINDOW);
    let place = due.as_second() + seed.cast_signed().rem_euclid(window);
    let earliest = (now.as_second() - MAX_LATENESS).max(place);
    Timestamp::from_second(earliest + (place - earliest).rem_euclid(window)).ok()
}

fn task(etcd: &Etcd) -> EtcdOpsTask {
    let spec = EtcdOpsTaskSpec {
        config: EtcdOpsTaskConfig {
            verify_backups: Some(VerifyBackupsConfig {}),
            ..EtcdOpsTaskConfig::default()
        },
        ttl_seconds_after_finished: TASK_TTL_SECONDS,
        etcd_name: Some(etcd.name_any()),
        timeout_seconds: None,
        intent_generation: None,
    };
    let mut task = EtcdOpsTask::new(&names::proof_task(&etcd.name_any()), spec);
    task.metadata.namespace = etcd.namespace();
    task.labels_mut()
        .insert(labels::OWNED_BY.to_owned(), etcd.name_any());
    task.owner_references_mut().extend(etcd.controller_owner_ref(&()));
    task
}

/// Removes the fields that a reconcile doesn't read, to save memory in the cache.
fn trim(etcd: &mut Etcd) {
    (etcd.metadata.annotations, etcd.metadata.labels) = (None, None);
    let has_proofs = etcd.proof_schedule().is_some() || backup_proof(etcd).is_some();
    let backup = std::mem::take(&mut etcd.spec).backup;
    if has_proofs {
        etcd.spec.backup = backup;
    }
    etcd.status = etcd.status.take().filter(|_| has_proofs).map(|mut status| {
        status
            .conditions
            .retain(|condition| condition.type_ == TAKEN_OVER);
        status.last_errors.retain(LastError::is_outdated_steward);
        EtcdStatus {
            conditions: status.conditions,
            last_errors: status.last_errors,
            recovery: status.recovery,
            backup_proof: status.backup_proof,
            backup_secrets: status.backup_secrets,
            newest_backups: status.newest_backups,
            default_schedules: status.default_schedules,
            ..EtcdStatus::default()
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn time(day_and_time: &str) -> Timestamp {
        format!("2026-01-{day_and_time}:00Z").parse().unwrap()
    }

    fn etcd(uid: u32, store: &Value, status: &Value) -> Etcd {
        let mut etcd = serde_json::from_value(json!({
            "metadata": {"name": "t1", "uid": uid.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"replicas": 1, "backup": {"store": store, "proof": {"schedule": "0 3 * * *"}}},
            "status": status,
        }))
        .unwrap();
        trim(&mut etcd);
        etcd
    }

    #[test]
    fn a_fleet_is_spread_over_an_hour_also_after_an_outage() {
        for now in [time("01T03:00"), time("09T17:20")] {
            let mut by_minute = std::collections::BTreeMap::new();
            for uid in 0..600 {
                let etcd = etcd(uid, &json!({"provider": "S3"}), &json!({}));
                let start = next_start(&etcd, None, now).unwrap();
                assert_eq!(next_start(&etcd, None, start), Some(start));
                *by_minute
                    .entry(start.duration_since(now).as_mins().max(0))
                    .or_insert(0) += 1;
            }
            assert!(
                by_minute
                    .iter()
                    .all(|(minute, count)| *minute < 60 && *count < 60),
                "{by_minute:?}"
            );
        }
    }

    #[test]
    fn the_default_schedule_applies_unless_proofs_are_switched_off() {
        for (proof, day) in [(json!(null), Some("04")), (json!({"enabled": false}), None)] {
            let mut etcd = serde_json::from_value(json!({
                "metadata": {"name": "t1", "creationTimestamp": "2026-01-01T00:00:00Z"},
                "spec": {"replicas": 1, "backup": {"store": {"provider": "S3"}, "proof": proof}},
                "status": {"defaultSchedules": {"proof": "0 5 * * 0"}},
            }))
            .unwrap();
            trim(&mut etcd);
            let start = next_start(&etcd, None, time("01T04:00"));
            assert_eq!(
                start.map(|start| start.strftime("%d").to_string()).as_deref(),
                day
            );
        }
    }

    #[test]
    fn each_scheduled_time_gets_one_proof_if_there_is_a_store() {
        let (store, now) = (json!({"provider": "S3"}), time("01T04:00"));
        let tomorrow = Some(time("02T03:00"))..Some(time("02T04:00"));
        let proof =
            json!({"verdict": "Inconclusive", "message": "", "lastAttemptTime": "2026-01-01T03:59:00Z"});
        assert!(tomorrow.contains(&next_start(
            &etcd(0, &store, &json!({"backupProof": proof})),
            None,
            now
        )));

        let unproven = etcd(0, &store, &json!({}));
        let mut running = task(&unproven);
        running.metadata.creation_timestamp =
            serde_json::from_value(proof["lastAttemptTime"].clone()).unwrap();
        assert!(tomorrow.contains(&next_start(&unproven, Some(&running), now)));
        assert_eq!(next_start(&etcd(0, &Value::Null, &json!({})), None, now), None);
    }
}
