//! Reads keys from backups: their state at a point ([`at`]), the differences between two points, and the [`log`] of
//! their changes.
//!
//! States and differences come from the restore plan, so they show what a restore to the same point would give. See
//! docs/design/0050-reading-keys.md.

mod accidents;
pub mod folding;
mod layout;
mod log;
mod printable;
mod source;
pub mod top;

use std::{
    fmt,
    ops::ControlFlow,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

pub use etcd_storage::keys::{Keys, LogEntry, Options, Selection, Values, Version};
use etcd_storage::{
    assemble::{self, OnProgress},
    keys::{self, Differences},
    object::{Chain, RestoreTarget},
};

pub use self::{
    accidents::AccidentSearch,
    log::{LogItem, Note, Span, log},
    printable::{Printable, parse_key},
    source::{KeySource, SnapshotFile},
};
use crate::restore::{Backups, Plan, Refusal, RemoteChain, RestorePoint, RunError};

/// How many bytes were read so far. `total` is 0 if it isn't known.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// The key range and the resource limits of a query, and its progress callback.
#[derive(Clone)]
pub struct Query {
    pub options: Options,
    /// Called every few MiB. The work stops when it returns `Break`.
    pub on_progress: Arc<dyn Fn(Progress) -> ControlFlow<()> + Send + Sync>,
}

impl Query {
    pub fn new(selection: Selection, scratch: PathBuf) -> Self {
        Self {
            options: Options::new(selection, scratch),
            on_progress: Arc::new(|_| ControlFlow::Continue(())),
        }
    }

    /// Runs `answer` on the chain, on a blocking thread, and reports the progress of the download.
    pub async fn read<T: Send + 'static>(
        &self,
        chain: RemoteChain,
        answer: impl FnOnce(&Chain, &Options, OnProgress<'_>) -> Result<T, assemble::Error> + Send + 'static,
    ) -> Result<T, Refusal> {
        let Self { options, on_progress } = self.clone();
        let work = tokio::task::spawn_blocking(move || {
            answer(&chain.objects, &options, &mut |progress| {
                let downloaded = (chain.size > 0).then(|| chain.downloaded.load(Ordering::Relaxed));
                on_progress(Progress {
                    done: downloaded.unwrap_or(progress.bytes),
                    total: chain.size,
                })
            })
        });
        Ok(work.await.unwrap_or(Err(assemble::Error::Stopped))?)
    }

    pub async fn state(&self, chain: RemoteChain, target: RestoreTarget) -> Result<Keys, Refusal> {
        self.read(chain, move |chain, options, progress| {
            keys::state(chain, target, options, progress)
        })
        .await
    }

    pub async fn differences(
        &self,
        chain: RemoteChain,
        points: [RestoreTarget; 2],
    ) -> Result<Differences, Refusal> {
        self.read(chain, move |chain, options, progress| {
            keys::differences(chain, points, options, progress)
        })
        .await
    }
}

impl fmt::Debug for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Query").finish_non_exhaustive()
    }
}

/// The keys of an argument in the form of [`parse_key`]: that one key, or all that begin with it.
pub fn selection(text: &str, is_single: bool) -> Selection {
    let key = parse_key(text);
    if is_single {
        Selection::Key(key)
    } else {
        Selection::Prefix(key)
    }
}

/// The selected keys, as a restore with the rules of `backups` would give them.
pub async fn at(backups: &mut Backups, query: &Query) -> Result<(Plan, Keys), Refusal> {
    backups.run(|plan, chain| query.state(chain, plan.target)).await
}

/// Notes for the user about a result at `point`: the snapshots that weren't used, and whether the result is of an
/// abandoned timeline or ends where the backups do.
pub fn caveats(backups: &Backups, point: &RestorePoint, plan: &Plan, revision: i64) -> Vec<String> {
    let time = plan.covered_until();
    let is_at_end = match point {
        RestorePoint::Latest => true,
        RestorePoint::Time(wanted) => time < *wanted && revision >= backups.last_revision(),
        RestorePoint::Revision(_) | RestorePoint::Snapshot(_) => false,
    };
    let timelines = backups.timelines();
    let own = timelines
        .iter()
        .find(|timeline| Some(timeline.id.as_str()) == plan.cluster_id());
    let abandoned = own.and_then(|own| {
        let successors = timelines.iter().filter(|other| other.replaces(own));
        Some(Note::Abandoned {
            cluster: own.id.clone(),
            time: successors.map(|successor| successor.since).min()?,
        })
    });
    let end = abandoned.or_else(|| is_at_end.then_some(Note::End { revision, time }));
    let notes = plan.left_out.iter().cloned().map(Note::Unusable).chain(end);
    let passed_over = plan.passed_over.iter().map(ToString::to_string);
    notes.map(|note| note.to_string()).chain(passed_over).collect()
}

/// How the selected keys differ between two restores. A chain that leads through both points is read only once.
pub async fn between(
    from: &mut Backups,
    to: &mut Backups,
    query: &Query,
) -> Result<([Plan; 2], Differences), Refusal> {
    enum Found {
        Both(Differences),
        Later(Keys),
    }

    let earlier = from.plan().await?;
    let read = to.run(|later, chain| {
        let (from_target, to_target) = (earlier.target, later.target);
        let is_on_the_way = leads_to(&earlier, later);
        async move {
            if is_on_the_way {
                let points = [from_target, to_target];
                query.differences(chain, points).await.map(Found::Both)
            } else {
                query.state(chain, to_target).await.map(Found::Later)
            }
        }
    });
    match read.await? {
        (later, Found::Both(differences)) => Ok(([earlier, later], differences)),
        (later, Found::Later(keys)) => {
            let (earlier, earlier_keys) = at(from, query).await?;
            Ok(([earlier, later], Differences::between(earlier_keys, keys)))
        }
    }
}

/// Whether the restore of `later` is known to pass through the state of `earlier`.
fn leads_to(earlier: &Plan, later: &Plan) -> bool {
    // A plan without a target ends with its own last snapshot, where a longer chain has no target to stop at.
    let ends_within = earlier.target != RestoreTarget::Latest || earlier.deltas.len() == later.deltas.len();
    ends_within && precedes(earlier.target, later.target) && later.names().starts_with(&earlier.names())
}

/// Whether `one` is known to be at or before `other`. A time and a revision can't be compared.
pub fn precedes(one: RestoreTarget, other: RestoreTarget) -> bool {
    match (one, other) {
        (_, RestoreTarget::Latest) => true,
        (RestoreTarget::Revision(one), RestoreTarget::Revision(other)) => one <= other,
        (RestoreTarget::Time(one), RestoreTarget::Time(other)) => one <= other,
        _ => false,
    }
}

impl RunError for Refusal {
    fn refusal(&self) -> Option<&Refusal> {
        Some(self)
    }
}
