//! The commands, and which module carries out each.

#[cfg(test)]
mod tests;

use std::{ffi::OsString, fmt::Write as _};

use clap::{CommandFactory as _, Parser, Subcommand};
use futures::{FutureExt as _, future::LocalBoxFuture};

use crate::{
    adopt,
    annotate::{self, Request},
    backups, bundle,
    cluster::Connection,
    completion,
    error::{Outcome, Result},
    etcdctl, explain, flags, grpcurl, keys, lifecycle, logs, members, objects,
    output::{self, Format},
    rescue, resources, status,
    tasks::{copy, maintenance, recover, rewind, snapshot},
};

/// Shows and operates etcd clusters that Druid manages.
#[derive(Debug, Parser)]
#[command(name = "druidctl", version, propagate_version = true, args_override_self = true, after_help = AFTER_HELP, help_template = help_template())]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Flags of etcd-druid's druidctl, which have no effect here.
    #[arg(short = 'v', long = "verbose", alias = "no-banner", global = true, hide = true, action = clap::ArgAction::Count)]
    _ignored: u8,
    #[command(subcommand)]
    command: Command,
}

const FIRST_STEPS: &str =
    "Start with `druidctl status -A` to list all Etcds, and `druidctl status NAMESPACE/NAME` to inspect one.";
const AFTER_HELP: &str =
    "Exit codes: 0 success, 1 an Etcd is unhealthy or a task has failed, 2 the command couldn't run.";

/// The commands as `--help` lists them, with the most used ones first.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Inspect",
        &["status", "logs", "explain", "report", "list-resources"],
    ),
    ("Work with data", &["etcdctl", "keys", "objects"]),
    ("Back up", &["snapshot", "backups", "compact", "copy"]),
    (
        "Operate",
        &[
            "restart",
            "defrag",
            "promote",
            "hibernate",
            "wake",
            "reconcile",
            "suspend",
            "resume",
        ],
    ),
    (
        "Restore and repair",
        &["rewind", "restore", "recover", "replace", "rescue"],
    ),
    ("Migrate to Druid", &["adopt", "takeover"]),
    (
        "Other",
        &["grpcurl", "component-protection", "completion", "version"],
    ),
];

/// clap has headings for flags, but not for commands.
fn help_template() -> String {
    let root = Command::augment_subcommands(clap::Command::new("druidctl"));
    let mut commands = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(commands, "\n {title}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map_or_default(ToString::to_string);
            let _ = writeln!(commands, "  {:22}{about}", command.get_name());
        }
    }
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{FIRST_STEPS}\n\n\
         Commands:{commands}\nOptions:\n{{options}}{{after-help}}"
    )
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the health of Etcds, and what to do about each problem.
    Status(status::Args),
    /// Explain a reason, a condition or an alert, and what to do about it.
    Explain(explain::Args),
    /// Print the logs of all members, merged by time.
    Logs(logs::Args),
    /// Run etcdctl with the right endpoint and credentials.
    Etcdctl(etcdctl::Args),
    /// Run grpcurl against a steward, with the right address and certificate.
    Grpcurl(grpcurl::Args),
    /// Write a support bundle, without Secrets or the values of etcd keys.
    Report(bundle::Args),
    /// List, verify or test-restore the backups, or explain their retention.
    #[command(subcommand, alias = "backup")]
    Backups(backups::Command),
    /// Show which keys fill the database and when they changed, or restore keys.
    #[command(subcommand)]
    Keys(keys::Command),
    /// Show who changed the Kubernetes objects stored in an Etcd, or undelete them.
    #[command(subcommand)]
    Objects(objects::Command),
    /// Take a snapshot now.
    Snapshot(snapshot::Args),
    /// Merge the newest backups into one full snapshot, for a faster restore.
    Compact(maintenance::CompactArgs),
    /// Copy the backups to another bucket or prefix.
    #[command(override_usage = "druidctl copy [OPTIONS] <NAME>")]
    Copy(copy::Args),
    /// Return a running cluster to an earlier state. Shows what is lost, and asks first.
    Rewind(rewind::Args),
    /// Another name for rewind.
    Restore(rewind::Args),
    /// Recover a cluster that has lost its quorum. Shows the options, and asks first.
    Recover(recover::Args),
    /// Defragment the members' databases, one at a time.
    #[command(alias = "defragment")]
    Defrag(maintenance::DefragArgs),
    /// Make a member the leader.
    Promote(members::PromoteArgs),
    /// Restart the pods one at a time, the leader's last.
    Restart(lifecycle::RestartArgs),
    /// Delete a member's volume and pod, so that it rejoins with a new volume.
    Replace(members::ReplaceArgs),
    /// Start a pod that mounts a member's volume, to inspect or repair the data.
    Rescue(rescue::Args),
    /// Stop all members, and keep the data.
    Hibernate(lifecycle::EditArgs),
    /// Start the members of a hibernated Etcd.
    Wake(lifecycle::WakeArgs),
    /// Take a cluster over from etcd-druid, or hand it back.
    Takeover(lifecycle::TakeoverArgs),
    /// Move an etcd cluster from any StatefulSet to Druid while it keeps serving.
    Adopt(adopt::Args),
    #[command(flatten)]
    Spec(Reconciliation),
    /// etcd-druid's spelling of reconcile, suspend and resume.
    #[command(subcommand, hide = true)]
    Reconciliation(Reconciliation),
    /// Allow or refuse manual edits of the objects that belong to an Etcd.
    #[command(subcommand)]
    ComponentProtection(Protection),
    /// List the objects that belong to Etcds.
    ListResources(resources::Args),
    /// Print a shell completion script.
    Completion(completion::Args),
    /// Print the version.
    Version(VersionArgs),
}

#[derive(Debug, Subcommand)]
enum Reconciliation {
    /// Reconcile the spec of an Etcd now.
    #[command(alias = "trigger")]
    Reconcile(annotate::ReconcileArgs),
    /// Stop reconciling the spec of an Etcd until it is resumed.
    Suspend(annotate::Args),
    /// Reconcile the spec of an Etcd again after it was suspended.
    Resume(annotate::Args),
}

#[derive(Debug, Subcommand)]
enum Protection {
    /// Refuse manual edits again. This needs the chart value protection.children.
    Add(annotate::Args),
    /// Allow manual edits.
    Remove(annotate::Args),
}

#[derive(Debug, clap::Args)]
struct VersionArgs {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    /// Print only the version number.
    #[arg(long)]
    short: bool,
}

impl Cli {
    /// Parses a command line in which, as for kubectl, the flags that choose the cluster may stand anywhere before `--`.
    pub(crate) fn from_words(mut words: Vec<OsString>) -> Result<Self, clap::Error> {
        let root = Self::command();
        // Of a list that is given before and after the command, clap would keep only one part.
        let lists: Vec<_> = root
            .get_arguments()
            .filter(|flag| matches!(flag.get_action(), clap::ArgAction::Append))
            .collect();
        let (found, rest) = flags::extract(words.split_off(words.len().min(1)), &lists);
        words.extend(found.into_iter().chain(rest));

        let cli = Self::try_parse_from(&words)?;
        let Command::Etcdctl(args) = &cli.command else {
            return Ok(cli);
        };
        let trailing = words.split_off(words.len() - args.arguments.len());
        if words.iter().any(|word| word == "--") {
            return Ok(cli);
        }
        let commands = root.find_subcommand("etcdctl").into_iter().chain([&root]);
        let own: Vec<_> = commands
            .flat_map(clap::Command::get_arguments)
            .filter(|flag| !etcdctl::SHARED_FLAGS.contains(&flag.get_id().as_str()))
            .collect();
        let (found, rest) = flags::extract(trailing, &own);
        // Without `--`, a flag that lacks its value would take the first argument of etcdctl.
        words.extend(found.into_iter().chain(["--".into()]).chain(rest));
        Self::try_parse_from(words)
    }

    pub(crate) fn run(&self) -> LocalBoxFuture<'_, Result<Outcome>> {
        let connection = &self.connection;
        let annotate = |args, request| annotate::run(connection, args, request).boxed_local();
        match &self.command {
            Command::Status(args) => status::run(connection, args).boxed_local(),
            Command::Explain(args) => explain::run(connection, args).boxed_local(),
            Command::Logs(args) => logs::run(connection, args).boxed_local(),
            Command::Etcdctl(args) => etcdctl::run(connection, args).boxed_local(),
            Command::Grpcurl(args) => grpcurl::run(connection, args).boxed_local(),
            Command::Report(args) => bundle::run(connection, args).boxed_local(),
            Command::Backups(command) => backups::run(connection, command).boxed_local(),
            Command::Keys(command) => keys::run(connection, command).boxed_local(),
            Command::Objects(command) => objects::run(connection, command).boxed_local(),
            Command::Snapshot(args) => snapshot::run(connection, args).boxed_local(),
            Command::Compact(args) => maintenance::compact(connection, args).boxed_local(),
            Command::Copy(args) => copy::run(connection, args).boxed_local(),
            Command::Rewind(args) | Command::Restore(args) => rewind::run(connection, args).boxed_local(),
            Command::Recover(args) => recover::run(connection, args).boxed_local(),
            Command::Defrag(args) => maintenance::defrag(connection, args).boxed_local(),
            Command::Promote(args) => members::promote(connection, args).boxed_local(),
            Command::Restart(args) => lifecycle::restart(connection, args).boxed_local(),
            Command::Replace(args) => members::replace(connection, args).boxed_local(),
            Command::Rescue(args) => rescue::run(connection, args).boxed_local(),
            Command::Hibernate(args) => lifecycle::hibernate(connection, args).boxed_local(),
            Command::Wake(args) => lifecycle::wake(connection, args).boxed_local(),
            Command::Takeover(args) => lifecycle::takeover(connection, args).boxed_local(),
            Command::Adopt(args) => adopt::run(connection, args).boxed_local(),
            Command::Spec(command) | Command::Reconciliation(command) => match command {
                Reconciliation::Reconcile(args) => annotate::reconcile(connection, args).boxed_local(),
                Reconciliation::Suspend(args) => annotate(args, Request::Suspend),
                Reconciliation::Resume(args) => annotate(args, Request::Resume),
            },
            Command::ComponentProtection(Protection::Add(args)) => annotate(args, Request::Protect),
            Command::ComponentProtection(Protection::Remove(args)) => annotate(args, Request::Unprotect),
            Command::ListResources(args) => resources::run(connection, args).boxed_local(),
            Command::Completion(args) => async { completion::run(args) }.boxed_local(),
            Command::Version(args) => async { version(args) }.boxed_local(),
        }
    }
}

fn version(args: &VersionArgs) -> Result<Outcome> {
    let version = env!("CARGO_PKG_VERSION");
    output::print(&match args.output {
        Format::Json | Format::Yaml => args.output.encode(&serde_json::json!({"version": version}))?,
        _ if args.short => format!("{version}\n"),
        _ => format!("druidctl {version}\n"),
    })?;
    Ok(Outcome::Success)
}
