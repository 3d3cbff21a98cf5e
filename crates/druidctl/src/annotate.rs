//! `druidctl reconcile`, `suspend`, `resume` and `component-protection`: annotations of one Etcd or of many.

use std::time::Duration;

use api::labels::annotation;
use plain_text::counted;
use serde_json::json;
use user_input::time_flags;

use crate::{
    change::{settle_with_certificates, within},
    cluster::{Connection, Selection},
    error::{Outcome, Result, refuse},
    output::{self, prompt::Consent},
    target::Target,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReconcileArgs {
    #[command(flatten)]
    etcds: Args,
    /// Wait until all members serve, and are up to date.
    #[arg(short, long, alias = "wait-till-ready")]
    wait: bool,
    /// Like --wait, but without a timeout.
    #[arg(short = 'W', long)]
    watch: bool,
    /// Maximum time to wait with --wait.
    #[arg(short, long, value_name = "DURATION", default_value = "5m", value_parser = time_flags::duration)]
    timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Reconcile,
    Suspend,
    Resume,
    Protect,
    Unprotect,
}

impl Request {
    async fn send(self, target: &Target) -> Result<()> {
        let (key, value, result) = match self {
            Self::Reconcile => {
                target.check_not_suspended()?;
                (
                    annotation::OPERATION,
                    Some(annotation::OPERATION_RECONCILE),
                    "reconcile requested",
                )
            }
            Self::Suspend => (annotation::SUSPEND_SPEC_RECONCILE, Some("true"), "suspended"),
            Self::Resume => (annotation::SUSPEND_SPEC_RECONCILE, None, "resumed"),
            Self::Protect => (
                annotation::DISABLE_PROTECTION,
                None,
                "no longer exempt from the protection against manual edits of its objects",
            ),
            Self::Unprotect => (
                annotation::DISABLE_PROTECTION,
                Some(""),
                "exempt from the protection against manual edits of its objects",
            ),
        };
        target
            .patch(&json!({"metadata": {"annotations": {key: value}}}))
            .await?;
        output::print(&format!("etcd/{} {result}\n", target.name))
    }
}

pub(crate) async fn run(connection: &Connection, args: &Args, request: Request) -> Result<Outcome> {
    annotate(connection, args, request)
        .await
        .map(|_| Outcome::Success)
}

pub(crate) async fn reconcile(connection: &Connection, args: &ReconcileArgs) -> Result<Outcome> {
    let targets = annotate(connection, &args.etcds, Request::Reconcile).await?;
    let all_settled = async {
        let mut are_done = true;
        for target in &targets {
            are_done &= settle_with_certificates(target).await? == Outcome::Success;
        }
        Ok(Outcome::success_if(are_done))
    };
    match (args.watch, args.wait) {
        (true, _) => all_settled.await,
        (false, true) => within(args.timeout, &targets, all_settled).await,
        (false, false) => Ok(Outcome::Success),
    }
}

/// One Etcd that refuses doesn't keep the others from being changed.
async fn annotate(connection: &Connection, args: &Args, request: Request) -> Result<Vec<Target>> {
    let selection = &args.selection;
    let is_unfiltered = selection.names.is_empty() && selection.selector.as_deref().is_none_or(str::is_empty);
    if is_unfiltered && !selection.all_namespaces && connection.namespace.is_none() {
        return refuse("name an Etcd, or select several with -l, -n or -A");
    }
    let targets = connection.select(&connection.open()?, selection).await?;
    if targets.is_empty() {
        output::note("No Etcds found.");
    } else if is_unfiltered || selection.all_namespaces {
        args.consent
            .confirm(&format!("This will change {}.", counted(targets.len(), "Etcd")))?;
    }
    let mut failures = 0;
    for target in &targets {
        match request.send(target).await {
            Err(error) if targets.len() > 1 => {
                output::note(
                    &target
                        .scope
                        .invocation
                        .qualify(&format!("{}: {error}", target.path())),
                );
                failures += 1;
            }
            result => result?,
        }
    }
    if failures > 0 {
        return refuse(format!("couldn't change {failures} of {} Etcds", targets.len()));
    }
    Ok(targets)
}
