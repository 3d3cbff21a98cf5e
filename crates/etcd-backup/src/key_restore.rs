//! Writes keys from the backups into the running cluster, while clients go on writing.
//!
//! A request without a consent is a *preview*: it reports what would happen to each key, and writes nothing. The user
//! then passes that preview back as the *consent*. Kubernetes' objects share that protocol, but are planned and written by
//! `objects`, which has its own invariants.
//!
//! # Invariants
//!
//! - A consent is valid only for the cluster, the keys and the settings that its preview has shown.
//! - A key is written only if no client has changed or deleted it since the preview. Each put is guarded by the key's
//!   modification revision, as an optimistic lock, and `deletions` covers what that guard can't see.
//! - Attempts are idempotent, and store no progress. What is left to write follows from the backups, the consent and
//!   the cluster, so another steward can continue after a crash.
//! - Only an exact restore deletes keys, and only those that its preview has seen, by the same guard.
//! - The restore isn't atomic: each batch is a transaction of its own.
//!
//! # Example
//!
//! The backups have `/app/a`, `/app/b` and `/app/c` at revision 500. The preview at revision 900 finds all three
//! missing. Before the user consents, a client creates `/app/b` with a new value, and creates and deletes `/app/c`. The
//! restore writes only `/app/a`, and reports the other two as changed. If it is run again, it finds `/app/a` with the
//! stored value, counts it as created, and writes nothing.
//!
//! See docs/design/0051-restoring-keys.md.

mod batch;
mod batches;
mod cautions;
mod deletions;
mod error;
mod limits;
mod live;

mod objects;
mod present;
mod progress;
mod report;
mod site;
mod source;
mod subject;
mod summary;
mod verdict;

use std::{collections::BTreeSet, mem, time::Duration};

use futures::future::BoxFuture;
use kube_objects::Marker;
use restore_preview::Request;
use tokio::time::{Instant, sleep};
use tracing::info;

use self::{
    batch::Batch,
    batches::Batches,
    deletions::Deletions,
    live::LiveKeys,
    objects::Moment,
    report::Report,
    source::{Found, Source},
    verdict::{Entry, KeyPolicy, Verdict},
};
pub use self::{
    error::KeyRestoreError,
    limits::Limits,
    objects::Objects,
    progress::ProgressReporter,
    report::MAX_NAMES,
    site::{Host, Site},
    subject::Subject,
    summary::{Consent, Summary},
    verdict::Mode,
};
use crate::{
    keys::Selection,
    restore::{Backups, RestorePoint, Rules},
};

/// The shortest pause after a transaction. The restore pauses for as long as the transaction took, to leave etcd to
/// other clients at least half of the time.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// A request to preview or restore keys, with its dependencies.
#[derive(Debug)]
pub struct KeyRestore {
    pub site: Site,
    pub subject: Subject,
    /// For objects, [`RestorePoint::Latest`] stands for the moment before the accident that has deleted them.
    pub point: RestorePoint,
    /// The timeline of the point, if a person has picked one.
    pub timeline: Option<String>,
    pub mode: Mode,
    /// The preview to which the user has agreed. Without a consent, nothing is written.
    pub consent: Option<Consent>,
    /// The cluster's revision before the first attempt with this consent.
    pub start_revision: i64,
}

/// What a preview has read from the backups. A caller that keeps it for the approved run avoids reading the chain twice.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "it contains the values of keys")]
pub struct ReadKeys {
    keys: Option<Source>,
    objects: Option<Moment>,
}

impl KeyRestore {
    pub fn run<'a>(
        &'a self,
        read: &'a mut ReadKeys,
        progress: &'a ProgressReporter,
    ) -> BoxFuture<'a, Result<Summary, KeyRestoreError>> {
        Box::pin(async move {
            let live = LiveKeys::connect(&self.site, self.consent.as_ref()).await?;
            live.check_room(self.site.limits, 0).await?;
            let mut summary = match &self.subject {
                Subject::Keys(selection) => {
                    Box::pin(self.restore_keys(selection, &mut read.keys, live, progress)).await?
                }
                Subject::Objects(objects) => {
                    Box::pin(objects::run(self, objects, &mut read.objects, live, progress)).await?
                }
            };
            summary.keys.source_revision = summary.consent.source_revision;
            summary.keys.request = Request {
                is_for_objects: matches!(self.subject, Subject::Objects(_)),
                is_undelete: self.point == RestorePoint::Latest && self.site.store().is_some(),
                is_partial: matches!(&self.subject, Subject::Objects(objects) if objects.is_partial),
            };
            Ok(summary)
        })
    }

    /// Waits until the backups have the values that the subject had at `revision`, and returns their timeline.
    pub async fn save_present(&self, revision: i64) -> Result<Option<String>, KeyRestoreError> {
        if let Subject::Objects(objects) = &self.subject {
            let live = LiveKeys::connect(&self.site, None).await?;
            live.signal(objects.selector.registry(), Marker::Flush).await?;
        }
        Box::pin(self.site.wait_until_stored(self.subject.prefix(), revision)).await
    }

    /// A key that has received the stored value after this revision counts as written by an earlier attempt. A preview has
    /// no earlier attempt.
    fn attempts_began(&self) -> i64 {
        self.consent
            .as_ref()
            .map_or(i64::MAX, |consent| self.start_revision.max(consent.revision))
    }

    /// Compares all keys with the cluster, and checks the consent and the limits. With a consent, a second pass then
    /// writes the keys. So an obstacle that can be foreseen stops the restore before its first write.
    async fn restore_keys(
        &self,
        selection: &Selection,
        kept: &mut Option<Source>,
        live: LiveKeys<'_>,
        progress: &ProgressReporter,
    ) -> Result<Summary, KeyRestoreError> {
        let limits = self.site.limits;
        let source = if let Some(source) = kept.take() {
            source
        } else {
            let rules = Box::pin(self.rules(&live)).await?;
            Source::new(Found::read(&self.site, selection, rules, progress).await?).await?
        };
        let source = kept.insert(source);
        let revision = match &self.consent {
            Some(consent) => consent.revision,
            None => live.revision().await?,
        };
        let mut pass = Pass {
            policy: KeyPolicy {
                mode: self.mode,
                preview_revision: revision,
                start_revision: self.attempts_began(),
            },
            deletions: Deletions::after(revision, selection, &self.site, progress),
            deleted_entries: 0,
            live,
            limits,
            selection,
            progress,
        };
        let is_exact = self.mode == Mode::Exact;
        let mut report = pass.compare(source).await?;
        let deleted_before = if is_exact && self.consent.is_some() {
            pass.vanished_keys().await?
        } else {
            0
        };
        let preview = Consent {
            cluster_id: pass.live.cluster_id(),
            revision,
            source_revision: source.revision,
            digest: source.digest(selection, self.mode),
            ..Consent::default()
        };
        if self.consent.as_ref().is_some_and(|consent| *consent != preview) {
            return Err(KeyRestoreError::OtherKeys);
        }
        if report.keys() + deleted_before == 0 {
            return Err(KeyRestoreError::NoKeys(source.revision));
        }
        pass.live.check_room(limits, report.growth()).await?;
        if self.consent.is_some() {
            info!(keys = report.keys(), revision = source.revision, "restoring keys");
            report = pass.write(source, report.keys()).await?;
            if is_exact {
                // A client may have changed a key after its batch was written.
                let verified = pass.compare(source).await?;
                report.complete_exact(deleted_before, verified);
            }
        }
        Ok(report.into_result(preview, selection, self.mode, source))
    }

    /// The rules that lead to the keys.
    ///
    /// A preview that would overwrite or delete values waits for the writes from before a time that the backups don't
    /// reach yet. With a consent, a time is replaced by its timeline and by the revision of the preview, so that
    /// snapshots stored since then can't change the keys.
    async fn rules(&self, live: &LiveKeys<'_>) -> Result<Rules, KeyRestoreError> {
        let mut rules = self.site.rules(self.point.clone()).await?;
        rules.timeline.clone_from(&self.timeline);
        let (&RestorePoint::Time(time), Some(store)) = (&self.point, self.site.store()) else {
            return Ok(rules);
        };
        let plan = Backups::open(store, rules.clone()).await?.plan().await?;
        if let Some(consent) = &self.consent {
            rules.point = RestorePoint::Revision(consent.source_revision);
            rules.timeline = plan.cluster_id().map(str::to_owned);
        } else if self.mode != Mode::Missing && plan.covered_until() < time {
            self.save_present(live.revision().await?).await?;
        }
        Ok(rules)
    }
}

/// Goes through the keys, one transaction's worth at a time.
struct Pass<'a> {
    policy: KeyPolicy,
    live: LiveKeys<'a>,
    deletions: Deletions<'a>,
    /// How many of the compared keys are among the deletions.
    deleted_entries: usize,
    limits: Limits,
    selection: &'a Selection,
    progress: &'a ProgressReporter,
}

impl<'a> Pass<'a> {
    fn batches<'s>(&self, source: &'s mut Source) -> Result<Batches<'s>, KeyRestoreError>
    where
        'a: 's,
    {
        source.rewind()?;
        Ok(Batches::new(
            source,
            self.selection,
            self.limits,
            self.policy.mode == Mode::Exact,
        ))
    }

    /// Decides about each key, and writes nothing. Fails if a key that is to be written is too large for etcd.
    async fn compare(&mut self, source: &mut Source) -> Result<Report, KeyRestoreError> {
        let (mut batches, mut report) = (self.batches(source)?, Report::default());
        while let Some(batch) = batches.next(&self.live).await? {
            for (entry, verdict) in batch.iter().zip(self.decide(&batch).await?) {
                if verdict.expected_revision().is_some() && !self.limits.allow_request(entry.request_bytes())
                {
                    return Err(KeyRestoreError::RequestTooLarge {
                        key: report::name(&entry.key),
                        bytes: entry.request_bytes(),
                    });
                }
                self.deleted_entries += usize::from(self.deletions.contains(&entry.key));
                report.add(entry, verdict);
            }
            let message = format!("compared {}", plain_text::counted(report.keys(), "key"));
            self.progress.report(&message, report.keys(), 0, "keys");
        }
        Ok(report)
    }

    /// How many keys were deleted since the preview, and are neither in the backups nor in the cluster. After a comparison,
    /// those are the later keys that an earlier attempt has deleted.
    async fn vanished_keys(&mut self) -> Result<i64, KeyRestoreError> {
        self.deletions.catch_up(self.live.revision().await?).await?;
        Ok(i64::try_from(self.deletions.len().saturating_sub(self.deleted_entries)).unwrap_or(i64::MAX))
    }

    /// Collects the keys that need a write from several batches, so that the transactions follow the change and not the prefix.
    async fn write(&mut self, source: &mut Source, total: i64) -> Result<Report, KeyRestoreError> {
        let (mut batches, mut report) = (self.batches(source)?, Report::default());
        let mut pending = Batch::default();
        while let Some(batch) = batches.next(&self.live).await? {
            let verdicts = self.decide(&batch).await?;
            for (entry, verdict) in batch.into_iter().zip(verdicts) {
                if verdict.expected_revision().is_none() {
                    report.add(&entry, verdict);
                    continue;
                }
                if !pending.has_room_for(&entry, self.limits) {
                    let full = mem::take(&mut pending).into_entries();
                    self.write_batch(&full, &mut report).await?;
                }
                pending.push(entry);
            }
            self.progress
                .report("writing the keys", report.keys(), total, "keys");
        }
        let last = pending.into_entries();
        if !last.is_empty() {
            self.write_batch(&last, &mut report).await?;
        }
        Ok(report)
    }

    /// Writes the keys of one batch that need it, in one transaction.
    ///
    /// If a client wins the race for one of the keys, the transaction's guard fails, and the batch is decided again.
    /// That key is then left alone, so each retry has fewer keys to write, and the loop ends.
    async fn write_batch(&mut self, batch: &[Entry], report: &mut Report) -> Result<(), KeyRestoreError> {
        let verdicts = loop {
            // Other clients fill the database too.
            self.live.check_room(self.limits, 0).await?;
            let verdicts = self.decide(batch).await?;
            if verdicts
                .iter()
                .all(|verdict| verdict.expected_revision().is_none())
            {
                break verdicts;
            }
            let began = Instant::now();
            let is_written = self.live.write_if_unchanged(batch, &verdicts).await?;
            sleep(began.elapsed().max(MIN_PAUSE)).await;
            if is_written {
                break verdicts;
            }
        };
        batch
            .iter()
            .zip(verdicts)
            .for_each(|(entry, verdict)| report.add(entry, verdict));
        Ok(())
    }

    /// Reads the batch's keys from the cluster, and decides about each. Deletions are brought up to the revision of
    /// that read, so that a missing key can be told from one that was deleted after the preview.
    async fn decide(&mut self, batch: &[Entry]) -> Result<Vec<Verdict>, KeyRestoreError> {
        let (found, revision) = self.live.read(batch).await?;
        self.deletions.catch_up(revision).await?;
        // A key with its lease claims that the owner still wants it. That only holds if all else goes back too.
        let leases = match self.policy.mode {
            Mode::Exact => self.live.lasting_leases(batch).await?,
            Mode::Missing | Mode::Overwrite => BTreeSet::new(),
        };
        let verdicts = batch.iter().zip(&found).map(|(entry, &found)| {
            if entry.stored.is_none() {
                return self.policy.decide_later(found);
            }
            let lacks_lease = entry.lease() != 0 && !leases.contains(&entry.lease());
            self.policy
                .decide(lacks_lease, found, self.deletions.contains(&entry.key))
        });
        Ok(verdicts.collect())
    }
}
