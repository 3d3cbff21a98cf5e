//! `druidctl rewind`: one task rehearses a rewind, and a second one has the user's consent to its loss.

use api::v1alpha1::{RestorePlan, RestorePoint, RewindConfig};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use user_input::time_flags;

use super::TaskArgs;
use crate::{
    cluster::Connection,
    error::{Outcome, Result, refuse},
    output::{
        self, age, or_dash,
        page::{Page, Tone},
        prompt::Consent,
        size,
    },
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    point: Point,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct Point {
    /// Go back to a time: 2026-05-01T14:04:00Z, "10m ago", Unix seconds, or the output of `date`.
    #[arg(long, value_parser = time_flags::time)]
    time: Option<Timestamp>,
    /// Go back to a revision.
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Go back to a snapshot that `backups list` shows.
    #[arg(long)]
    snapshot: Option<String>,
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let (target, point) = (connection.etcd(&args.task.name).await?, &args.point);
    let to = RestorePoint {
        snapshot: point.snapshot.clone(),
        revision: point.revision,
        time: point.time.map(Time),
    };
    let mut config = RewindConfig {
        to,
        ..RewindConfig::default()
    };
    if args.task.mode.dry_run {
        output::note("This task only rehearses. To go back, add its status.result.rewind.loss as `consent`.");
        return args.task.run(&target, "look", &json!({"rewind": config})).await;
    }
    let Some(result) = args.task.look(&target, &json!({"rewind": config})).await? else {
        return Ok(Outcome::Failure);
    };
    let result = result.rewind.unwrap_or_default();
    let Some(loss) = result.loss else {
        return refuse("the rehearsal doesn't say what would be lost, so nothing was changed");
    };
    let mut page = Page::for_stderr();
    page.line(&[]);
    for (label, text) in facts(point.time, loss.plan.as_ref(), Timestamp::now()) {
        page.paragraph(&[Tone::Faint.of(format!("{label:10}"))], &Tone::Plain.of(text));
    }
    for warning in &result.warnings {
        page.paragraph(&[Tone::Warning.of("! ")], &Tone::Plain.of(warning));
    }
    page.note();
    let consequence = format!(
        "Etcd {} goes back from revision {} to {}, which has {} keys. All later writes are given up, also those from now on. \
         Clients aren't served meanwhile. A snapshot is stored first, with which you can undo this.",
        target.path(),
        loss.last_revision,
        loss.after_revision,
        or_dash(result.keys),
    );
    args.consent.confirm_loss(&consequence, &target.name)?;
    (config.consent, config.discard_later_writes) = (Some(loss), Some(true));
    args.task.run(&target, "rewind", &json!({"rewind": config})).await
}

/// How the time was understood, and the plan that the consent names. Stewards of earlier releases report no plan.
fn facts(time: Option<Timestamp>, plan: Option<&RestorePlan>, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    facts.extend(time.map(|time| ("Time", format!("{time:.0}, {} ago", age(time, now)))));
    if let Some(plan) = plan {
        facts.push((
            "Plan",
            format!("{:.12}, beginning with {}", plan.sha256, plan.full_snapshot),
        ));
        facts.extend(plan.db_size.map(|bytes| ("Database", size(bytes.unsigned_abs()))));
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::now;

    #[test]
    fn shows_the_time_in_utc_and_the_plan() {
        let plan = json!({"fullSnapshot": "Full-1.gz", "sha256": "ab".repeat(32), "dbSize": 2048});
        let plan = serde_json::from_value(plan).unwrap();
        let facts = facts("2026-01-01T12:49:59.9+01:00".parse().ok(), Some(&plan), now());
        let texts: Vec<_> = facts.into_iter().map(|(_, text)| text).collect();
        assert_eq!(
            texts,
            [
                "2026-01-01T11:49:59Z, 10m ago",
                "abababababab, beginning with Full-1.gz",
                "2Ki"
            ]
        );
    }
}
