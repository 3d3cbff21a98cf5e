//! Lists the changes that a store has, newest first.
//!
//! A restore needs one unbroken chain. A log continues past full snapshots, gaps and restores, and adds a [`Note`] for
//! whatever it can't show.

mod steps;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    fmt,
    ops::RangeInclusive,
    sync::Arc,
};

use etcd_storage::{
    assemble, chain,
    keys::{Log, LogEntry, log_of_delta, log_of_full},
    object::{Chain, RestoreTarget, read_ahead},
};
use futures::future::try_join_all;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Extent, Listing, Omitted, SnapshotKind, SnapshotStore, StoredSnapshot, Timelines};
use tokio::runtime::Handle;

pub use self::steps::Span;
use self::steps::{Clusters, Content, Reading, Step, Steps};
use super::{Progress, Query};
use crate::{
    indexes::{Indexes, StandIn},
    restore::{
        Backups, ChainError, ReadManifest, Refusal, RestorePoint, RevisionRange, Rules, UnusableSnapshot,
    },
    snapshot::Downloads,
};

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
    let Survey {
        listing,
        clusters,
        manifests,
    } = runtime.block_on(survey(store, rules, span))?;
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
            let group = runtime.block_on(indexes.next_group(&mut candidates)).into_iter();
            let looks = group.map(|(stored, stand_in)| look_at(store, stored, stand_in, &manifests));
            for (stored, manifest, content) in runtime.block_on(try_join_all(looks))? {
                steps.add(stored, &manifest, content);
            }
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

/// Finds out what the steps have to know about a snapshot, with at most one request unless the snapshot is damaged.
async fn look_at<'s>(
    store: &SnapshotStore,
    stored: &'s StoredSnapshot,
    stand_in: Option<StandIn>,
    manifests: &HashMap<String, Arc<ReadManifest>>,
) -> Result<(&'s StoredSnapshot, Arc<ReadManifest>, Content), Refusal> {
    if let Some(stand_in) = stand_in {
        return Ok((stored, stand_in.manifest, Content::Unaffected));
    }
    if let Some(manifest) = manifests.get(&stored.object.key) {
        return Ok((stored, Arc::clone(manifest), Content::InStore));
    }
    let (manifest, content) = match store.read_if_small(stored).await {
        Ok(Some((manifest, bytes))) => (ReadManifest::Unsigned(manifest), Content::Fetched(bytes)),
        Err(error) if error.is_retryable() => return Err(error.into()),
        // The separate reads tell a rejected manifest from damaged content, as the notes of a log have to.
        Ok(None) | Err(_) => (ReadManifest::read(store, stored).await?, Content::InStore),
    };
    Ok((stored, Arc::new(manifest), content))
}

/// What a log knows about a store before it reads any change.
struct Survey {
    listing: Listing,
    clusters: Clusters,
    /// Those that the choice of the timeline has needed, by the keys of their snapshots.
    manifests: HashMap<String, Arc<ReadManifest>>,
}

async fn survey(store: &Arc<SnapshotStore>, rules: Rules, span: Span) -> Result<Survey, Refusal> {
    if let RestoreTarget::Time(since) = span.since
        && since > Timestamp::now()
    {
        return Err(Refusal::Future(since));
    }
    let listing = store.list_excerpt(&span.extent()).await?;
    let ends = ends_of_timelines(store, listing.clone(), &rules).await?;
    let mut backups = Backups::of_listing(store, ends, rules).await?;
    let chosen = backups.chosen_timeline().await?;
    if listing.snapshots.is_empty() {
        // The planner's refusal names the objects that were passed over, so it is the better error.
        backups.plan().await?;
        return Err(Refusal::NoChain {
            cause: ChainError::NotInBackups(chain::Error::Empty),
            passed_over: Vec::new(),
        });
    }
    Ok(Survey {
        listing,
        clusters: Clusters::new(backups.timelines(), chosen.as_deref()),
        manifests: backups.catalog.into_manifests(),
    })
}

/// The `listing` without the deltas that a restore wouldn't list. To choose among several timelines, [`Backups`] reads the manifest of each
/// listed delta, which for a week would cost more than the indexes save.
async fn ends_of_timelines(
    store: &SnapshotStore,
    mut listing: Listing,
    rules: &Rules,
) -> Result<Listing, Refusal> {
    if listing.omitted == Omitted::default() {
        return Ok(listing);
    }
    let extent = Extent {
        timelines: Timelines::All,
        ..rules.extent()
    };
    let of_restore = store.list_excerpt(&extent).await?.snapshots;
    let names: HashSet<_> = of_restore.iter().map(|stored| &stored.name).collect();
    listing
        .snapshots
        .retain(|stored| stored.name.kind == SnapshotKind::Full || names.contains(&stored.name));
    Ok(listing)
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
        let needed = deltas.iter().filter(|delta| delta.content != Content::Unaffected);
        let objects: Vec<_> = needed.map(|delta| delta.object(&downloads)).collect();
        read_ahead(&objects.iter().collect::<Vec<_>>(), |readers| {
            deltas.drain(..).try_for_each(|delta| {
                if delta.content != Content::Unaffected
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
