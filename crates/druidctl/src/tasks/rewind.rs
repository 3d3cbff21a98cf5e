//! `druidctl rewind`: one task rehearses a rewind, and a second one has the user's consent to its loss.

use api::v1alpha1::{self, RestorePlan, RewindConfig};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use plain_text::counted;
use serde_json::json;
use user_input::time_flags::{self, RestorePoint};

use super::{TaskArgs, TimelineArgs, restore_point};
use crate::{
    cluster::Connection,
    error::{Outcome, Result, refuse},
    output::{
        self, age,
        page::{Page, Tone},
        prompt::Consent,
        size,
    },
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    point: PointFlags,
    #[command(flatten)]
    timeline: TimelineArgs,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct PointFlags {
    /// The state to go back to: a time like "10m ago", a revision, or the name of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// Like --at, for a time: 2026-05-01T14:04:00Z, "10m ago", Unix seconds, or the output of `date`.
    #[arg(long, value_parser = time_flags::time)]
    time: Option<Timestamp>,
    /// Like --at, for a revision.
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Like --at, for a snapshot that `backups list` shows.
    #[arg(long)]
    snapshot: Option<String>,
}

impl PointFlags {
    fn restore_point(&self) -> v1alpha1::RestorePoint {
        match &self.at {
            Some(point) => restore_point(point),
            None => v1alpha1::RestorePoint {
                snapshot: self.snapshot.clone(),
                revision: self.revision,
                time: self.time.map(Time),
                timeline: None,
            },
        }
    }
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let target = connection.etcd(&args.task.name).await?;
    let to = args.timeline.pick(args.point.restore_point());
    let time = to.time.as_ref().map(|time| time.0);
    let mut config = RewindConfig {
        to,
        ..RewindConfig::default()
    };
    if args.task.mode.dry_run {
        output::note(
            "This task only tests the rewind, and shows which writes would be lost. To rewind the cluster, \
             create a second task with the same settings, and accept the loss by copying this task's \
             status.result.rewind.loss to spec.config.rewind.consent of the second task.",
        );
        return args.task.run(&target, "look", &json!({"rewind": config})).await;
    }
    let Some(result) = args.task.look(&target, &json!({"rewind": config})).await? else {
        return Ok(Outcome::Failure);
    };
    let result = result.rewind.unwrap_or_default();
    let Some(loss) = result.loss else {
        return refuse("the rehearsal didn't report what would be lost, so nothing was changed");
    };
    let mut page = Page::for_stderr();
    page.line(&[]);
    for (label, text) in facts(time, loss.plan.as_ref(), Timestamp::now()) {
        page.paragraph(&[Tone::Faint.of(format!("{label:10}"))], &Tone::Plain.of(text));
    }
    for warning in &result.warnings {
        page.paragraph(&[Tone::Warning.of("! ")], &Tone::Plain.of(warning));
    }
    page.note();
    let keys = result
        .keys
        .map_or_default(|keys| format!(", which contains {}", counted(keys, "key")));
    let consequence = format!(
        "Etcd {} will be rewound from revision {} to revision {}{keys}. All later writes will be discarded, \
         including any made from now on. Clients aren't served during the rewind. A snapshot is stored \
         first, so you can undo the rewind.",
        target.path(),
        loss.last_revision,
        loss.after_revision,
    );
    args.consent.confirm_loss(&consequence, &target.name)?;
    (config.consent, config.discard_later_writes) = (Some(loss), Some(true));
    args.task.run(&target, "rewind", &json!({"rewind": config})).await
}

/// Lines for the prompt: how the user's time was parsed, and the restore plan that the user is about to confirm.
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
    use clap::Parser as _;

    use super::*;
    use crate::testing::now;

    #[test]
    fn at_names_the_same_points_as_the_flags_for_one_kind() {
        #[derive(clap::Parser)]
        struct Command {
            #[command(flatten)]
            point: PointFlags,
        }
        let point = |flag, value| Command::parse_from(["rewind", flag, value]).point.restore_point();
        for (flag, value) in [
            ("--time", "2026-05-01T14:04:00Z"),
            ("--revision", "1234"),
            ("--snapshot", "Full-00000000-00000030-1796004621.gz"),
        ] {
            assert_eq!(point("--at", value), point(flag, value), "{flag}");
            assert_ne!(point("--at", value), v1alpha1::RestorePoint::default(), "{flag}");
        }
    }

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
