//! Runs a verb of `etcd-steward keys` or `etcd-steward objects` in a toolbox, and relays its output.

use api::{
    steward::flags::{own_backups_flag, store_flags},
    v1alpha1::Etcd,
};
use user_input::time_flags::{self, RestorePoint};

use crate::{
    backups,
    error::{Outcome, Result},
    exec::Program,
    output,
    target::{Target, voters},
    tasks::snapshot,
    toolbox::Toolbox,
};

#[derive(Debug, clap::Args)]
pub(crate) struct SpanArgs {
    /// Only changes after a revision, a snapshot, or a time like "10m ago", or within a duration like 1h.
    #[arg(long, value_name = "POINT", value_parser = time_flags::since)]
    since: Option<RestorePoint>,
    /// Only changes up to a revision, a snapshot or a time.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    until: Option<RestorePoint>,
    /// Only deletions.
    #[arg(long)]
    deleted: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PointsArgs {
    /// The state to compare from: a revision, a snapshot, or a time like "10m ago".
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    from: RestorePoint,
    /// The state to compare with. Default: the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    to: Option<RestorePoint>,
}

pub(crate) struct Call<'a> {
    command: [&'static str; 2],
    /// The name of the Etcd.
    pub(crate) etcd: &'a str,
    /// The arguments that aren't flags.
    subjects: &'a [String],
    flags: Vec<String>,
    /// The points that the backups must cover. `None` stands for the newest state.
    points: Vec<Option<&'a RestorePoint>>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(command: [&'static str; 2], etcd: &'a str, subjects: &'a [String]) -> Self {
        Self {
            command,
            etcd,
            subjects,
            flags: Vec::new(),
            points: Vec::new(),
        }
    }

    pub(crate) fn flag(mut self, name: &str, value: Option<impl std::fmt::Display>) -> Self {
        self.flags.extend(value.map(|value| format!("--{name}={value}")));
        self
    }

    pub(crate) fn switch(mut self, name: &str, is_set: bool) -> Self {
        self.flags.extend(is_set.then(|| format!("--{name}")));
        self
    }

    pub(crate) fn at(self, point: Option<&'a RestorePoint>) -> Self {
        self.point("at", point)
    }

    pub(crate) fn span(self, span: &'a SpanArgs) -> Self {
        self.flag("since", span.since.as_ref())
            .point("until", span.until.as_ref())
            .switch("deleted", span.deleted)
    }

    pub(crate) fn points(self, points: &'a PointsArgs) -> Self {
        self.point("from", Some(&points.from))
            .point("to", points.to.as_ref())
    }

    fn point(mut self, name: &str, point: Option<&'a RestorePoint>) -> Self {
        self.points.push(point);
        self.flag(name, point)
    }

    pub(crate) async fn on_backups(&self, target: &Target) -> Result<Outcome> {
        let etcd = &target.etcd;
        let (_, store) = target.store()?;
        let toolbox = backups::toolbox(target, &target.pods().await?).await?;
        if voters(etcd).next().is_some()
            && !self.points.iter().all(|point| is_stored(etcd, *point))
            && let Err(error) = snapshot::store_last_writes(target).await
        {
            output::note(&format!(
                "the newest writes may be missing, because a delta snapshot couldn't be taken first: \
                 {error}"
            ));
        }
        let mut flags = store_flags(store);
        flags.extend(own_backups_flag(etcd));
        let cluster = etcd.status.as_ref().and_then(|status| status.cluster_id.as_ref());
        flags.extend(cluster.map(|id| format!("--running-cluster={id}")));
        self.run(target, &toolbox, flags).await
    }

    pub(super) async fn run(
        &self,
        target: &Target,
        toolbox: &Toolbox,
        source: Vec<String>,
    ) -> Result<Outcome> {
        let mut command = ["/etcd-steward", self.command[0], self.command[1]]
            .map(str::to_owned)
            .to_vec();
        command.extend(source.into_iter().chain(self.flags.clone()));
        command.push("--".to_owned());
        command.extend_from_slice(self.subjects);
        let mut ends_line = true;
        let mut relay = |bytes: &[u8]| {
            ends_line = bytes.ends_with(b"\n");
            output::relay(bytes)
        };
        let program = Program {
            command,
            input: None,
            output: &mut relay,
        };
        let code = toolbox.run(&target.scope, program).await?;
        if !ends_line && console::user_attended() {
            output::relay(b"\n")?;
        }
        Ok(Outcome::Exited(code))
    }
}

/// Whether the backups are known to cover a point. That is never known for a revision, because the Etcd's status
/// records only the time of the last backup.
fn is_stored(etcd: &Etcd, point: Option<&RestorePoint>) -> bool {
    let last_backup = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_backup_time.as_ref());
    match point {
        Some(RestorePoint::Snapshot(_)) => true,
        Some(RestorePoint::Time(time)) => last_backup.is_some_and(|last| *time < last.0),
        Some(RestorePoint::Latest | RestorePoint::Revision(_)) | None => false,
    }
}
