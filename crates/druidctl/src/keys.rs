//! `druidctl keys`: the steward's verbs of that name, run in a toolbox. So they need the rights that `etcdctl` needs, take nothing
//! from a member's steward, and work with hibernating Etcds and with stewards of any release.
//!
//! The flags aren't shared with the steward's (`backup-cli/src/keys`). Here the Etcd says what is read, so they
//! differ in their help and their conflicts, and leave the defaults to the steward. Both parse with [`time_flags`].

pub(crate) mod call;

use api::quantity;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use user_input::time_flags::{self, RestorePoint};

use self::call::{Call, PointsArgs, SpanArgs};
use crate::{
    cluster::Connection,
    error::{Outcome, Result},
    etcdctl,
    exec::{is_running, running_pod},
    output,
    target::{ETCD, Member, Target},
    tasks::{TimelineArgs, restore_keys},
    toolbox::Toolbox,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show which prefixes and keys fill the database, and what compaction and defragmentation would reclaim.
    Top(TopArgs),
    /// List the puts and deletions in the backups, newest first.
    Log(LogArgs),
    /// Print the value of a key from the backups.
    Get(GetArgs),
    /// List the keys that differ between two revisions, times or snapshots.
    Diff(DiffArgs),
    /// Restore keys from the backups into the running cluster. Lists them, and asks first.
    Restore(restore_keys::Args),
}

#[derive(Debug, clap::Args)]
struct Common {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    /// Output format. With json, a list is printed as one object per line.
    #[arg(short, long, value_name = "FORMAT", default_value = "table", value_parser = ["table", "json"])]
    output: String,
    #[command(flatten)]
    timeline: TimelineArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    common: Common,
    /// Show only keys with this prefix, grouped by their next path segment.
    prefix: Option<String>,
    /// The member to read. Default: the member with the largest database, or the backups if no member is running.
    #[arg(long, conflicts_with_all = ["at", "timeline"])]
    member: Option<String>,
    /// Read the backups instead of a member, at a revision, a time or a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// Number of rows in each list. Default: as many as fit in 30 lines.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    limit: Option<u16>,
    /// How long to watch the cluster to measure the write rate. Default: 10s.
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["at", "timeline"], value_parser = time_flags::seconds::<u16, 0>)]
    sample: Option<u16>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LogArgs {
    #[command(flatten)]
    common: Common,
    /// Key prefix. Default: all keys.
    prefix: Option<String>,
    /// Treat PREFIX as the name of a single key.
    #[arg(long, requires = "prefix")]
    single: bool,
    #[command(flatten)]
    span: SpanArgs,
    /// List each key of a mass deletion, as JSON output does.
    #[arg(long)]
    expand: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    common: Common,
    /// The key. Write \xNN for any byte, and \\ for a backslash.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: String,
    /// A revision, a snapshot, or a time like "10m ago". Default: the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    common: Common,
    /// Key prefix. Default: all keys.
    prefix: Option<String>,
    /// Treat PREFIX as the name of a single key.
    #[arg(long, requires = "prefix")]
    single: bool,
    #[command(flatten)]
    points: PointsArgs,
}

pub(crate) async fn run(connection: &Connection, command: &Command) -> Result<Outcome> {
    let call = match command {
        Command::Restore(args) => return restore_keys::run(connection, args).await,
        Command::Top(args) => return top(&connection.etcd(&args.common.name).await?, args).await,
        Command::Log(args) => args
            .common
            .call("log", args.prefix.as_ref())
            .span(&args.span)
            .switch("single", args.single)
            .switch("expand", args.expand),
        Command::Get(args) => args.common.call("get", Some(&args.key)).at(args.at.as_ref()),
        Command::Diff(args) => args
            .common
            .call("diff", args.prefix.as_ref())
            .points(&args.points)
            .switch("single", args.single),
    };
    call.on_backups(&connection.etcd(call.etcd).await?).await
}

impl Common {
    fn call<'a>(&'a self, verb: &'static str, subject: Option<&'a String>) -> Call<'a> {
        let subjects = subject.map_or(&[][..], std::slice::from_ref);
        Call::new(["keys", verb], &self.name, subjects)
            .flag("output", Some(&self.output))
            .flag("timeline", self.timeline.timeline.as_ref())
    }
}

async fn top(target: &Target, args: &TopArgs) -> Result<Outcome> {
    let call = args
        .common
        .call("top", args.prefix.as_ref())
        .flag("limit", args.limit)
        .flag("quota", target.etcd.quota().ok());
    let mut pods = target.pods().await?;
    pods.retain(|pod| is_running(pod, ETCD));
    let names_backups = args.at.is_some() || args.common.timeline.timeline.is_some();
    if names_backups || (pods.is_empty() && args.member.is_none() && target.store().is_ok()) {
        if !names_backups {
            output::note("no member is running, so this report is based on the backups");
        }
        return call.at(args.at.as_ref()).on_backups(target).await;
    }
    let member = match &args.member {
        Some(name) => Some(target.member(name)?),
        None => fullest(target, &pods).await?,
    };
    let pod = running_pod(target, &pods, member.as_ref(), ETCD)?;
    output::note(&format!("reading the database of {}", pod.name_any()));
    let mut toolbox = Toolbox::of(target).await?;
    toolbox.place_beside(Some(pod));
    toolbox.spec.host_aliases = Some(etcdctl::host_alias(pod).into_iter().collect());
    if let Some(login) = etcdctl::login(&target.etcd) {
        toolbox.container.env.get_or_insert_default().extend(login);
    }
    let url = etcdctl::client_url(&target.etcd, &target.member(&pod.name_any())?);
    let call = call.flag("sample", args.sample).flag("endpoints", Some(&url));
    call.run(target, &toolbox, etcdctl::tls_flags(&url)).await
}

/// The member with the largest database among `pods`. One that reaches the quota stops the writes of all.
async fn fullest(target: &Target, pods: &[Pod]) -> Result<Option<Member>> {
    let records = target.scope.records(Some(&target.name)).await?;
    let sizes = records.iter().filter_map(|record| {
        let member = target.member(&record.name_any()).ok()?;
        let size = quantity::bytes(record.status.as_ref()?.db_size.as_ref()?).ok()?;
        pods.iter()
            .any(|pod| pod.name_any() == member.pod)
            .then_some((size, member))
    });
    Ok(sizes.max_by_key(|(size, _)| *size).map(|(_, member)| member))
}
