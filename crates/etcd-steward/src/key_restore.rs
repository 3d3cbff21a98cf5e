//! Writes the keys that a prefix had at a point in the backups into the running cluster.
//!
//! Nothing is remembered between two attempts: what is left to write follows from the backups, the revision of the preview,
//! and the cluster. See docs/design/0051-restoring-keys.md.

mod deletions;
mod error;
mod limits;
mod live;
mod report;
mod source;
mod verdict;

use std::time::Duration;

use etcd_backup::restore::RestorePoint;
use steward_proto::v1::{KeysPreview, RestoreKeysResult};
use tokio::time::{Instant, sleep};
use tracing::info;

pub use self::error::KeyRestoreError;
use self::{
    deletions::Deletions,
    limits::Limits,
    live::LiveKeys,
    report::Report,
    source::Source,
    verdict::{Entry, Terms, Verdict},
};
use crate::{
    backup_handle::BackupHandle, etcd_config::running::RunningConfig, member::MemberContext,
    operations::ProgressReporter,
};

/// After each transaction, other clients have etcd to themselves for as long as it took, and at least for this long.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// A request, with what it takes to carry it out.
#[derive(Debug)]
pub struct KeyRestore {
    pub context: MemberContext,
    pub backups: BackupHandle,
    pub config: RunningConfig,
    pub prefix: Vec<u8>,
    pub point: RestorePoint,
    pub overwrite: bool,
    /// Without it, nothing is written.
    pub consent: Option<KeysPreview>,
    /// The cluster's revision before the first attempt with this consent.
    pub start_revision: i64,
}

impl KeyRestore {
    /// Goes through the keys once to find all that stands in the way, and with a consent once more to write them.
    pub async fn run(&self, progress: &ProgressReporter) -> Result<RestoreKeysResult, KeyRestoreError> {
        let limits = Limits::of(&self.config);
        let live = LiveKeys::connect(&self.context, self.consent.as_ref()).await?;
        live.check_room(limits, 0).await?;
        let mut source =
            Source::read(&self.context, &self.backups, &self.prefix, self.point(), progress).await?;
        let (revision, started) = match &self.consent {
            Some(consent) => (consent.revision, self.start_revision.max(consent.revision)),
            None => (live.revision().await?, i64::MAX),
        };
        let mut pass = Pass {
            terms: Terms {
                overwrite: self.overwrite,
                previewed: revision,
                started,
            },
            deletions: Deletions::after(revision, &self.prefix, &self.context, &self.backups, progress),
            live,
            limits,
            progress,
        };
        let mut report = pass.compare(&mut source).await?;
        let preview = KeysPreview {
            cluster_id: pass.live.cluster_id(),
            revision,
            source_revision: source.revision,
            digest: report.digest(&self.prefix, self.overwrite),
        };
        if self.consent.as_ref().is_some_and(|consent| *consent != preview) {
            return Err(KeyRestoreError::OtherKeys);
        }
        if report.keys() == 0 {
            return Err(KeyRestoreError::NoKeys(source.revision));
        }
        pass.live.check_room(limits, report.growth()).await?;
        if self.consent.is_some() {
            info!(keys = report.keys(), revision = source.revision, "restoring keys");
            source.rewind()?;
            report = pass.write(&mut source, report.keys()).await?;
        }
        Ok(report.into_result(preview, &source.warnings))
    }

    /// The preview has found out which revision a time means. What was stored since can't change that.
    fn point(&self) -> RestorePoint {
        match (&self.point, &self.consent) {
            (RestorePoint::Time(_), Some(consent)) => RestorePoint::Revision(consent.source_revision),
            (point, _) => point.clone(),
        }
    }
}

/// Goes through the keys of the backups, one transaction's worth at a time.
struct Pass<'a> {
    terms: Terms,
    live: LiveKeys,
    deletions: Deletions<'a>,
    limits: Limits,
    progress: &'a ProgressReporter,
}

impl Pass<'_> {
    async fn compare(&mut self, source: &mut Source) -> Result<Report, KeyRestoreError> {
        let mut report = Report::default();
        while let Some(batch) = source.next_batch(self.limits).await? {
            for (entry, verdict) in batch.iter().zip(self.judge(&batch).await?) {
                if verdict.expected_revision().is_some() && !self.limits.allow_request(entry.request_bytes())
                {
                    return Err(KeyRestoreError::RequestTooLarge(report::name(&entry.key)));
                }
                report.add(entry, verdict);
            }
            let message = format!("has compared {} keys", report.keys());
            self.progress.report(&message, report.keys(), 0, "keys");
        }
        Ok(report)
    }

    async fn write(&mut self, source: &mut Source, total: i64) -> Result<Report, KeyRestoreError> {
        let mut report = Report::default();
        while let Some(batch) = source.next_batch(self.limits).await? {
            for (entry, verdict) in batch.iter().zip(self.write_batch(&batch).await?) {
                report.add(entry, verdict);
            }
            self.progress
                .report("writes the keys", report.keys(), total, "keys");
        }
        Ok(report)
    }

    /// A transaction fails only if a client has changed one of its keys. The next round leaves that key alone, so the rounds end.
    async fn write_batch(&mut self, batch: &[Entry]) -> Result<Vec<Verdict>, KeyRestoreError> {
        loop {
            // Other clients fill the database too.
            self.live.check_room(self.limits, 0).await?;
            let verdicts = self.judge(batch).await?;
            let writes: Vec<_> = batch
                .iter()
                .zip(&verdicts)
                .filter_map(|(entry, verdict)| Some((entry, verdict.expected_revision()?)))
                .collect();
            if writes.is_empty() {
                return Ok(verdicts);
            }
            let began = Instant::now();
            let is_written = self.live.put_if_unchanged(&writes).await?;
            sleep(began.elapsed().max(MIN_PAUSE)).await;
            if is_written {
                return Ok(verdicts);
            }
        }
    }

    async fn judge(&mut self, batch: &[Entry]) -> Result<Vec<Verdict>, KeyRestoreError> {
        let (found, revision) = self.live.read(batch).await?;
        self.deletions.catch_up(revision).await?;
        let verdicts = batch.iter().zip(found).map(|(entry, found)| {
            let was_deleted = self.deletions.contains(&entry.key);
            self.terms.judge(entry.had_lease, found, was_deleted)
        });
        Ok(verdicts.collect())
    }
}
