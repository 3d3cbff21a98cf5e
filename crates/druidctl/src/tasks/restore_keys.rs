//! `druidctl keys restore` and `druidctl objects restore`: one task shows what would be written, and a second one has the user's consent to that.

use api::{
    steward::KeyNames,
    v1alpha1::{EtcdOpsTask, KeyGroup, ObjectSelection, RestoreKeysConfig, RestoreKeysResult, RestorePoint},
};
use kube::ResourceExt as _;
use serde_json::json;
use terminal::counted;
use user_input::time_flags::{self, Point};

use super::{TaskArgs, TimelineArgs, restore_point};
use crate::{
    cluster::Connection,
    error::{Outcome, Result, refuse},
    exec::{Program, is_running},
    object_selector::SelectorArgs,
    output::{
        self,
        page::{Page, Tone},
        prompt::Consent,
    },
    target::{STEWARD, Target},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    task: TaskArgs,
    /// Key prefix. You can write any byte as \xNN.
    prefix: String,
    /// Treat PREFIX as the name of a single key.
    #[arg(long)]
    single: bool,
    /// The state to take the keys from: a time like "10m ago", a revision, or the name of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Point,
    /// Return the prefix to exactly its earlier state: overwrite changed keys, and delete keys that were created later.
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    restore: RestoreArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ObjectsArgs {
    #[command(flatten)]
    task: TaskArgs,
    #[command(flatten)]
    objects: SelectorArgs,
    /// Only the objects with these labels, as for kubectl: app=web.
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    labels: Option<String>,
    /// The objects and the records of this Helm release in the namespace of --in, including those outside of it.
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// The state to take the objects from: a time like "10m ago", a revision, or the name of a snapshot. Default: the
    /// moment before the accident that has deleted them.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<Point>,
    /// Write the other objects if some can't be restored. The command still fails.
    #[arg(long)]
    partial: bool,
    /// An encryption key that the API server still has, although no object uses it, as a refusal names it.
    #[arg(long = "known-key", value_name = "KEY")]
    known_keys: Vec<String>,
    #[command(flatten)]
    restore: RestoreArgs,
}

#[derive(Debug, clap::Args)]
struct RestoreArgs {
    #[command(flatten)]
    timeline: TimelineArgs,
    /// Also overwrite keys or objects that exist with a different value.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    consent: Consent,
}

impl RestoreArgs {
    /// The settings that keys and objects have in common.
    fn config(&self, point: Option<&Point>) -> RestoreKeysConfig {
        let at = self.timeline.pick(point.map_or_default(restore_point));
        RestoreKeysConfig {
            at: (at != RestorePoint::default()).then_some(at),
            overwrite: self.overwrite.then_some(true),
            ..RestoreKeysConfig::default()
        }
    }
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let config = RestoreKeysConfig {
        prefix: (!args.single).then(|| args.prefix.clone()),
        key: args.single.then(|| args.prefix.clone()),
        exact: args.exact.then_some(true),
        ..args.restore.config(Some(&args.at))
    };
    restore(connection, &args.task, &args.restore.consent, config).await
}

pub(crate) async fn run_for_objects(connection: &Connection, args: &ObjectsArgs) -> Result<Outcome> {
    let config = RestoreKeysConfig {
        objects: Some(ObjectSelection {
            label_selector: args.labels.clone(),
            helm_release: args.release.clone(),
            partial: args.partial.then_some(true),
            known_keys: (!args.known_keys.is_empty()).then(|| args.known_keys.clone()),
            ..args.objects.selection()
        }),
        ..args.restore.config(args.at.as_ref())
    };
    restore(connection, &args.task, &args.restore.consent, config).await
}

async fn restore(
    connection: &Connection,
    task: &TaskArgs,
    consent: &Consent,
    mut config: RestoreKeysConfig,
) -> Result<Outcome> {
    let target = connection.etcd(&task.name).await?;
    if task.mode.dry_run {
        output::note(
            "This task only creates a preview. To write the keys, create a second task with the same settings, \
             and approve the preview by copying this task's status.result.restoreKeys.preview to \
             spec.config.restoreKeys.consent of the second task.",
        );
        return task.run(&target, "look", &json!({"restoreKeys": config})).await;
    }
    let Some(looked) = task.look_task(&target, &json!({"restoreKeys": config})).await? else {
        return Ok(Outcome::Failure);
    };
    let result = looked
        .status
        .as_ref()
        .and_then(|status| status.result.restore_keys.as_ref());
    let Some((result, preview)) = result.and_then(|result| Some((result, result.preview.as_ref()?))) else {
        return refuse("the task returned no preview of what would be written, so nothing was changed");
    };
    let mut page = Page::for_stderr();
    add_preview(&mut page, result, &key_names(&target, &looked).await);
    page.note();
    if let Some(cause) = refusal(result, &config) {
        task.mode.print_for_programs(looked)?;
        return refuse(cause);
    } else if result.written() + result.deleted.count == 0 {
        let cause = if config.is_undelete() {
            " All objects are back."
        } else {
            ""
        };
        output::note(&format!("There is nothing to write.{cause}"));
        task.mode.print_for_programs(looked)?;
        return Ok(Outcome::Success);
    }
    let noun = config.noun().trim_end_matches('s');
    let loss = match result.deleted.count {
        0 => String::new(),
        count => format!(", and {} will be deleted", counted(count, noun)),
    };
    let origin = if config.is_undelete() {
        "before the deletion".to_owned()
    } else {
        format!("revision {}", preview.source_revision)
    };
    let consequence = format!(
        "In the running Etcd {}, {} will be restored from {origin}{loss}. This isn't atomic: clients see \
         the changes one after another. Any {noun} that changes from now on is left alone. A snapshot is \
         stored first.",
        target.path(),
        counted(result.written(), noun),
    );
    if result.overwritten.count + result.deleted.count > 0 {
        consent.confirm_loss(&consequence, &target.name)?;
    } else {
        consent.confirm(&consequence)?;
    }
    config.consent = Some(preview.clone());
    task.run(&target, "restore-keys", &json!({"restoreKeys": config}))
        .await
}

/// Why a preview of objects can't lead to what the user has asked for.
fn refusal(result: &RestoreKeysResult, config: &RestoreKeysConfig) -> Option<&'static str> {
    let is_partial = config.objects.as_ref()?.partial == Some(true);
    if result.written() > 0 {
        (result.left_out.count > 0 && !is_partial).then_some(
            "not all objects can be restored, so nothing was written: remove the causes above, or add --partial to \
             restore the others",
        )
    } else if result.problems.count > 0 {
        Some("not all objects are back as they were: each line above says what to do")
    } else {
        (result.different.count > 0 && !config.is_undelete()).then_some(
            "the objects differ from those of the restore point: add --overwrite to replace their content",
        )
    }
}

/// The names of the task's keys. Its status lacks them, so they are fetched from the pod whose steward has done the work.
/// Without them, the numbers are still worth showing.
async fn key_names(target: &Target, task: &EtcdOpsTask) -> KeyNames {
    let mut cause = "the pod that ran the task is gone, or runs an older version of Druid".to_owned();
    let pods = target.pods().await.unwrap_or_else(|error| {
        cause = error.to_string();
        Vec::new()
    });
    for pod in pods.iter().filter(|pod| is_running(pod, STEWARD)) {
        let mut printed = Vec::new();
        let program = Program {
            command: ["/etcd-steward", "key-names"].map(str::to_owned).to_vec(),
            input: None,
            output: &mut |line| {
                printed.extend_from_slice(line);
                Ok(())
            },
        };
        if let Err(error) = program.run(&target.scope, &pod.name_any(), STEWARD).await {
            cause = error.to_string();
        }
        let names = serde_json::from_slice::<KeyNames>(&printed).ok();
        if let Some(names) = names.filter(|names| Some(&names.request_id) == task.metadata.uid.as_ref()) {
            return names;
        }
    }
    output::note(&format!("the names of the keys can't be shown: {cause}"));
    KeyNames::default()
}

fn add_preview(page: &mut Page, result: &RestoreKeysResult, names: &KeyNames) {
    page.line(&[]);
    for (title, tone, group, names) in [
        (
            "Missing, to be created",
            Tone::Good,
            &result.created,
            &names.created,
        ),
        (
            "With a different value, to be overwritten",
            Tone::Warning,
            &result.overwritten,
            &names.overwritten,
        ),
        (
            "Damaged by the deletion, to be repaired",
            Tone::Good,
            &result.repaired,
            &names.repaired,
        ),
        (
            "Created later, to be deleted",
            Tone::Warning,
            &result.deleted,
            &names.deleted,
        ),
        (
            "With a different value, left alone without --overwrite",
            Tone::Faint,
            &result.different,
            &names.different,
        ),
    ] {
        add_group(page, title, tone, group, names);
    }
    add_left_alone(page, result, names);
    if result.identical.count > 0 {
        page.line(&[Tone::Faint.of(format!("Already identical: {}", result.identical.count))]);
    }
    if !result.kinds.is_empty() {
        let counts = result.kinds.iter().map(|(kind, count)| format!("{kind} {count}"));
        page.paragraph(
            &[Tone::Plain.of("To be written, by kind: ")],
            &Tone::Plain.of(counts.collect::<Vec<_>>().join(", ")),
        );
    }
    for warning in &result.warnings {
        page.paragraph(&[Tone::Warning.of("! ")], &Tone::Plain.of(warning));
    }
}

/// The command that brings back the values that a restore of the Etcd at `path` has overwritten or deleted, also if that
/// has failed halfway. It names a snapshot, because a revision may mean another state after a later restore.
pub(super) fn undo(task: &EtcdOpsTask, path: &str) -> Option<String> {
    let config = task.spec.config.restore_keys.as_ref()?;
    let mode = match (config.exact, config.overwrite) {
        (Some(true), _) => "--exact",
        (_, Some(true)) => "--overwrite",
        _ => return None,
    };
    let result = task.status.as_ref()?.result.restore_keys.as_ref()?;
    let snapshot = shlex::try_quote(result.undo_snapshot.as_ref()?).ok()?;
    let mut words = Vec::new();
    words.extend(config.prefix.as_deref());
    words.extend(config.key.iter().flat_map(|key| [key, "--single"]));
    if let Some(objects) = &config.objects {
        words.extend(objects.select.iter().flatten().map(String::as_str));
        words.extend((objects.all_namespaces == Some(true)).then_some("--in-all"));
        for (flag, value) in [
            ("--in", &objects.namespace),
            ("--etcd-prefix", &objects.etcd_prefix),
            ("--selector", &objects.label_selector),
            ("--release", &objects.helm_release),
        ] {
            words.extend(value.iter().flat_map(|value| [flag, value]));
        }
    }
    let words = shlex::try_join(words.into_iter().chain([mode])).ok()?;
    Some(match config.objects {
        Some(_) => format!("`druidctl objects restore {path} {words} --at {snapshot}`"),
        None => format!("`druidctl keys restore {path} {words} --at {snapshot}`"),
    })
}

/// Shows the keys that a task has skipped, and that no flag would restore.
pub(super) async fn show_left_alone(target: &Target, task: &EtcdOpsTask, result: &RestoreKeysResult) {
    if result.leased.count + result.changed.count + result.problems.count > 0 {
        let names = key_names(target, task).await;
        let mut page = Page::for_stderr();
        add_left_alone(&mut page, result, &names);
        page.note();
    }
}

/// The keys that no flag brings back.
fn add_left_alone(page: &mut Page, result: &RestoreKeysResult, names: &KeyNames) {
    for (title, group, names) in [
        ("Attached to a lease, left alone", &result.leased, &names.leased),
        (
            "Changed after the preview, left alone",
            &result.changed,
            &names.changed,
        ),
        (
            "Can't be restored to the previous state",
            &result.problems,
            &names.problems,
        ),
    ] {
        add_group(page, title, Tone::Warning, group, names);
    }
}

fn add_group(page: &mut Page, title: &str, tone: Tone, KeyGroup { count }: &KeyGroup, names: &[String]) {
    if *count == 0 {
        return;
    }
    page.line(&[tone.of(format!("{title}: {count}"))]);
    for name in names {
        page.paragraph(&[Tone::Plain.of("  ")], &Tone::Plain.of(name));
    }
    let more = count.unsigned_abs().saturating_sub(names.len() as u64);
    if more > 0 && !names.is_empty() {
        page.line(&[Tone::Faint.of(format!("  and {more} more"))]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_undo_names_the_snapshot() {
        for (config, expected) in [
            (
                json!({"prefix": "/a/", "exact": true}),
                Some("keys restore shop/main /a/ --exact"),
            ),
            (
                json!({"key": "/a b", "overwrite": true}),
                Some("keys restore shop/main '/a b' --single --overwrite"),
            ),
            (
                json!({"objects": {"select": ["cm/a"], "namespace": "web"}, "overwrite": true}),
                Some("objects restore shop/main cm/a --in web --overwrite"),
            ),
            (json!({"prefix": "/a/"}), None),
        ] {
            let task = json!({
                "metadata": {},
                "spec": {"config": {"restoreKeys": config}},
                "status": {"result": {"restoreKeys": {"undoSnapshot": "Incr-00000004-00000008-100.gz", "undoRevision": 8}}},
            });
            assert_eq!(
                undo(&serde_json::from_value(task).unwrap(), "shop/main"),
                expected.map(|words| format!("`druidctl {words} --at Incr-00000004-00000008-100.gz`"))
            );
        }
    }

    #[test]
    fn the_preview_names_the_keys_of_each_group_but_the_identical_ones() {
        let result = json!({"created": {"count": 3}, "identical": {"count": 1}, "leased": {"count": 1}});
        let names = serde_json::from_value(json!({"created": ["/a", r"/b\x00"], "leased": ["/d"]})).unwrap();
        let mut page = Page::new(None, false);
        add_preview(&mut page, &serde_json::from_value(result).unwrap(), &names);
        assert_eq!(
            page.text().trim(),
            "Missing, to be created: 3\n  /a\n  /b\\x00\n  and 1 more\nAttached to a lease, left alone: 1\n  /d\nAlready identical: 1"
        );
    }
}
