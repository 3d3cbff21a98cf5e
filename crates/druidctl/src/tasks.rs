//! The commands that create an EtcdOpsTask, and follow it.

pub(crate) mod copy;
pub(crate) mod maintenance;
pub(crate) mod recover;
pub(crate) mod restore_keys;
pub(crate) mod rewind;
pub(crate) mod snapshot;

use std::collections::BTreeSet;

use api::{
    conditions::task as condition,
    names,
    v1alpha1::{self, EtcdOpsTask, TaskResult, TaskState, find_condition},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{
    ResourceExt as _,
    api::{ObjectMeta, PostParams},
};
use serde_json::{Value, json};
use user_input::time_flags::{self, RestorePoint};

use crate::{
    error::{Outcome, Result, io_error, refuse, request_error},
    hint,
    output::{
        self, Format,
        page::{Page, Tone},
    },
    progress::{Progress, watch},
    reasons::Subject,
    target::Target,
};

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct Mode {
    /// Print the manifest of the task, and create nothing.
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the task is created, without waiting for it.
    #[arg(long)]
    no_wait: bool,
    /// Print the task as json or yaml.
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        value_enum,
        default_value_t,
        hide_possible_values = true,
        hide_default_value = true
    )]
    output: Format,
}

impl Mode {
    /// Prints the task, if a flag asks for it.
    fn print_for_programs(self, mut task: EtcdOpsTask) -> Result<()> {
        if self.dry_run || !self.output.is_for_people() {
            task.metadata.managed_fields = None;
            output::print(&self.output.encode(&task)?)?;
        }
        Ok(())
    }
}

/// What the commands for tasks have in common.
#[derive(Debug, clap::Args)]
pub(crate) struct TaskArgs {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    pub(crate) name: String,
    /// Time after which the task fails, like 10m. The default depends on the type of the task.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::seconds::<i32, 1>)]
    timeout: Option<i32>,
    #[command(flatten)]
    mode: Mode,
}

impl TaskArgs {
    /// Runs a task with this `spec.config`. `verb` becomes a part of its name.
    pub(crate) async fn run(&self, target: &Target, verb: &str, config: &Value) -> Result<Outcome> {
        submit(
            target,
            manifest(&target.name, verb, config, self.timeout)?,
            self.mode,
        )
        .await
    }

    /// Runs a task that only finds out what there is to choose. `None` if it has failed.
    async fn look(&self, target: &Target, config: &Value) -> Result<Option<TaskResult>> {
        let ended = self.look_task(target, config).await?;
        Ok(ended.and_then(|task| Some(task.status?.result)))
    }

    /// Like [`Self::look`], with the whole task.
    async fn look_task(&self, target: &Target, config: &Value) -> Result<Option<EtcdOpsTask>> {
        let created = create(target, &manifest(&target.name, "look", config, self.timeout)?).await?;
        let (ended, shown) = follow(target, &created.name_any()).await?;
        if outcome(&ended) != Some(Outcome::Success) {
            show_end(target, &ended, &shown).await;
            return Ok(None);
        }
        Ok(Some(ended))
    }
}

fn manifest(etcd: &str, verb: &str, config: &Value, timeout: Option<i32>) -> Result<EtcdOpsTask> {
    // Two dashes, and the five characters that the API server adds.
    let room = names::MAX_JOB_TASK_NAME - verb.len() - 7;
    let spec = json!({"etcdName": etcd, "config": config, "timeoutSeconds": timeout});
    Ok(EtcdOpsTask {
        metadata: ObjectMeta {
            generate_name: Some(format!("{etcd:.room$}-{verb}-")),
            ..ObjectMeta::default()
        },
        // Deserialization fills in the defaults of the API.
        spec: serde_json::from_value(spec).map_err(io_error("build the task"))?,
        status: None,
    })
}

async fn submit(target: &Target, mut task: EtcdOpsTask, mode: Mode) -> Result<Outcome> {
    task.metadata.namespace = target.etcd.namespace();
    if !mode.dry_run {
        task = create(target, &task).await?;
        if mode.output.is_for_people() {
            output::print(&format!("etcdopstask/{} created\n", task.name_any()))?;
        }
        if !mode.no_wait {
            let (ended, shown) = follow(target, &task.name_any()).await?;
            show_end(target, &ended, &shown).await;
            task = ended;
        }
    }
    let outcome = outcome(&task).unwrap_or(Outcome::Success);
    mode.print_for_programs(task)?;
    Ok(outcome)
}

async fn create(target: &Target, task: &EtcdOpsTask) -> Result<EtcdOpsTask> {
    let created = target.scope.api().create(&PostParams::default(), task).await;
    created.map_err(request_error(format!(
        "create an EtcdOpsTask for Etcd {}",
        target.name
    )))
}

/// Shows the steps and errors of a task, and returns it when it has ended, with the last error that was shown.
async fn follow(target: &Target, name: &str) -> Result<(EtcdOpsTask, String)> {
    let (progress, mut shown, mut last_error) = (Progress::start(), BTreeSet::new(), String::new());
    let ended = watch(&target.scope, name, |task: Option<EtcdOpsTask>| {
        let Some(task) = task else {
            return refuse(format!("EtcdOpsTask {name} was deleted before it finished"));
        };
        let steps = task.status.iter().flat_map(|status| &status.steps);
        for step in steps.filter(|step| step.completed_at.is_some() && shown.insert(step.name.clone())) {
            progress.record(
                Outcome::Success,
                &format!("{}: {}", step.name, step.message.as_deref().unwrap_or("done")),
            );
        }
        if outcome(&task).is_some() {
            return Ok(Some(task));
        }
        let errors = task.status.iter().flat_map(|status| &status.last_errors);
        for error in errors.filter(|error| shown.insert(error.description.clone())) {
            progress.record(
                Outcome::Failure,
                &format!(
                    "an attempt has failed, and the task will retry: {}",
                    error.description
                ),
            );
            last_error.clone_from(&error.description);
            // The status repeats the error, and needs no line of its own.
            progress.show_on_terminal(&status_line(&task));
        }
        progress.set_percent(task.status.as_ref().and_then(|status| status.percent));
        progress.show(&status_line(&task));
        Ok(None)
    })
    .await?;
    Ok((ended, last_error))
}

/// The end of a task in one line, which doesn't repeat the error that was `shown` last. That begins with its reason.
fn end_line(task: &EtcdOpsTask, shown: &str) -> String {
    let line = status_line(task);
    match shown.split_once(": ").filter(|(_, message)| !message.is_empty()) {
        Some((_, message)) => line.replacen(message, "the error above", 1),
        None => line,
    }
}

/// Shows how a task has ended, and what the user can do next.
async fn show_end(target: &Target, task: &EtcdOpsTask, shown: &str) {
    let (Some(outcome), Some(status)) = (outcome(task), &task.status) else {
        return;
    };
    Progress::start().record(outcome, &end_line(task, shown));
    if let Some(result) = &status.result.restore_keys {
        restore_keys::show_left_alone(target, task, result).await;
    }
    let failure =
        find_condition(&status.conditions, condition::SUCCEEDED).filter(|_| outcome != Outcome::Success);
    let remedy =
        failure.and_then(|ended| hint::next_step(Subject::Task, None, &ended.reason, &target.etcd, &[]));
    let rewind = status
        .result
        .rewind
        .as_ref()
        .filter(|_| outcome == Outcome::Success);
    let undo_rewind = rewind.and_then(|rewind| {
        let snapshot = shlex::try_quote(rewind.undo_snapshot.as_ref()?).ok()?;
        Some(format!(
            "`druidctl rewind {} --snapshot {snapshot}`",
            target.path()
        ))
    });
    let undo = undo_rewind.or_else(|| restore_keys::undo(task, &target.path()));
    for advice in remedy
        .into_iter()
        .chain(undo.map(|undo| format!("To undo it, run {undo}")))
    {
        Page::for_stderr()
            .line(&[Tone::Advice.of(format!("→ {}", target.scope.invocation.qualify(&advice)))])
            .note();
    }
}

/// The state of a task in one line.
pub(crate) fn status_line(task: &EtcdOpsTask) -> String {
    let Some(status) = &task.status else {
        return "waiting for the opstask-controller".to_owned();
    };
    let state = status.state.as_ref().map_or("Pending", TaskState::as_str);
    let progress = status.progress.as_deref().filter(|text| !text.is_empty());
    let last = status
        .last_operation
        .as_ref()
        .map(|last| last.description.as_str());
    let ended = status.state.as_ref().is_some_and(TaskState::is_terminal);
    let what = if ended { last } else { progress.or(last) };
    what.map_or_else(|| state.to_owned(), |what| format!("{state}: {what}"))
}

/// `None` while the task hasn't ended.
pub(crate) fn outcome(task: &EtcdOpsTask) -> Option<Outcome> {
    match task.status.as_ref()?.state.as_ref()? {
        TaskState::Succeeded => Some(Outcome::Success),
        TaskState::Failed | TaskState::Rejected => Some(Outcome::Failure),
        _ => None,
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct TimelineArgs {
    /// The timeline in which to look up a time or a revision, as `backups list` shows it. Each restore, recovery or
    /// rewind begins a new timeline of backups. Default: the Etcd's newest timeline that had started by that time
    /// or revision.
    #[arg(long, value_name = "ID")]
    pub(crate) timeline: Option<String>,
}

impl TimelineArgs {
    fn pick(&self, point: v1alpha1::RestorePoint) -> v1alpha1::RestorePoint {
        v1alpha1::RestorePoint {
            timeline: self.timeline.clone(),
            ..point
        }
    }
}

fn restore_point(point: &RestorePoint) -> v1alpha1::RestorePoint {
    let mut at = v1alpha1::RestorePoint::default();
    match point {
        RestorePoint::Latest => {}
        RestorePoint::Time(time) => at.time = Some(Time(*time)),
        RestorePoint::Revision(revision) => at.revision = Some(*revision),
        RestorePoint::Snapshot(name) => at.snapshot = Some(name.clone()),
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_task_leaves_room_for_its_job() {
        let task = manifest(&"a".repeat(names::MAX_ETCD_NAME), "copy", &json!({}), None).unwrap();
        assert_eq!(task.metadata.generate_name.unwrap().len(), 51);
    }

    #[test]
    fn the_end_repeats_no_error() {
        let mut task = manifest("main", "full", &json!({}), None).unwrap();
        let last =
            json!({"type": "Execution", "state": "Failed", "description": "no bucket. No data was changed"});
        task.status = serde_json::from_value(json!({"state": "Failed", "lastOperation": last})).unwrap();
        assert_eq!(end_line(&task, ""), "Failed: no bucket. No data was changed");
        assert_eq!(
            end_line(&task, "BucketNotFound: no bucket"),
            "Failed: the error above. No data was changed"
        );
    }

    #[test]
    fn shows_the_state_of_a_task_in_one_line() {
        for (status, want, end) in [
            (Value::Null, "waiting for the opstask-controller", None),
            (
                json!({"state": "Pending", "progress": "waiting for task a to finish"}),
                "Pending: waiting for task a to finish",
                None,
            ),
            (
                json!({"state": "InProgress", "progress": "40%", "lastOperation": {
                    "type": "Execution", "state": "InProgress", "description": "started"}}),
                "InProgress: 40%",
                None,
            ),
            (
                json!({"state": "Succeeded", "progress": "100%", "lastOperation": {
                    "type": "Execution", "state": "Completed", "description": "stored x"}}),
                "Succeeded: stored x",
                Some(Outcome::Success),
            ),
            (json!({"state": "Rejected"}), "Rejected", Some(Outcome::Failure)),
            (json!({"state": "Failed"}), "Failed", Some(Outcome::Failure)),
        ] {
            let mut task = manifest("main", "full", &json!({}), None).unwrap();
            task.status = serde_json::from_value(status).unwrap();
            assert_eq!((status_line(&task).as_str(), outcome(&task)), (want, end));
        }
    }
}
