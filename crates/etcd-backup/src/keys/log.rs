//! Lists the changes that a store has, newest first.
//!
//! A restore needs one unbroken chain. A log continues past full snapshots, gaps and restores, and adds a [`Note`] for
//! whatever it can't show.

mod steps;
#[cfg(test)]
mod tests;

use std::{fmt, ops::RangeInclusive, sync::Arc};

use etcd_storage::{
    assemble, chain,
    keys::{Log, LogEntry, log_of_delta, log_of_full},
    object::{Chain, RestoreTarget, read_ahead},
};
use futures::future::try_join_all;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Listing, SnapshotKind, SnapshotStore, StoredSnapshot};
use tokio::runtime::Handle;

pub use self::steps::Span;
use self::steps::{Clusters, Reading, Relevance, Step, Steps};
use super::{Progress, Query};
use crate::{
    indexes::Indexes,
    restore::{
        Backups, ChainError, ReadManifest, Refusal, RestorePoint, RevisionRange, Rules, UnusableSnapshot,
    },
    snapshot::{Downloads, MAX_CONCURRENT_REQUESTS},
};

/// The most snapshots between two looks at whether the log is complete.
const MAX_BATCH: usize = 1024;

#[derive(Debug)]
pub enum LogItem {
    Change(LogEntry),
    Note(Note),
    /// A snapshot is about to be read or skipped. No change that follows in the log is newer than this revision and time.
    Snapshot {
        revision: i64,
        time: Timestamp,
    },
}

/// What a log can't show, in the place where it is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Note {
    /// The revision and time of the newest snapshot. Later changes aren't in the store.
    End {
        revision: i64,
        time: Timestamp,
    },
    /// No snapshot has the changes of these revisions.
    Gap(RevisionRange),
    /// No snapshot of the cluster has the changes up to this revision.
    Beginning {
        revision: i64,
    },
    Unusable(UnusableSnapshot),
    /// The older changes are of `cluster`, which another one had replaced by `time`.
    Abandoned {
        cluster: String,
        time: Timestamp,
    },
    /// The store also has snapshots of an unrelated cluster, which aren't shown.
    OtherCluster {
        cluster: String,
        #[serde(rename = "etcdUID")]
        etcd_uid: Option<String>,
    },
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::End { revision, time } => {
                write!(
                    f,
                    "the backups end at {time:.0} with revision {revision}: later changes aren't included"
                )
            }
            Self::Gap(missing) => write!(f, "gap: the changes of {missing} are in no snapshot"),
            Self::Beginning { revision } => {
                write!(
                    f,
                    "the backups of this cluster don't record the changes up to revision {revision}"
                )
            }
            Self::Unusable(snapshot) => write!(f, "not used: {snapshot}"),
            Self::Abandoned { cluster, time } => write!(
                f,
                "a restore at {time:.0} abandoned the timeline of cluster {cluster}: the changes that this \
                 cluster made after the restored revision were undone. To read that cluster's backups, pass \
                 --timeline {cluster}"
            ),
            Self::OtherCluster { cluster, .. } => write!(
                f,
                "the snapshots of cluster {cluster} aren't shown, because that cluster is unrelated to the \
                 selected one: to read them, pass --timeline {cluster}"
            ),
        }
    }
}

/// Calls `each` with the changes of the selected keys within `span`. The `rules` select the Etcd. If their point is
/// a snapshot, the revisions of the span are those of its timeline.
///
/// This blocks, and must be called on a blocking thread of the runtime.
pub fn log<E: From<Refusal>>(
    store: &Arc<SnapshotStore>,
    rules: Rules,
    span: Span,
    query: &Query,
    each: &mut dyn FnMut(LogItem) -> Result<(), E>,
) -> Result<(), E> {
    let runtime = Handle::current();
    let is_named = matches!(rules.point, RestorePoint::Snapshot(_));
    let (listing, clusters) = runtime.block_on(list_snapshots_and_clusters(store, rules, span))?;
    let snapshots = span.newest_first(listing.snapshots);
    let mut indexes = Indexes::new(store, query.options.selection.clone(), listing.indexes);
    clusters.others().try_for_each(|note| each(LogItem::Note(note)))?;
    let mut reader = Reader {
        store,
        span,
        query,
        each,
        done: 0,
    };
    for age in 0..clusters.len() {
        reader.run(clusters.abandoned(age).map(Step::Note).as_slice())?;
        let mut steps = Steps::new(&clusters, age, if is_named { span.of_age(age) } else { span });
        let mut candidates = snapshots
            .iter()
            .filter(|stored| clusters.may_have(age, stored))
            .peekable();
        while candidates.peek().is_some() {
            runtime.block_on(add_batch(store, &mut candidates, &mut indexes, &mut steps))?;
            reader.run(&steps.take_steps())?;
            if steps.is_complete() {
                return Ok(());
            }
        }
        reader.run(&steps.finish())?;
        if is_named && matches!(span.since, RestoreTarget::Revision(_)) {
            break;
        }
    }
    Ok(())
}

/// Adds the next candidates to `steps`, up to as many as can have their manifests read at a time.
async fn add_batch(
    store: &SnapshotStore,
    candidates: impl Iterator<Item = &StoredSnapshot>,
    indexes: &mut Indexes<'_>,
    steps: &mut Steps<'_>,
) -> Result<(), Refusal> {
    let (mut batch, mut reads) = (Vec::new(), Vec::new());
    for stored in candidates.take(MAX_BATCH) {
        let stand_in = indexes.vouch_for(stored).await;
        if stand_in.is_none() {
            reads.push(ReadManifest::read(store, stored));
        }
        batch.push((stored, stand_in));
        if reads.len() == MAX_CONCURRENT_REQUESTS {
            break;
        }
    }
    let mut manifests = try_join_all(reads).await?.into_iter();
    for (stored, stand_in) in batch {
        if let Some(stand_in) = stand_in {
            steps.add(stored, &stand_in.manifest, Relevance::Unaffected);
        } else if let Some(manifest) = manifests.next() {
            steps.add(stored, &manifest, Relevance::Unknown);
        }
    }
    Ok(())
}

async fn list_snapshots_and_clusters(
    store: &Arc<SnapshotStore>,
    rules: Rules,
    span: Span,
) -> Result<(Listing, Clusters), Refusal> {
    if let RestoreTarget::Time(since) = span.since
        && since > Timestamp::now()
    {
        return Err(Refusal::Future(since));
    }
    let listing = store.list_excerpt(&span.extent()).await?;
    let mut backups = Backups::of_listing(store, listing.clone(), rules).await?;
    let chosen = backups.chosen_timeline().await?;
    if listing.snapshots.is_empty() {
        // The planner's refusal names the objects that were passed over, so it is the better error.
        backups.plan().await?;
        return Err(Refusal::NoChain {
            cause: ChainError::NotInBackups(chain::Error::Empty),
            passed_over: Vec::new(),
        });
    }
    Ok((listing, Clusters::new(backups.timelines(), chosen.as_deref())))
}

/// Carries out the steps of a timeline.
struct Reader<'a, E> {
    store: &'a Arc<SnapshotStore>,
    span: Span,
    query: &'a Query,
    each: &'a mut dyn FnMut(LogItem) -> Result<(), E>,
    /// Uncompressed bytes of the snapshots that were read.
    done: u64,
}

impl<E: From<Refusal>> Reader<'_, E> {
    fn run(&mut self, steps: &[Step]) -> Result<(), E> {
        let mut deltas: Vec<&Reading> = Vec::new();
        for step in steps {
            match step {
                Step::Read(reading) if reading.snapshot.stored.name.kind == SnapshotKind::Delta => {
                    deltas.push(reading);
                }
                Step::Read(reading) => {
                    self.read_deltas(&mut deltas)?;
                    self.read_full(reading)?;
                }
                Step::Note(note) => {
                    self.read_deltas(&mut deltas)?;
                    (self.each)(LogItem::Note(note.clone()))?;
                }
            }
        }
        self.read_deltas(&mut deltas)
    }

    /// Downloads `deltas` concurrently, reads them in order, and leaves the vector empty.
    fn read_deltas(&mut self, deltas: &mut Vec<&Reading>) -> Result<(), E> {
        let (downloads, options) = (Downloads::start(self.store), &self.query.options);
        let needed = deltas
            .iter()
            .filter(|delta| delta.relevance == Relevance::Unknown);
        let objects: Vec<_> = needed.map(|delta| delta.object(&downloads)).collect();
        read_ahead(&objects.iter().collect::<Vec<_>>(), |readers| {
            deltas.drain(..).try_for_each(|delta| {
                if delta.relevance == Relevance::Unknown
                    && let Some((object, reader)) = readers.next()
                {
                    self.read(delta, |wanted, progress| {
                        log_of_delta(object, reader, wanted, options, progress)
                    })
                } else {
                    self.announce(delta)
                }
            })
        })
    }

    fn announce(&mut self, reading: &Reading) -> Result<(), E> {
        (self.each)(LogItem::Snapshot {
            revision: reading.revisions.to,
            time: steps::latest_time(&reading.snapshot.stored),
        })
    }

    fn read_full(&mut self, full: &Reading) -> Result<(), E> {
        let (base, options) = (full.object(&Downloads::start(self.store)), &self.query.options);
        let chain = Chain {
            base,
            deltas: Vec::new(),
        };
        self.read(full, |wanted, progress| {
            log_of_full(&chain, wanted, options, progress)
        })
    }

    fn read(
        &mut self,
        reading: &Reading,
        log_of: impl FnOnce(RangeInclusive<i64>, assemble::OnProgress<'_>) -> Result<Log, assemble::Error>,
    ) -> Result<(), E> {
        let RevisionRange { from, to } = reading.revisions;
        self.announce(reading)?;
        let (before, total) = (self.done, 0);
        let log = log_of(from..=to, &mut |progress| {
            self.done = before + progress.bytes;
            (self.query.on_progress)(Progress {
                done: self.done,
                total,
            })
        });
        let missing_until = match log {
            Ok(log) => {
                let first = *log.revisions.start();
                self.span.emit(log, self.query, self.each)?;
                to.min(first - 1)
            }
            Err(error) => {
                let damaged = UnusableSnapshot::found_by(&error).ok_or(Refusal::Engine(error))?;
                (self.each)(LogItem::Note(Note::Unusable(damaged)))?;
                to
            }
        };
        let missing =
            RevisionRange::new(from, missing_until).map(|missing| steps::missing(missing, reading.is_oldest));
        missing.map_or(Ok(()), |note| (self.each)(LogItem::Note(note)))
    }
}

impl Span {
    fn emit<E: From<Refusal>>(
        self,
        log: Log,
        query: &Query,
        each: &mut dyn FnMut(LogItem) -> Result<(), E>,
    ) -> Result<(), E> {
        for entry in log {
            let entry = entry.map_err(|source| {
                Refusal::Engine(assemble::Error::Io {
                    action: "read a temporary file in",
                    path: query.options.scratch.clone(),
                    source,
                })
            })?;
            if self.may_have(&entry) {
                each(LogItem::Change(entry))?;
            }
        }
        Ok(())
    }
}
