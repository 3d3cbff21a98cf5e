//! Next steps that follow from the cause which Druid has observed. The catalog has one step for each reason, and one reason
//! may have several causes. Pure.
//!
//! # Invariants
//!
//! - A recovery gives data up, so it is only advised if a member or its data is gone.

use api::{
    Namespaced as _,
    conditions::{cause, data_volumes_ready, member, member_fault, member_summary, no_alarms, ready},
    names::STEWARD_CONTAINER,
    quantity,
    startup::MemberData,
    v1alpha1::{Alarm, Etcd, EtcdMember, EtcdSpec, MemberStatus},
};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::{Problem, Report};
use crate::{
    hint::next_step,
    reasons::{self, Subject},
    target::{path_of, summaries},
};

const MIB: u64 = 1 << 20;
/// The reasons of stores whose remedy is in the store's Secret.
const OF_SECRET: [&str; 3] = ["AccessDenied", "CredentialsUnavailable", "InvalidConfig"];

/// Replaces the catalog's step wherever more is known.
pub(super) fn sharpen(report: &mut Report, etcd: &Etcd, members: &[&EtcdMember]) {
    let still_full = members
        .iter()
        .find_map(|member| member.status.as_ref()?.still_full.as_ref());
    let database = report.db_size_bytes.unwrap_or(0);
    for problem in report.problems.iter_mut().chain(&mut report.warnings) {
        let is_full = [Alarm::NoSpace.as_str(), no_alarms::NO_SPACE].contains(&problem.reason.as_str());
        if let Some(why) = still_full.filter(|_| is_full) {
            problem.message.clone_from(why);
            problem.next_step = more_quota(etcd, database);
        } else if problem.message.contains(cause::OUT_OF_MEMORY) {
            problem.next_step = Some(more_memory(etcd, &problem.message, database));
        } else if problem.message.contains(cause::PEERS_UNREACHABLE) && do_all_members_run(etcd) {
            problem.next_step = Some(open_port(etcd));
        } else if problem.reason == ready::QUORUM_LOST && !is_any_member_gone(etcd) {
            problem.next_step = Some(
                "The members have their volumes, so nothing is lost. Remove the cause below.".to_owned(),
            );
        } else if let Some(step) = of_store(problem, etcd) {
            problem.next_step = Some(step);
        }
    }
}

fn patch(etcd: &Etcd, spec: &Value) -> String {
    let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
    format!(
        "`kubectl -n {namespace} patch etcd {name} --type merge -p '{}'`",
        json!({"spec": spec})
    )
}

fn more_quota(etcd: &Etcd, database: u64) -> Option<String> {
    let quota = etcd
        .spec
        .etcd
        .quota()
        .ok()?
        .saturating_mul(2)
        .max(database.next_power_of_two());
    let mut spec = json!({"etcd": {"quota": quantity::from_bytes(quota)}});
    if etcd.spec.room_for_database().ok()? < quota {
        spec["storageCapacity"] = json!(quantity::from_bytes(EtcdSpec::advised_storage_capacity(quota)));
    }
    Some(format!(
        "Raise the quota with {}. Or delete keys: `druidctl keys top {}` shows which fill the database.",
        patch(etcd, &spec),
        path_of(etcd)
    ))
}

/// etcd maps its whole database, and needs about as much again while it starts or sends a snapshot.
fn more_memory(etcd: &Etcd, message: &str, database: u64) -> String {
    let (field, resources, least) = if message.contains(&format!("container {STEWARD_CONTAINER}")) {
        ("backup", &etcd.spec.backup.resources, 256 * MIB)
    } else {
        (
            "etcd",
            &etcd.spec.etcd.resources,
            database.saturating_mul(2).saturating_add(256 * MIB),
        )
    };
    let limit = resources
        .as_ref()
        .and_then(|resources| quantity::bytes(resources.limits.as_ref()?.get("memory")?).ok());
    let raised = quantity::from_bytes(
        limit
            .unwrap_or(0)
            .saturating_mul(2)
            .max(least)
            .next_multiple_of(128 * MIB),
    );
    // Without a limit in the spec, the node has run out of memory, or the platform has set a limit.
    let kind = if limit.is_some() { "limits" } else { "requests" };
    format!(
        "Give it more memory with {}.",
        patch(etcd, &json!({field: {"resources": {kind: {"memory": raised}}}}))
    )
}

fn open_port(etcd: &Etcd) -> String {
    format!(
        "All members run, and have their data. Open port {} between their pods, in the nodes' firewall or in a policy that \
         `kubectl -n {} describe networkpolicies` shows.",
        etcd.spec.etcd.server_port(),
        etcd.namespace_any()
    )
}

/// Whether each member's etcd runs, so that one which can't be reached is behind a closed port.
fn do_all_members_run(etcd: &Etcd) -> bool {
    const WAITS: [&str; 3] = [member::NO_LEADER, member::NO_QUORUM, member::QUORUM_MISSING];
    summaries(etcd)
        .all(|summary| summary.status == MemberStatus::Ready || WAITS.contains(&summary.reason.as_str()))
}

fn is_any_member_gone(etcd: &Etcd) -> bool {
    let is_gone = |reason: &str| {
        MemberData::by_reason(reason).has_lost_vote() || member_summary::SILENT.contains(&reason)
    };
    let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
    let is_of_node = |code: &str| {
        [
            member_fault::NODE_NOT_READY,
            member_fault::POD_NOT_TERMINATED,
            member_fault::UNSCHEDULABLE,
        ]
        .contains(&code)
    };
    summaries(etcd).any(|summary| is_gone(&summary.reason))
        || errors.any(|error| is_of_node(&error.code))
        || etcd
            .condition(data_volumes_ready::TYPE)
            .is_some_and(|volumes| volumes.is_false())
}

/// The step for what the store has answered. A member that can't start passes the store's reason on in parentheses.
fn of_store(problem: &Problem, etcd: &Etcd) -> Option<String> {
    let is_of_store =
        |reason: &&str| reasons::all(reason).any(|(section, _)| section.subject == Subject::Store);
    let passed_on = problem.message.split(['(', ')']).filter(is_of_store).last();
    let reason = passed_on.or(Some(problem.reason.as_str()).filter(|reason| OF_SECRET.contains(reason)))?;
    let step = next_step(Subject::Store, None, reason, etcd, &problem.message)?;
    let store = match problem.about.as_str() {
        member::SECONDARY_BACKUP_READY => etcd.spec.backup.secondary.as_ref().map(|second| &second.store),
        _ => etcd.spec.backup.store.as_ref(),
    };
    let secret = store
        .and_then(|store| store.secret_ref.as_ref()?.name.as_ref())
        .filter(|_| OF_SECRET.contains(&reason));
    Some(secret.map_or_else(
        || step.clone(),
        |secret| {
            format!(
                "{step} After you have corrected Secret {secret}, run `druidctl reconcile {}`.",
                path_of(etcd)
            )
        },
    ))
}
