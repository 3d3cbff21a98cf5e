//! Chooses the chain that leads to a point, within the selected cluster.
//!
//! The first choice begins with the newest full snapshot that the point allows. If that chain is damaged, other
//! snapshots with the same revisions take its place. If there are none, a fallback ends before the damage.

use etcd_storage::{
    chain::{self, ChainPlan, SnapshotKind, SnapshotRef},
    object::RestoreTarget,
};
use jiff::Timestamp;
use snapstore::{MIN_REVISION_BUMP, Point, timeline::Timeline};
use user_input::time_flags::RestorePoint;

use super::{Catalog, Damage, DamageCause, Entry, Fallback, RevisionRange, UnusableSnapshot};
use crate::snapshot::ReadManifest;

/// The place in the history that a listing has to include. A name that is no snapshot's has none, and is refused later.
pub(crate) fn in_store(point: &RestorePoint) -> Point {
    match point {
        RestorePoint::Latest => Point::Newest,
        RestorePoint::Revision(revision) => Point::Revision(*revision),
        RestorePoint::Time(time) => Point::Time(*time),
        RestorePoint::Snapshot(name) => name.parse().map_or(Point::Newest, Point::Snapshot),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// Snapshots are missing or can't be used.
    #[error("{0}")]
    Damaged(Box<Damage>),
    /// The snapshots are intact, but don't have that state.
    #[error(transparent)]
    NotInBackups(chain::Error),
    #[error("no full snapshot was taken before {time}: the earliest time that can be restored is {earliest}")]
    TooEarly { time: Timestamp, earliest: Timestamp },
    /// Like [`Self::TooEarly`], but the selected cluster has no time to offer instead.
    #[error(
        "no full snapshot was taken before {time}, and the next one is damaged or lacks a valid signature"
    )]
    TooEarlyAndUnusable { time: Timestamp },
    #[error(
        "no delta snapshot records what was written between snapshot {before} and {time}. That time may lie \
         before the retention window. Instead of it, choose snapshot {before}, the next snapshot ({after}), or a revision"
    )]
    /// The time lies between two snapshots, with no delta in between. Only deltas record when a revision was written.
    Uncovered {
        time: Timestamp,
        before: String,
        after: String,
    },
    #[error("the store has no snapshot {0:?}")]
    NoSuchSnapshot(String),
}

/// The snapshots to restore.
#[derive(Debug, Clone)]
pub(crate) struct ChosenChain {
    pub(crate) chain: ChainPlan,
    /// Where the storage engine has to stop.
    pub(crate) target: RestoreTarget,
    /// Unusable snapshots that the chain would otherwise have used.
    pub(crate) left_out: Vec<UnusableSnapshot>,
    /// Revisions that a fallback gives up.
    pub(crate) lost: Option<RevisionRange>,
}

impl Catalog {
    /// Chooses the chain for `point` from what is known so far. [`Catalog::checked_chain`] also checks the manifests.
    ///
    /// Damaged snapshots are replaced by others if that loses no revision. With `fallback`, the newest revisions may be
    /// lost, but never a revision that `point` names.
    pub(super) fn chain(&self, point: &RestorePoint, fallback: bool) -> Result<ChosenChain, ChainError> {
        let mut chosen = self.usable_chain(point, fallback)?;
        let last = chosen.chain.deltas.last().unwrap_or(&chosen.chain.base);
        // A chain that ends before the time has the right state only if nothing was written in between. That is assumed
        // if a later snapshot has the same revision, or if none indicates further writes.
        if let (RestorePoint::Time(time), None) = (point, chosen.lost)
            && last.created_on < time.as_second()
            && !self.was_still_at(chosen.chain.end, *time)
            && !self.was_watched_at_end(&chosen.chain, *time)
            && let Some(next) = self.next_after(&chosen.chain)
        {
            if !fallback {
                return Err(ChainError::Uncovered {
                    time: *time,
                    before: self.entries[last.index].name.clone(),
                    after: next.name.clone(),
                });
            }
            chosen.lost = RevisionRange::new(chosen.chain.end + 1, next.link.last);
        }
        Ok(chosen)
    }

    /// Whether a snapshot shows that the cluster was still at `revision` at `time`, so that it had been idle.
    ///
    /// A compacted snapshot counts with the time of its data. The later time in its name says nothing about the
    /// cluster.
    fn was_still_at(&self, revision: i64, time: Timestamp) -> bool {
        self.own()
            .filter(|entry| entry.link.last == revision)
            .any(|entry| {
                let compacted = self
                    .metadata(entry.link.index)
                    .and_then(|metadata| metadata.state_time);
                compacted.map_or(entry.link.created_on, Timestamp::as_second) >= time.as_second()
            })
    }

    /// Whether `chain` reaches the end of its timeline, and a successor's steward saw the cluster idle there at `time`.
    fn was_watched_at_end(&self, chain: &ChainPlan, time: Timestamp) -> bool {
        let base = self.metadata(chain.base.index);
        let Some(id) = base.and_then(|metadata| metadata.cluster_id.as_ref()) else {
            return false;
        };
        let timelines = self.timelines();
        let mut records = timelines.iter().filter_map(|next| next.record.as_ref());
        records.any(|record| {
            let fork = record.parent.as_ref().filter(|fork| fork.timeline == *id);
            record.earlier.get(id) == Some(&chain.end)
                && fork.and_then(|fork| fork.watched_until) >= Some(time)
        })
    }

    /// The first snapshot which indicates that the cluster may have written revisions after the end of `chain`.
    fn next_after(&self, chain: &ChainPlan) -> Option<&Entry> {
        let later = self
            .entries
            .iter()
            .filter(|entry| entry.link.last > chain.end && self.is_allowed_by_pin(entry));
        // Retention deletes the deltas of a chain in one run. So a chain that still has some is assumed to have its
        // last ones too.
        let may_lack_deltas = chain.deltas.is_empty() || self.is_followed_by_lost_cluster(chain);
        let evidence = later.filter(|entry| {
            if entry.link.last - chain.end < MIN_REVISION_BUMP {
                return !entry.is_other_cluster;
            }
            // The jump comes from a restore, and doesn't itself show further writes. It counts only if snapshots from
            // before that restore may be missing.
            entry.link.created_on >= chain.base.created_on && may_lack_deltas
        });
        evidence.min_by_key(|entry| entry.link.last)
    }

    /// Whether a cluster without snapshots in this store ran after that of `chain`. The lineage of the next cluster in
    /// the store then has an ancestor that is neither in the store nor an ancestor of the chain's cluster.
    fn is_followed_by_lost_cluster(&self, chain: &ChainPlan) -> bool {
        let mut timelines = self.timelines();
        timelines.retain(Timeline::has_snapshots);
        let stored = |id: &str| timelines.iter().find(|timeline| timeline.id == id);
        let cluster = self.metadata(chain.base.index);
        let Some(own) = cluster.and_then(|metadata| stored(metadata.cluster_id.as_ref()?)) else {
            return false;
        };
        let successors = timelines.iter().filter(|other| other.replaces(own));
        successors.min_by_key(|other| other.since).is_some_and(|next| {
            let mut replaced = next.lineage.replaced().iter();
            replaced.any(|cluster| stored(cluster).is_none() && !own.lineage.replaces(cluster))
        })
    }

    /// False for all full snapshots except the pinned one, if there is one.
    fn is_allowed_by_pin(&self, entry: &Entry) -> bool {
        entry.link.kind == SnapshotKind::Delta
            || self.pinned_full.as_ref().is_none_or(|full| *full == entry.name)
    }

    fn named(&self, name: &str) -> Result<SnapshotRef, ChainError> {
        let found = self.entries.iter().find(|entry| entry.name == name);
        Ok(found
            .ok_or_else(|| ChainError::NoSuchSnapshot(name.to_owned()))?
            .link)
    }

    /// Plans with all snapshots first, unusable ones included, to learn whether damage affects `point` at all. If it
    /// does, plans again without them.
    fn usable_chain(&self, point: &RestorePoint, fallback: bool) -> Result<ChosenChain, ChainError> {
        let (links, target) = self.candidates(point)?;
        let revision = match target {
            RestoreTarget::Revision(revision) => Some(revision),
            RestoreTarget::Latest | RestoreTarget::Time(_) => None,
        };
        let cause = match plan_chain(&links, revision) {
            Ok(chain) => match self.first_unusable(&chain) {
                None => {
                    return Ok(ChosenChain {
                        chain,
                        target,
                        left_out: Vec::new(),
                        lost: None,
                    });
                }
                Some(snapshot) => DamageCause::Unusable(snapshot),
            },
            Err(chain::Error::Gap(gap)) => match self.first_unusable(&gap.reachable) {
                None => DamageCause::Gap {
                    before: self.entries[gap.before.index].name.clone(),
                    after: self.entries[gap.after.index].name.clone(),
                },
                Some(snapshot) => DamageCause::Unusable(snapshot),
            },
            Err(chain::Error::NoFull { .. }) => DamageCause::NoFull,
            Err(other) => return Err(ChainError::NotInBackups(other)),
        };
        let other = self.fallback_chain(&links, revision);
        match other.chain {
            Some(chain) if fallback || other.lost.is_none() => Ok(ChosenChain {
                left_out: self.left_out(&links, &chain),
                lost: other.lost,
                chain,
                target,
            }),
            chain => Err(ChainError::Damaged(Box::new(Damage {
                cause,
                missing: other.missing,
                fallback: chain.map(|chain| Fallback {
                    revision: revision.unwrap_or(chain.end),
                    lost: other.lost,
                }),
            }))),
        }
    }

    /// The snapshots that a plan may use, and where the storage engine has to stop.
    fn candidates(&self, point: &RestorePoint) -> Result<(Vec<SnapshotRef>, RestoreTarget), ChainError> {
        // Fail if the pinned full snapshot is gone.
        if let Some(full) = &self.pinned_full {
            self.named(full)?;
        }
        let entries = self.own().filter(|entry| self.is_allowed_by_pin(entry));
        let links = entries.map(|entry| entry.link);
        match point {
            RestorePoint::Latest => Ok((links.collect(), RestoreTarget::Latest)),
            RestorePoint::Revision(revision) => Ok((links.collect(), RestoreTarget::Revision(*revision))),
            RestorePoint::Time(time) => {
                let links = candidates_at(links, *time, |link| self.may_be_usable(link))?;
                Ok((links, RestoreTarget::Time(*time)))
            }
            RestorePoint::Snapshot(name) => {
                let link = self.named(name)?;
                // A later full snapshot at the same revision has the same keys, but may have other users and roles:
                // changing those makes no revision.
                let is_not_later_full = |other: &SnapshotRef| {
                    other.kind == SnapshotKind::Delta
                        || other.last != link.last
                        || other.created_on <= link.created_on
                };
                Ok(match link.kind {
                    SnapshotKind::Full => (vec![link], RestoreTarget::Latest),
                    SnapshotKind::Delta => (
                        links.filter(is_not_later_full).collect(),
                        RestoreTarget::Revision(link.last),
                    ),
                })
            }
        }
    }

    /// The best chain without unusable snapshots.
    fn fallback_chain(&self, links: &[SnapshotRef], revision: Option<i64>) -> FallbackChain {
        let is_usable = |link: &&SnapshotRef| self.entries[link.index].unusable.is_none();
        let usable: Vec<SnapshotRef> = links.iter().filter(is_usable).copied().collect();
        let end = links.iter().map(|link| link.last).max().unwrap_or(0);
        // A chain that doesn't reach the requested revision is of no use.
        let lost = |reached: i64| match revision {
            None => RevisionRange::new(reached.saturating_add(1), end),
            Some(_) => None,
        };
        match plan_chain(&usable, revision) {
            Ok(chain) => FallbackChain {
                missing: lost(chain.end),
                lost: lost(chain.end),
                chain: Some(chain),
            },
            Err(chain::Error::Gap(gap)) => FallbackChain {
                missing: RevisionRange::new(gap.from, gap.to),
                lost: lost(gap.reachable.end),
                chain: revision.is_none().then_some(gap.reachable),
            },
            Err(chain::Error::NoFull { first }) => FallbackChain {
                missing: RevisionRange::new(1, first.saturating_sub(1)),
                ..FallbackChain::default()
            },
            Err(_) => FallbackChain::default(),
        }
    }

    /// Whether nothing that is known so far rules the snapshot out. A rejected manifest marks its snapshot as unusable
    /// only once that is chosen for a chain.
    fn may_be_usable(&self, link: &SnapshotRef) -> bool {
        let entry = &self.entries[link.index];
        entry.unusable.is_none() && !matches!(entry.manifest, Some(ReadManifest::Rejected { .. }))
    }

    fn first_unusable(&self, chain: &ChainPlan) -> Option<UnusableSnapshot> {
        let mut links = std::iter::once(&chain.base).chain(&chain.deltas);
        links.find_map(|link| self.unusable(link))
    }

    fn unusable(&self, link: &SnapshotRef) -> Option<UnusableSnapshot> {
        let entry = &self.entries[link.index];
        Some(UnusableSnapshot {
            object: entry.name.clone(),
            reason: entry.unusable.clone()?,
        })
    }

    /// The unusable snapshots that have revisions of the chain or later ones.
    fn left_out(&self, links: &[SnapshotRef], chain: &ChainPlan) -> Vec<UnusableSnapshot> {
        let is_newer = |link: &&SnapshotRef| match link.kind {
            SnapshotKind::Full => link.last >= chain.base.last,
            SnapshotKind::Delta => link.last > chain.base.last,
        };
        let newer = links.iter().filter(is_newer);
        newer.filter_map(|link| self.unusable(link)).collect()
    }
}

#[derive(Default)]
struct FallbackChain {
    chain: Option<ChainPlan>,
    /// Revisions that no usable snapshot has.
    missing: Option<RevisionRange>,
    /// Revisions that the chain doesn't reach.
    lost: Option<RevisionRange>,
}

/// Plans a chain from the names of the snapshots.
///
/// If no chain leads to `revision`, the next full snapshot after it is used alone. Its MVCC history may still have that
/// revision, which only the storage engine can tell when it reads the snapshot.
fn plan_chain(links: &[SnapshotRef], revision: Option<i64>) -> Result<ChainPlan, chain::Error> {
    let planned = chain::plan(links, revision);
    let revision = match (revision, &planned) {
        (Some(revision), Err(chain::Error::TargetTooOld { .. } | chain::Error::TargetTooNew { .. })) => {
            revision
        }
        // The revision lies in the gap, as when retention has deleted the deltas before the next full snapshot.
        (Some(revision), Err(chain::Error::Gap(gap))) if revision <= gap.to => revision,
        _ => return planned,
    };
    let newer = links
        .iter()
        .filter(|link| link.kind == SnapshotKind::Full && link.last >= revision);
    match newer.min_by_key(|full| (full.last, full.created_on)) {
        Some(base) => Ok(ChainPlan {
            base: *base,
            deltas: Vec::new(),
            end: revision,
        }),
        None => planned,
    }
}

/// The snapshots that a restore to `time` may use: those taken before it, and the later deltas that may still have
/// writes from before it. `may_be_usable` only affects which time an error offers instead.
fn candidates_at(
    links: impl Iterator<Item = SnapshotRef>,
    time: Timestamp,
    may_be_usable: impl Fn(&SnapshotRef) -> bool,
) -> Result<Vec<SnapshotRef>, ChainError> {
    let links: Vec<_> = links.collect();
    let bumped = first_bump_after(&links, time);
    let links = links
        .into_iter()
        .filter(|link| bumped.is_none_or(|bumped| link.last < bumped));
    // Names have whole seconds: a snapshot of the same second may be from before or after the time.
    let (mut before, after): (Vec<_>, Vec<_>) = links.partition(|link| link.created_on < time.as_second());
    let is_full = |link: &SnapshotRef| link.kind == SnapshotKind::Full;
    if !before.iter().any(is_full) && after.iter().any(is_full) {
        let usable = after.iter().filter(|link| is_full(link) && may_be_usable(link));
        let first = usable.map(|full| full.created_on).min();
        let earliest = first.and_then(|first| Timestamp::from_second(first + 1).ok());
        return Err(match earliest {
            Some(earliest) => ChainError::TooEarly { time, earliest },
            None => ChainError::TooEarlyAndUnusable { time },
        });
    }
    if have_deltas_expired(&before, &after) {
        return Ok(before);
    }
    let mut deltas: Vec<_> = after
        .into_iter()
        .filter(|link| link.kind == SnapshotKind::Delta)
        .collect();
    // The first delta that was taken in a later second has the remaining writes of this second. No later one is needed.
    let later = deltas.iter().filter(|delta| delta.created_on > time.as_second());
    let end = later.map(|delta| delta.start).min();
    deltas.retain(|delta| end.is_none_or(|end| delta.start <= end));
    before.append(&mut deltas);
    Ok(before)
}

/// Whether the snapshots `before` a time end with a full one that has no deltas up to the next, as retention leaves the daily ones.
/// The deltas of later chains would make that look like damage.
fn have_deltas_expired(before: &[SnapshotRef], after: &[SnapshotRef]) -> bool {
    let newest = before.iter().max_by_key(|link| (link.last, link.kind));
    let Some(base) = newest.filter(|link| link.kind == SnapshotKind::Full) else {
        return false;
    };
    let of_kind = |kind| {
        after
            .iter()
            .filter(move |link| link.kind == kind && link.last > base.last)
    };
    let next = of_kind(SnapshotKind::Full).map(|full| full.last).min();
    next.is_some_and(|next| {
        of_kind(SnapshotKind::Delta).all(|delta| delta.start > base.last + 1 && delta.last >= next)
    })
}

/// The revision of the first full snapshot that follows a restore after `time`. Snapshots from there on belong to a
/// later timeline.
///
/// A restore raises the revision by more than any delta spans, so it shows as a jump of at least [`MIN_REVISION_BUMP`]
/// before a full snapshot. The revisions in between never existed.
fn first_bump_after(links: &[SnapshotRef], time: Timestamp) -> Option<i64> {
    let is_bumped = |full: &&SnapshotRef| {
        let before = links
            .iter()
            .filter(|link| link.last < full.last)
            .map(|link| link.last);
        full.kind == SnapshotKind::Full
            && full.created_on > time.as_second()
            && before
                .max()
                .is_some_and(|before| full.last - before >= MIN_REVISION_BUMP)
    };
    links.iter().filter(is_bumped).map(|full| full.last).min()
}
