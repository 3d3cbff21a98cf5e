//! Restores Kubernetes' objects into a running cluster. [`kube_objects::undelete`] decides, and this module reads and writes.
//!
//! # Invariants
//!
//! - All objects come from one moment, which the consent names. So only a preview searches the history.
//! - If a selected object would be left out, nothing is written, unless the user has allowed that.
//! - Each round of writes follows a new plan, and each put is guarded by the revision that the plan has seen. Attempts store
//!   no progress, so a second one continues where the first was killed.
//! - The result is what the cluster has after its controllers have examined the objects, and not what was written.
//!
//! See docs/design/0060-kubernetes-objects.md.

mod controllers;
mod look_up;
mod moment;
mod report;
mod writer;

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    time::Duration,
};

use kube_objects::{
    Marker, ObjectId, Selector,
    undelete::{Action, Options, Plan, Problem},
};
use tokio::time::{Instant, sleep};

use crate::key_restore::{Consent, Summary};

pub(super) use self::moment::Moment;
use self::{
    controllers::{Controllers, Examination, Pause},
    report::Outcome,
    writer::Writer,
};
use super::{
    KeyRestore, Mode, deletions::Deletions, error::KeyRestoreError, limits::database_bytes, live::LiveKeys,
};
use crate::key_restore::ProgressReporter;

/// How long etcd may be away during the writes. On k3s, the pause restarts etcd with the controller manager.
const PATIENCE: Duration = Duration::from_mins(3);
/// How many rounds of writes may lose a race with another client.
const MAX_CONFLICTS: usize = 20;
/// The time in which running controllers and operators react to the writes.
const REACTION_TIME: Duration = Duration::from_secs(2);
/// The volume controller examines each claim when it is created, and again every 15 seconds.
const BINDING_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The objects to restore, and what the user knows about them.
#[derive(Debug)]
pub struct Objects {
    pub selector: Selector,
    /// Whether the other objects are written if some can't be.
    pub is_partial: bool,
    /// Encryption keys that the API server has, although no object in the cluster shows that.
    pub known_keys: Vec<String>,
}

pub(super) async fn run(
    restore: &KeyRestore,
    objects: &Objects,
    kept: &mut Option<Moment>,
    live: LiveKeys<'_>,
    progress: &ProgressReporter,
) -> Result<Summary, KeyRestoreError> {
    let moment = match kept.take() {
        Some(moment) => moment,
        None => Box::pin(Moment::read(restore, &objects.selector, &live, progress)).await?,
    };
    let moment = &*kept.insert(moment);
    let revision = live.revision().await?;
    let mut preview = restore.consent.clone().unwrap_or_else(|| Consent {
        revision,
        ..Consent::default()
    });
    preview.cluster_id = live.cluster_id();
    preview.source_revision = moment.revision;
    preview.digest = moment.digest(restore.mode);
    let mut options = Options {
        overwrites: restore.mode != Mode::Missing,
        known_keys: objects.known_keys.clone(),
        ..Options::default()
    };
    if let Some(consent) = &restore.consent {
        if *consent != preview {
            return Err(KeyRestoreError::OtherKeys);
        }
        options.withdrawn = withdrawn(restore, moment, consent, revision, progress).await?;
    }
    let mut run = Run {
        restore,
        moment,
        live,
        preview,
        options,
        progress,
    };
    let plan = run.plan(&run.options).await?;
    if restore.consent.is_some() && plan.writes().next().is_some() {
        run.live.set_patience(PATIENCE);
        return Box::pin(run.carry_out(plan, objects.is_partial)).await;
    }
    Box::pin(run.describe(plan)).await
}

/// The candidates that somebody has deleted since the preview. While the accident goes on, there are none.
async fn withdrawn(
    restore: &KeyRestore,
    moment: &Moment,
    consent: &Consent,
    revision: i64,
    progress: &ProgressReporter,
) -> Result<HashSet<ObjectId>, KeyRestoreError> {
    let selection = moment.selection();
    let mut deletions = Deletions::after(consent.revision, &selection, &restore.site, progress);
    if consent.last_deletion_revision > 0 {
        deletions.catch_up(revision).await?;
    }
    let keys = moment.values.keys().filter(|key| deletions.contains(key));
    Ok(keys.filter_map(|key| moment.registry().id(key)).collect())
}

/// One attempt at a preview or a restore.
struct Run<'a> {
    restore: &'a KeyRestore,
    moment: &'a Moment,
    live: LiveKeys<'a>,
    preview: Consent,
    options: Options,
    progress: &'a ProgressReporter,
}

impl Run<'_> {
    /// Compares the objects with the cluster as it is now.
    async fn plan(&self, options: &Options) -> Result<Plan, KeyRestoreError> {
        let candidates = &self.moment.candidates;
        let mut cluster = look_up::cluster(self.moment, &self.live).await?;
        let plan = candidates.plan(&cluster, options)?;
        let loses_content = |action| matches!(action, Action::Overwrite | Action::Replace);
        let unseen = plan
            .writes()
            .filter(|write| loses_content(write.action) && write.expected_revision > self.preview.revision);
        let unseen: Vec<_> = unseen.map(|write| write.id.clone()).collect();
        if unseen.is_empty() || self.restore.consent.is_none() {
            return Ok(plan);
        }
        look_up::at_preview(
            &mut cluster,
            unseen,
            self.preview.revision,
            self.moment.registry(),
            &self.live,
        )
        .await?;
        Ok(candidates.plan(&cluster, options)?)
    }

    /// Fails if etcd has no room for the writes.
    async fn check_room(&self, plan: &Plan) -> Result<(), KeyRestoreError> {
        let limits = self.restore.site.limits;
        if let Some(write) = plan
            .writes()
            .find(|write| !limits.allow_request(writer::request_bytes(write)))
        {
            return Err(KeyRestoreError::RequestTooLarge {
                key: plain_text::escape_line(&write.id.to_string()),
                bytes: writer::request_bytes(write),
            });
        }
        self.live
            .check_room(
                limits,
                plan.writes().map(|write| database_bytes(write.bytes)).sum(),
            )
            .await
    }

    /// Says what the plan would do. Without anything to write, the objects have to be as requested already.
    async fn describe(mut self, plan: Plan) -> Result<Summary, KeyRestoreError> {
        self.check_room(&plan).await?;
        let controllers = Controllers::find(&self.live, self.moment.registry()).await?;
        let mut outcome = Outcome::planned(&plan, self.moment, self.restore.attempts_began());
        if plan.writes().next().is_none() {
            outcome.add_problems(controllers.await_freed().await?);
            let revision = self.live.revision().await?;
            outcome.add_problems(
                self.check(&plan.expected.iter().cloned().collect(), revision, true)
                    .await?,
            );
        } else if plan.needs_pause {
            outcome.warnings.insert(0, controllers.announcement());
        }
        if self.restore.consent.is_none() {
            let is_going_on = plan.writes().any(|write| write.action == Action::Rescue);
            let without_accident = if is_going_on { 0 } else { self.preview.revision };
            self.preview.last_deletion_revision = self.moment.last_deletion.unwrap_or(without_accident);
        }
        Ok(outcome.into_result(self.preview))
    }

    async fn carry_out(&self, plan: Plan, is_partial: bool) -> Result<Summary, KeyRestoreError> {
        refuse_gaps(&plan, is_partial)?;
        self.check_room(&plan).await?;
        let (registry, site) = (self.moment.registry(), &self.restore.site);
        let begin = Marker::Begin {
            objects: plan.writes().count(),
            source_revision: self.moment.revision,
        };
        self.live.signal(registry, begin).await?;
        let mut writer = Writer::new(self.moment, &self.live, site.limits, self.progress);
        let outcome = Box::pin(self.write_and_check(plan, is_partial, &mut writer)).await;
        let end = Marker::End {
            written: writer.written.len(),
            problems: outcome.as_ref().map_or(1, |outcome| outcome.problems.len()),
        };
        let signaled = self.live.signal(registry, end).await;
        let (mut outcome, revision) = (outcome?, signaled?);
        if site.lags_behind(revision).await.unwrap_or(true) {
            outcome.warnings.push(
                "the backups don't contain this restore yet: wait for the next delta before you compare them"
                    .to_owned(),
            );
        }
        Ok(outcome.into_result(self.preview.clone()))
    }

    async fn write_and_check(
        &self,
        plan: Plan,
        is_partial: bool,
        writer: &mut Writer<'_>,
    ) -> Result<Outcome, KeyRestoreError> {
        let (plan, examination) = if plan.needs_pause {
            let pause = Controllers::find(&self.live, self.moment.registry())
                .await?
                .pause()
                .await?;
            let written = tokio::select! {
                Err(lost) = pause.hold() => Err(lost),
                written = Box::pin(self.write_in_pause(plan, is_partial, &pause, writer)) => written,
            };
            pause.release().await;
            let plan = written?;
            self.progress
                .report("waiting for Kubernetes' controllers", 0, 0, "objects");
            (plan, pause.await_examination().await?)
        } else {
            let plan = self.write(plan, self.options.clone(), None, writer).await?;
            (plan, Examination::Done)
        };
        sleep(REACTION_TIME).await;
        let mut outcome =
            Outcome::written(&plan, &writer.written, self.moment, self.restore.attempts_began());
        let binds = examination == Examination::Done;
        outcome.add_problems(self.check(&writer.expected, writer.revision, binds).await?);
        outcome.add_examination(examination);
        Ok(outcome)
    }

    /// Waits until the controllers have stopped, and writes what is missing then.
    async fn write_in_pause(
        &self,
        plan: Plan,
        is_partial: bool,
        pause: &Pause<'_>,
        writer: &mut Writer<'_>,
    ) -> Result<Plan, KeyRestoreError> {
        self.progress
            .report("pausing Kubernetes' controllers", 0, 0, "objects");
        let mut options = self.options.clone();
        let urgent = plan.urgent().filter(|_| pause.is_held());
        options
            .rescued
            .extend(urgent.flat_map(|family| family.0).map(|write| write.id));
        let is_urgent = !options.rescued.is_empty();
        tokio::select! {
            stopped = pause.await_stop() => stopped?,
            Err(error) = Box::pin(self.keep_rescuing(plan, writer)), if is_urgent => return Err(error),
        }
        let plan = self.plan(&options).await?;
        // After a rescue has begun, stopping would be worse than going on.
        refuse_gaps(&plan, is_partial || is_urgent)?;
        self.write(plan, options, Some(pause), writer).await
    }

    /// Calls off the deletions that would lose data. Controllers that haven't stopped yet may begin them again.
    async fn keep_rescuing(
        &self,
        mut plan: Plan,
        writer: &mut Writer<'_>,
    ) -> Result<Infallible, KeyRestoreError> {
        loop {
            writer.write(plan.urgent().collect(), None).await?;
            sleep(POLL_INTERVAL).await;
            plan = self.plan(&self.options).await?;
        }
    }

    /// Writes until nothing is left to write, and returns the last plan.
    async fn write(
        &self,
        mut plan: Plan,
        mut options: Options,
        pause: Option<&Pause<'_>>,
        writer: &mut Writer<'_>,
    ) -> Result<Plan, KeyRestoreError> {
        let warnings = plan.warnings.clone();
        writer.begin_rounds();
        for _ in 0..MAX_CONFLICTS {
            writer.expected.extend(plan.expected.iter().cloned());
            if plan.families.is_empty() {
                return Ok(Plan { warnings, ..plan });
            }
            writer.write(plan.families, pause).await?;
            options.written.clone_from(&writer.finished);
            plan = self.plan(&options).await?;
        }
        Err(KeyRestoreError::Contended)
    }

    /// What is wrong with the objects. If a controller `binds` claims, it gets some time for that.
    async fn check(
        &self,
        expected: &BTreeSet<ObjectId>,
        revision: i64,
        binds: bool,
    ) -> Result<Vec<Problem>, KeyRestoreError> {
        let deadline = Instant::now() + BINDING_TIMEOUT;
        let is_unbound = |problem: &Problem| matches!(problem, Problem::Unbound { .. });
        loop {
            let cluster = look_up::cluster(self.moment, &self.live).await?;
            let mut problems = self.moment.candidates.check(&cluster, expected, revision);
            problems.retain(|problem| binds || !is_unbound(problem));
            if Instant::now() > deadline || !problems.iter().any(is_unbound) {
                return Ok(problems);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// An application that lacks some of its objects may start with empty or new ones in their place.
fn refuse_gaps(plan: &Plan, is_allowed: bool) -> Result<(), KeyRestoreError> {
    let gaps: Vec<_> = plan
        .problems
        .iter()
        .filter(|problem| problem.leaves_out())
        .cloned()
        .collect();
    if gaps.is_empty() || is_allowed {
        return Ok(());
    }
    Err(KeyRestoreError::LeftOut(gaps))
}
