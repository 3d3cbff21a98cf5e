//! `druidctl objects`: the verbs of [`keys`](crate::keys) for the objects of a Kubernetes cluster whose API server uses an Etcd.

use user_input::time_flags::{self, RestorePoint};

use crate::{
    cluster::Connection,
    error::{Outcome, Result},
    keys::call::{Call, PointsArgs, SpanArgs},
    object_selector::SelectorArgs,
    tasks::{TimelineArgs, restore_keys},
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List who has created, updated and deleted objects, newest first.
    Log(LogArgs),
    /// Print objects from the backups. Several objects are printed as a List that kubectl can apply to another cluster.
    Get(GetArgs),
    /// Show how objects differ between two revisions, times or snapshots.
    Diff(DiffArgs),
    /// Restore deleted or overwritten objects into the running cluster, with their UIDs. Lists them, and asks first.
    Restore(restore_keys::ObjectsArgs),
}

#[derive(Debug, clap::Args)]
struct Common {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    #[command(flatten)]
    objects: SelectorArgs,
    #[command(flatten)]
    timeline: TimelineArgs,
}

#[derive(Debug, clap::Args)]
struct DisplayArgs {
    /// Print the values and annotations of Secrets.
    #[arg(long)]
    show_secrets: bool,
    /// Keep `metadata.managedFields`.
    #[arg(long)]
    show_managed_fields: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LogArgs {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    span: SpanArgs,
    /// Also list the updates that only change the status of an object.
    #[arg(long)]
    status: bool,
    /// Output format. With json, each change is printed on one line.
    #[arg(short, long, value_name = "FORMAT", default_value = "table", value_parser = ["table", "json"])]
    output: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    common: Common,
    /// A revision, a snapshot, or a time like "10m ago". Default: the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", default_value = "yaml", value_parser = ["yaml", "json"])]
    output: String,
    #[command(flatten)]
    display: DisplayArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    points: PointsArgs,
    #[command(flatten)]
    display: DisplayArgs,
}

pub(crate) async fn run(connection: &Connection, command: &Command) -> Result<Outcome> {
    let call = match command {
        Command::Restore(args) => return restore_keys::run_for_objects(connection, args).await,
        Command::Log(args) => args
            .common
            .call("log")
            .span(&args.span)
            .switch("status", args.status)
            .flag("output", Some(&args.output)),
        Command::Get(args) => {
            let call = args.common.call("get").at(args.at.as_ref());
            args.display.add_to(call.flag("output", Some(&args.output)))
        }
        Command::Diff(args) => args.display.add_to(args.common.call("diff").points(&args.points)),
    };
    call.on_backups(&connection.etcd(call.etcd).await?).await
}

impl Common {
    fn call(&self, verb: &'static str) -> Call<'_> {
        Call::new(["objects", verb], &self.name, &self.objects.select)
            .flag("namespace", self.objects.in_namespace.as_ref())
            .flag("etcd-prefix", self.objects.etcd_prefix.as_ref())
            .flag("timeline", self.timeline.timeline.as_ref())
    }
}

impl DisplayArgs {
    fn add_to<'a>(&self, call: Call<'a>) -> Call<'a> {
        call.switch("show-secrets", self.show_secrets)
            .switch("show-managed-fields", self.show_managed_fields)
    }
}
