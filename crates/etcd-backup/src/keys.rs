//! Asks backups about keys: their state at a point ([`at`]), the differences between two points, and the [`log`] of their
//! changes. A point means what it means to a restore, because both run the same plan. See docs/design/0050-reading-keys.md.

pub(crate) mod folding;
mod layout;
mod log;
mod printable;
pub(crate) mod top;

use std::{
    fmt,
    ops::ControlFlow,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

pub use etcd_storage::keys::{Keys, LogEntry, Options, Selection, Version};
use etcd_storage::{
    assemble::{self, OnProgress},
    keys::{self, Differences},
    object::{Chain, RestoreTarget},
};
use user_input::time_flags::Point;

pub use self::{
    log::{LogItem, Note, Span, log},
    printable::{Printable, parse_key},
};
use crate::restore::{Backups, Plan, Refusal, RemoteChain, RestorePoint, RunError};

/// Bytes that were read, of a `total` that is 0 if it isn't known.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// The keys that a question is about, and what the answer may use.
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

    /// Has the storage engine answer from a chain, on a thread outside the runtime.
    pub(crate) async fn read<T: Send + 'static>(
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

    pub(crate) async fn state(&self, chain: RemoteChain, target: RestoreTarget) -> Result<Keys, Refusal> {
        self.read(chain, move |chain, options, progress| {
            keys::state(chain, target, options, progress)
        })
        .await
    }

    pub(crate) async fn differences(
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

/// The selected keys as a restore by the rules of `backups` has them.
pub async fn at(backups: &mut Backups, query: &Query) -> Result<(Plan, Keys), Refusal> {
    backups.run(|plan, chain| query.state(chain, plan.target)).await
}

/// What the answer from a plan for `point` leaves out, or may be mistaken for.
pub fn caveats(backups: &Backups, point: &RestorePoint, plan: &Plan, revision: i64) -> Vec<String> {
    let time = plan.covered_until();
    let is_at_end = match point {
        RestorePoint::Latest => true,
        RestorePoint::Time(wanted) => time < *wanted && revision >= backups.last_revision(),
        RestorePoint::Revision(_) | RestorePoint::Snapshot(_) => false,
    };
    let origins = backups.origins();
    let own = origins
        .iter()
        .find(|origin| Some(origin.cluster.as_str()) == plan.cluster_id());
    let abandoned = own.and_then(|own| {
        let successors = origins.iter().filter(|other| other.replaces(own));
        Some(Note::Abandoned {
            cluster: own.cluster.clone(),
            time: successors.map(|successor| successor.since).min()?,
        })
    });
    let end = abandoned.or_else(|| is_at_end.then_some(Note::End { revision, time }));
    let notes = plan.left_out.iter().cloned().map(Note::Unusable).chain(end);
    let passed_over = plan.passed_over.iter().map(ToString::to_string);
    notes.map(|note| note.to_string()).chain(passed_over).collect()
}

/// How the selected keys differ between two restores. A chain that leads through both points is read only once.
pub(crate) async fn between(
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
        let (points, is_on_the_way) = ([earlier.target, later.target], leads_to(&earlier, later));
        async move {
            if is_on_the_way {
                query.differences(chain, points).await.map(Found::Both)
            } else {
                query.state(chain, points[1]).await.map(Found::Later)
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
    // A plan without a target ends with its own last snapshot.
    let ends_within = earlier.target != RestoreTarget::Latest || earlier.deltas.len() == later.deltas.len();
    ends_within && precedes(earlier.target, later.target) && later.names().starts_with(&earlier.names())
}

/// Whether `one` is known not to lie after `other` in a chain.
pub(crate) fn precedes(one: RestoreTarget, other: RestoreTarget) -> bool {
    match (one, other) {
        (_, RestoreTarget::Latest) => true,
        (RestoreTarget::Revision(one), RestoreTarget::Revision(other)) => one <= other,
        (RestoreTarget::Time(one), RestoreTarget::Time(other)) => one <= other,
        _ => false,
    }
}

impl From<Point> for RestorePoint {
    fn from(point: Point) -> Self {
        match point {
            Point::Time(time) => Self::Time(time),
            Point::Revision(revision) => Self::Revision(revision),
            Point::Snapshot(name) => Self::Snapshot(name),
        }
    }
}

impl RunError for Refusal {
    fn refusal(&self) -> Option<&Refusal> {
        Some(self)
    }
}
