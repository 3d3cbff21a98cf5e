//! `keys restore` and `objects restore`: show what would be written into a running etcd, ask, and write it.

mod report;

use std::{env, io, path::PathBuf};

use etcd_backup::{
    etcd::target::Target,
    key_restore::{
        KeyRestore, KeyRestoreError, Limits, Mode, Objects, ProgressReporter, ReadKeys, Site, Subject,
        Summary,
    },
    keys,
};
use kube_objects::{Scope, undelete::Obstacle};
use tokio::task::spawn_blocking;
use user_input::time_flags::{self, RestorePoint};

use self::report::{KeysReport, note, prompt};
use crate::{
    error::{CliError, failed},
    etcd::EtcdArgs,
    exit::Exit,
    keys::source::{file_target, open_source},
    objects::SelectorArgs,
    store::CommonArgs,
};

#[derive(Debug, clap::Args)]
pub struct KeysArgs {
    /// Prefix of the keys to restore. Write any byte as \xNN.
    #[arg(id = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: String,
    /// Restore only the key with exactly this name, instead of all keys with this prefix.
    #[arg(long)]
    single: bool,
    /// The state to take the keys from: a time like "10m ago", a revision, or the name of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point, required_unless_present = "db")]
    at: Option<RestorePoint>,
    /// Restore the exact state of the prefix: overwrite changed keys, and delete keys that were created later.
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    pub(super) restore: Args,
}

#[derive(Debug, clap::Args)]
pub struct ObjectsArgs {
    #[command(flatten)]
    objects: SelectorArgs,
    /// Only the objects with these labels, as for kubectl: app=web.
    #[arg(short = 'l', long = "selector", value_name = "LABELS")]
    labels: Option<String>,
    /// The objects and the records of this Helm release in the namespace, including those outside of it.
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// The state to take the objects from: a time like "10m ago", a revision, or the name of a snapshot. By
    /// default, the moment before the accident that has deleted them.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// Write the other objects if some can't be restored. The command still fails.
    #[arg(long)]
    partial: bool,
    /// An encryption key that the API server still has, although no object uses it, as a refusal names it.
    #[arg(long = "known-key", value_name = "KEY")]
    known_keys: Vec<String>,
    #[command(flatten)]
    pub(super) restore: Args,
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The timeline to restore from, as `list` shows it. Needed only if several timelines in the store match.
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
    /// Also overwrite keys or objects that exist with a different value.
    #[arg(long)]
    overwrite: bool,
    /// Only show what would be written.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    etcd: EtcdArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Read a full snapshot from this file instead of a store. Without --at, its last state is restored.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["provider", "timeline"])]
    db: Option<PathBuf>,
    /// Folder for the uncompressed full snapshot and the selected keys.
    #[arg(long, value_name = "FOLDER", default_value_os_t = env::temp_dir())]
    temp_dir: PathBuf,
    /// etcd's quota. Default: the quota that etcd reports, or 2 GiB for etcd 3.5, which reports none.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    quota: Option<u64>,
    /// The value of etcd's --max-txn-ops, if etcd runs with that flag.
    #[arg(long, value_name = "N")]
    max_txn_ops: Option<usize>,
    /// The value of etcd's --max-request-bytes, if etcd runs with that flag.
    #[arg(long, value_name = "BYTES")]
    max_request_bytes: Option<usize>,
}

pub(super) async fn keys(args: &KeysArgs) -> Result<Exit, CliError> {
    let subject = Subject::Keys(keys::selection(&args.prefix, args.single));
    restore(&args.restore, subject, args.at.as_ref(), args.exact).await
}

pub(super) async fn objects(args: &ObjectsArgs) -> Result<Exit, CliError> {
    // A name must not overwrite its namesakes in other namespaces unless the user has asked for all.
    let selector = args.objects.selector(Scope::NoNamespace)?;
    let selector = selector.with_filter(args.labels.as_deref(), args.release.as_deref());
    let objects = Objects {
        selector: selector.map_err(|error| CliError::Usage(error.to_string()))?,
        is_partial: args.partial,
        known_keys: args.known_keys.clone(),
    };
    restore(&args.restore, Subject::Objects(objects), args.at.as_ref(), false).await
}

async fn restore(
    args: &Args,
    subject: Subject,
    point: Option<&RestorePoint>,
    is_exact: bool,
) -> Result<Exit, CliError> {
    let source = open_source(&args.common.store, args.db.as_deref())?;
    if args.db.is_some() {
        file_target(point)?;
    }
    let (endpoints, answer) = args.etcd.reach().await?;
    let url = endpoints.chosen().url.clone();
    let limits = Limits::new(
        args.quota.or(answer.quota),
        args.max_txn_ops,
        args.max_request_bytes,
    );
    let mut restore = KeyRestore {
        site: Site::new(Target::Endpoints(endpoints), source, limits, &args.temp_dir),
        subject,
        point: point.cloned().unwrap_or_default(),
        timeline: args.timeline.clone(),
        mode: Mode::of_flags(args.overwrite, is_exact),
        consent: None,
        start_revision: 0,
    };
    let mut read = ReadKeys::default();
    let looked = attempt(&restore, &mut read).await?;
    let consent = looked.consent.clone();
    let preview = KeysReport::new(looked, &restore);
    if args.dry_run || preview.keys.changes_nothing() || preview.failure().is_some() {
        args.common.output.print(&preview)?;
        return preview
            .failure()
            .map_or(Ok(Exit::Done), |failure| Err(failed(failure)));
    }
    preview.show_for_consent(&url);
    if !args.yes {
        confirm(if preview.keys.loses_values() {
            "overwrite"
        } else {
            "y"
        })
        .await?;
    }
    let mut undo = None;
    if (is_exact || preview.keys.loses_values()) && restore.site.store().is_some() {
        note("checking that the backups contain the values that will be overwritten or deleted");
        let timeline = Box::pin(restore.save_present(preview.cluster_revision))
            .await
            .map_err(explained)?;
        // The user must learn how to undo the restore, even if the command is interrupted.
        note(undo.insert(preview.undo(timeline.as_deref())));
    }
    restore.consent = Some(consent);
    let done = KeysReport::new(attempt(&restore, &mut read).await?, &restore).after(preview, undo);
    args.common.output.print(&done)?;
    done.failure()
        .map_or(Ok(Exit::Done), |failure| Err(failed(failure)))
}

async fn attempt(restore: &KeyRestore, read: &mut ReadKeys) -> Result<Summary, CliError> {
    let result = restore.run(read, &ProgressReporter::default()).await;
    result.map_err(explained)
}

/// Replaces advice about the spec of an Etcd by advice about flags.
fn explained(error: KeyRestoreError) -> CliError {
    match error {
        KeyRestoreError::Backups(refusal) => (*refusal).into(),
        KeyRestoreError::File(packed) => packed.into(),
        KeyRestoreError::QuotaTooSmall { size, quota } => failed(format!(
            "with the restored keys, the database would grow to {} MiB, which leaves other clients too \
             little of the quota of {} MiB: pass etcd's actual quota with --quota, compact and defragment, \
             or choose a longer prefix",
            size.div_ceil(1 << 20),
            quota >> 20
        )),
        KeyRestoreError::RequestTooLarge { key, .. } => failed(format!(
            "key {key} needs a larger request than etcd accepts: pass etcd's actual limit with \
             --max-request-bytes, or choose a prefix that excludes this key"
        )),
        KeyRestoreError::NoDeletion { searched, near_names } => failed(format!(
            "{searched}: to undo a change, add --at and --overwrite{near_names}"
        )),
        KeyRestoreError::NoObjects { ref near_names, .. } => failed(format!("{error}{near_names}")),
        KeyRestoreError::Obstacle(Obstacle::NoNamespace(name)) => failed(format!(
            "the namespace {name} doesn't exist, so nothing was written: restore namespace/{name} with all its objects, or create it"
        )),
        KeyRestoreError::Obstacle(Obstacle::TerminatingNamespace(name)) => failed(format!(
            "the namespace {name} is terminating, so Kubernetes would delete the objects again: restore namespace/{name} \
             with all its objects"
        )),
        KeyRestoreError::Obstacle(Obstacle::SeveralAccidents(accidents)) => {
            failed(report::choices(&accidents))
        }
        KeyRestoreError::LeftOut(ref problems) => {
            for problem in problems {
                note(&problem.to_string());
            }
            failed(restore_preview::INCOMPLETE)
        }
        error => failed(error),
    }
}

/// Fails unless the user types `word`. A loss of values takes more thought than `y`.
async fn confirm(word: &str) -> Result<(), CliError> {
    if word == "y" {
        prompt("Continue? [y/N]");
    } else {
        prompt(&format!("Type {word} to continue:"));
    }
    let answer = spawn_blocking(|| io::stdin().lines().next()).await?;
    let answer = answer.transpose().map_err(CliError::io("read the answer"))?;
    match answer.map(|answer| answer.trim().to_lowercase()) {
        Some(answer) if answer == word || (word == "y" && answer == "yes") => Ok(()),
        Some(_) => Err(failed("not confirmed, so nothing was changed")),
        None => {
            // Ends the line of the question.
            note("");
            Err(failed(
                "no answer, so nothing was changed: in a script, pass --yes",
            ))
        }
    }
}
