//! The commands of `etcd-steward`.

use std::{
    env,
    fmt::Write as _,
    os::unix::process::CommandExt as _,
    process::{self, ExitCode},
    time::Duration,
};

use anyhow::Context as _;
use api::quantity::{self, InvalidQuantity};
use clap::{Parser, Subcommand};
use etcd_launcher::install;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use process_basics::error_chain;

use crate::{
    chown, config, key_restore,
    metrics::Metrics,
    startup::{self, Stopped},
};

const ENVIRONMENT_AND_EXIT_CODES: &str = "\
Environment variables with the store's credentials (add the prefix SOURCE_ for the source of a copy):
  S3     AWS_APPLICATION_CREDENTIALS names a folder with the keys of the store's Secret as files, or
         AWS_APPLICATION_CREDENTIALS_JSON one JSON file. Otherwise, AWS's usual variables and identities apply.
  ABS    AZURE_APPLICATION_CREDENTIALS, in the same two forms
  OSS    ALICLOUD_APPLICATION_CREDENTIALS, in the same two forms
  OCS    OPENSHIFT_APPLICATION_CREDENTIALS, in the same two forms
  Swift  OPENSTACK_APPLICATION_CREDENTIALS, in the same two forms
  GCS    GOOGLE_APPLICATION_CREDENTIALS names the file.
  ECS    ECS_ENDPOINT, ECS_ACCESS_KEY_ID, ECS_SECRET_ACCESS_KEY, ECS_DISABLE_SSL, ECS_INSECURE_SKIP_VERIFY

The backup commands log to standard error, at the level in DRUID_LOG_FILTER (default: warn).

Exit codes:
  0  success, or stopped on request
  1  failed: an error of the store, etcd or the disk, or the backups lack the requested data
  2  wrong usage, or an invalid configuration of the store
  3  backups or a database are damaged, or have gaps
  4  only in Druid's Jobs, in place of 1: another attempt would fail too";

/// The commands that only Druid's pods run. They are hidden from the main list, and have a list of their own.
const POD_COMMANDS: [&str; 3] = ["serve", "install", "own"];

/// clap has headings for flags, but not for commands.
fn help_template() -> String {
    let root = Command::augment_subcommands(clap::Command::new("etcd-steward"));
    let mut for_pods = String::new();
    for command in POD_COMMANDS.iter().filter_map(|name| root.find_subcommand(name)) {
        let about = command.get_about().map_or_default(ToString::to_string);
        let _ = writeln!(for_pods, "  {:10}{about}", command.get_name());
    }
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{{subcommands}}\n\n\
         Commands for pods:\n{for_pods}\nOptions:\n{{options}}{{after-help}}"
    )
}

/// Backs up and restores etcd, and inspects backups. In Druid's pods, it is the sidecar that manages one etcd member.
#[derive(Debug, Parser)]
#[command(name = "etcd-steward", version, after_long_help = ENVIRONMENT_AND_EXIT_CODES)]
#[command(help_template = help_template())]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The disk space that a Local store and temporary files leave free, such as 500Mi. By default, enough for etcd's log
    /// and for the kubelet's next threshold of evictions.
    #[arg(long, global = true, env = "DISK_RESERVE", value_name = "SIZE", value_parser = size, display_order = 900)]
    disk_reserve: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Backups(Box<backup_cli::Command>),

    /// Run as the sidecar that manages a member's data directory, membership, status, backups and maintenance.
    #[command(hide = true)]
    Serve(Box<config::Args>),
    /// Copy this program to a folder, so that `prove` can run in etcd's image.
    #[command(hide = true)]
    Install(install::Args),
    /// Change the owner of folders to the user that the steward runs as.
    #[command(hide = true)]
    Own(chown::Args),
    /// Print the names of the keys in this steward's last restore of keys, for druidctl.
    #[command(hide = true)]
    KeyNames(key_restore::names::Args),
}

fn size(text: &str) -> Result<u64, InvalidQuantity> {
    quantity::bytes(&Quantity(text.trim().to_owned()))
}

pub fn main() -> ExitCode {
    go_net::resolver::use_built_in_services();
    let cli = Cli::parse();
    if let Some(bytes) = cli.disk_reserve {
        file_system::space::choose_reserve(bytes);
    }
    // Fails only if there is a provider already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    run(cli.command).unwrap_or_else(|error| fail(&error))
}

/// Blocking work can't be cancelled. A check of the data directory, for example, may take minutes, and loses
/// nothing when the process exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

fn run(command: Command) -> anyhow::Result<ExitCode> {
    let runtime = process_basics::runtime::build().context("failed to start the runtime")?;
    let result = runtime.block_on(execute(command));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match result? {
        Some(exit_code) => Ok(exit_code),
        None => start_again(),
    }
}

/// Returns `None` if the program has to start again.
async fn execute(command: Command) -> anyhow::Result<Option<ExitCode>> {
    match command {
        Command::Install(args) => install::run(&args, "etcd-steward")?,
        Command::Own(args) => chown::run(&args)?,
        Command::KeyNames(args) => key_restore::names::print(&args)?,
        Command::Serve(args) => {
            if startup::run(*args).await? == Stopped::ByChangedConfig {
                return Ok(None);
            }
        }
        Command::Backups(command) => {
            return Ok(Some(
                backup_cli::run(*command, |registry| Metrics::new(registry).backups).await,
            ));
        }
    }
    Ok(Some(ExitCode::SUCCESS))
}

/// Replaces this process by a new one of the same program. If it exited instead, the kubelet would wait before
/// it starts the container again, each time longer: up to five minutes after a few changes of the configuration.
fn start_again() -> anyhow::Result<ExitCode> {
    let program = env::current_exe().context("failed to find the path of this program")?;
    let error = process::Command::new(program).args(env::args_os().skip(1)).exec();
    Err(error).context("failed to start again with the new configuration")
}

/// Prints the error itself, because the log may not have been set up.
fn fail(error: &anyhow::Error) -> ExitCode {
    terminal::note(&format!("etcd-steward: {}", error_chain(error.as_ref())));
    ExitCode::FAILURE
}
