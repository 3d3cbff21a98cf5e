//! `druidctl keys restore` and `druidctl objects restore`: one task shows what would be written, and a second one has the user's consent to that.

use api::{
    steward::KeyNames,
    v1alpha1::{self, EtcdOpsTask, KeyGroup, ObjectSelection, RestoreKeysConfig, RestoreKeysResult},
};
use kube::ResourceExt as _;
use restore_preview::{Effect, Group, Line, Preview, Request};
use serde_json::json;
use user_input::time_flags::{self, RestorePoint};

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
    at: RestorePoint,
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
    at: Option<RestorePoint>,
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
    fn config(&self, point: Option<&RestorePoint>) -> RestoreKeysConfig {
        let at = self.timeline.pick(point.map_or_default(restore_point));
        RestoreKeysConfig {
            at: (at != v1alpha1::RestorePoint::default()).then_some(at),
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
    let keys = keys_of(result, &config, key_names(&target, &looked).await);
    let mut page = Page::for_stderr();
    page.line(&[]);
    add_lines(&mut page, keys.lines());
    for warning in &result.warnings {
        page.paragraph(&[Tone::Warning.of("! ")], &Tone::Plain.of(warning));
    }
    page.note();
    if let Some(cause) = keys.refusal() {
        task.mode.print_for_programs(looked)?;
        return refuse(cause);
    } else if keys.changes_nothing() {
        output::note(keys.nothing_to_write());
        task.mode.print_for_programs(looked)?;
        return Ok(Outcome::Success);
    }
    let consequence = keys.consequence(&format!("Etcd {}", target.path())) + " A snapshot is stored first.";
    if keys.loses_values() {
        consent.confirm_loss(&consequence, &target.name)?;
    } else {
        consent.confirm(&consequence)?;
    }
    config.consent = Some(preview.clone());
    task.run(&target, "restore-keys", &json!({"restoreKeys": config}))
        .await
}

fn keys_of(result: &RestoreKeysResult, config: &RestoreKeysConfig, names: KeyNames) -> Preview {
    let group = |&KeyGroup { count }: &KeyGroup, names| Group { count, names };
    let objects = config.objects.as_ref();
    Preview {
        request: Request {
            is_for_objects: objects.is_some(),
            is_undelete: config.is_undelete(),
            is_partial: objects.is_some_and(|objects| objects.partial == Some(true)),
        },
        source_revision: result
            .preview
            .as_ref()
            .map_or(0, |preview| preview.source_revision),
        created: group(&result.created, names.created),
        overwritten: group(&result.overwritten, names.overwritten),
        repaired: group(&result.repaired, names.repaired),
        deleted: group(&result.deleted, names.deleted),
        different: group(&result.different, names.different),
        leased: group(&result.leased, names.leased),
        changed: group(&result.changed, names.changed),
        identical: group(&result.identical, Vec::new()),
        kinds: result.kinds.clone(),
        problems: group(&result.problems, names.problems),
        left_out: result.left_out.count,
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

fn add_lines(page: &mut Page, lines: Vec<Line<'_>>) {
    for line in lines {
        let text = line.to_string();
        match line {
            Line::Title(Effect::Gain, ..) => page.line(&[Tone::Good.of(text)]),
            Line::Title(Effect::Loss, ..) => page.line(&[Tone::Warning.of(text)]),
            Line::Title(Effect::None, ..) | Line::More(_) => page.line(&[Tone::Faint.of(text)]),
            Line::Name(name) => page.paragraph(&[Tone::Plain.of("  ")], &Tone::Plain.of(name)),
            Line::Kinds(counts) => {
                page.paragraph(&[Tone::Plain.of(Line::BEFORE_KINDS)], &Tone::Plain.of(counts))
            }
        };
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
        let keys = keys_of(
            result,
            &RestoreKeysConfig::default(),
            key_names(target, task).await,
        );
        let mut page = Page::for_stderr();
        add_lines(&mut page, keys.left_alone());
        page.note();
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
        let keys = keys_of(
            &serde_json::from_value(result).unwrap(),
            &RestoreKeysConfig::default(),
            names,
        );
        add_lines(&mut page, keys.lines());
        assert_eq!(
            page.text().trim(),
            "Missing, to be created: 3\n  /a\n  /b\\x00\n  and 1 more\nAttached to a lease, left alone: 1\n  /d\nAlready identical: 1"
        );
    }
}
