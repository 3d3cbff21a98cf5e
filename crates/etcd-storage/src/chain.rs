//! Finds the chain that leads to a revision: a full snapshot and the deltas that continue it, chosen by their
//! names.
//!
//! Names aren't always exact: two leaders may leave overlapping deltas, a full snapshot may hold more than
//! its name says, and several may have the same time. Only the revisions count, and a gap between them is
//! never skipped.

use std::fmt;

/// What a snapshot holds. Deltas sort before full snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SnapshotKind {
    /// The events of a range of revisions.
    Delta,
    /// A whole database.
    Full,
}

impl SnapshotKind {
    /// The word in object names and metric labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Delta => "Incr",
            Self::Full => "Full",
        }
    }
}

impl fmt::Display for SnapshotKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A snapshot in a store, described by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRef {
    pub kind: SnapshotKind,
    /// First revision; 0 for a full snapshot.
    pub start: i64,
    /// Last revision.
    pub last: i64,
    /// Unix time in seconds.
    pub created_on: i64,
    /// Id of its cluster, if it is known.
    pub cluster: Option<u64>,
    /// The caller's index of the snapshot.
    pub index: usize,
}

/// The snapshots of a chain, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainPlan {
    /// The full snapshot.
    pub base: SnapshotRef,
    /// Deltas may overlap, but leave no gap.
    pub deltas: Vec<SnapshotRef>,
    /// Last revision of the chain.
    pub end: i64,
}

/// Revisions that no snapshot has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// First missing revision.
    pub from: i64,
    /// Last missing revision.
    pub to: i64,
    /// The last snapshot before the gap.
    pub before: SnapshotRef,
    /// The first snapshot after the gap.
    pub after: SnapshotRef,
    /// The chain that ends before the gap.
    pub reachable: ChainPlan,
    /// The last revision that any snapshot has.
    pub end: i64,
}

/// Why there is no chain to the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("there are no snapshots")]
    Empty,
    /// There are only deltas; `first` is their first revision.
    #[error("there is no full snapshot, only delta snapshots, which begin at revision {first}")]
    NoFull { first: i64 },
    /// All full snapshots are newer than the target; `oldest` is the last revision of the oldest one.
    #[error("there is no full snapshot at or before revision {target}: the oldest is at revision {oldest}")]
    TargetTooOld { target: i64, oldest: i64 },
    /// The snapshots end before the target.
    #[error("revision {target} is in no snapshot: the snapshots end at revision {end}")]
    TargetTooNew { target: i64, end: i64 },
    #[error("revisions {} to {} are missing: no snapshot covers them", .0.from, .0.to)]
    Gap(Box<Gap>),
}

/// Finds the chain to the newest revision, or to `target`. The caller leaves out snapshots that it knows to
/// be damaged; an older full snapshot then takes the place of a newer one, if the deltas continue it without
/// a gap. A chain never has snapshots of different clusters. One of an unknown cluster is used only where
/// there is no other, and if it doesn't overlap the one before.
pub fn plan(snapshots: &[SnapshotRef], target: Option<i64>) -> Result<ChainPlan, Error> {
    let base = newest_full(snapshots, target)?;
    let mut plan = ChainPlan {
        base,
        deltas: Vec::new(),
        end: base.last,
    };
    let (mut last, mut cluster) = (base, base.cluster);
    while target.is_none_or(|target| plan.end < target) {
        let Some(next) = next_delta(snapshots, plan.end, cluster) else {
            break;
        };
        let next_revision = plan.end.saturating_add(1);
        if next.start > next_revision {
            let (from, to) = (next_revision, next.start - 1);
            let end = snapshots
                .iter()
                .map(|snapshot| snapshot.last)
                .max()
                .unwrap_or(plan.end);
            return Err(Error::Gap(Box::new(Gap {
                from,
                to,
                before: last,
                after: next,
                reachable: plan,
                end,
            })));
        }
        plan.end = next.last;
        plan.deltas.push(next);
        (last, cluster) = (next, cluster.or(next.cluster));
    }
    match target {
        Some(target) if plan.end < target => Err(Error::TargetTooNew {
            target,
            end: plan.end,
        }),
        _ => Ok(plan),
    }
}

/// The newest full snapshot up to the target. Of several at the same revision the one that was created last:
/// the others may be left from failed uploads.
fn newest_full(snapshots: &[SnapshotRef], target: Option<i64>) -> Result<SnapshotRef, Error> {
    let fulls = || {
        snapshots
            .iter()
            .filter(|snapshot| snapshot.kind == SnapshotKind::Full)
            .copied()
    };
    let usable = fulls().filter(|full| target.is_none_or(|target| full.last <= target));
    if let Some(base) = usable.max_by_key(|full| (full.last, full.created_on)) {
        return Ok(base);
    }
    let oldest = fulls().map(|full| full.last).min();
    let first = snapshots.iter().map(|snapshot| snapshot.start).min();
    Err(match (oldest, first, target) {
        (Some(oldest), _, Some(target)) => Error::TargetTooOld { target, oldest },
        (_, Some(first), _) => Error::NoFull { first },
        _ => Error::Empty,
    })
}

/// The delta that continues a chain furthest after revision `end`. If there is a gap, the first one after it.
fn next_delta(snapshots: &[SnapshotRef], end: i64, cluster: Option<u64>) -> Option<SnapshotRef> {
    let newer = || {
        snapshots
            .iter()
            .filter(|snapshot| {
                snapshot.kind == SnapshotKind::Delta
                    && snapshot.last > end
                    && can_follow(snapshot, end, cluster)
            })
            .copied()
    };
    let connected = newer().filter(|delta| continues(delta, end, cluster));
    let furthest = connected.max_by_key(|delta| (delta.cluster == cluster, delta.last, delta.created_on));
    furthest.or_else(|| newer().min_by_key(|delta| (delta.start, delta.last)))
}

/// Whether a delta continues a chain of `cluster` that ends at revision `end`.
pub fn continues(delta: &SnapshotRef, end: i64, cluster: Option<u64>) -> bool {
    delta.start <= end.saturating_add(1) && can_follow(delta, end, cluster)
}

/// Whether a delta may follow a snapshot of `cluster` that ends at `end`.
fn can_follow(delta: &SnapshotRef, end: i64, cluster: Option<u64>) -> bool {
    match (delta.cluster, cluster) {
        (Some(delta), Some(cluster)) => delta == cluster,
        // In an overlap it might have other events for the same revisions.
        (None, Some(_)) => delta.start > end,
        (_, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn snapshots(spec: &[(char, i64, i64)]) -> Vec<SnapshotRef> {
        let snapshot = |(index, (kind, start, last)): (usize, &(char, i64, i64))| {
            let kind = if *kind == 'F' {
                SnapshotKind::Full
            } else {
                SnapshotKind::Delta
            };
            SnapshotRef {
                kind,
                start: *start,
                last: *last,
                created_on: 100,
                cluster: None,
                index,
            }
        };
        spec.iter().enumerate().map(snapshot).collect()
    }

    fn planned(spec: &[(char, i64, i64)], target: Option<i64>) -> Result<(usize, Vec<usize>, i64), Error> {
        let plan = plan(&snapshots(spec), target)?;
        Ok((
            plan.base.index,
            plan.deltas.iter().map(|delta| delta.index).collect(),
            plan.end,
        ))
    }

    /// Description, snapshots, target; indexes of base and deltas, and the end.
    type Row<'a> = (
        &'a str,
        &'a [(char, i64, i64)],
        Option<i64>,
        (usize, &'a [usize], i64),
    );

    #[test]
    fn finds_chains_without_gap() {
        let cases: [Row<'_>; 10] = [
            ("full alone", &[('F', 0, 5)], None, (0, &[], 5)),
            (
                "in any order",
                &[('D', 9, 12), ('F', 0, 5), ('D', 6, 8)],
                None,
                (1, &[2, 0], 12),
            ),
            (
                "overlap",
                &[('F', 0, 8), ('D', 9, 12), ('D', 9, 15), ('D', 16, 20)],
                None,
                (0, &[2, 3], 20),
            ),
            (
                "duplicates",
                &[('F', 0, 8), ('D', 9, 12), ('D', 9, 12)],
                None,
                (0, &[2], 12),
            ),
            (
                "newest full",
                &[('F', 0, 5), ('D', 6, 9), ('F', 0, 9), ('D', 10, 11)],
                None,
                (2, &[3], 11),
            ),
            (
                "delta across the full",
                &[('F', 0, 8), ('D', 6, 12)],
                None,
                (0, &[1], 12),
            ),
            ("old deltas only", &[('D', 2, 8), ('F', 0, 8)], None, (1, &[], 8)),
            (
                "wide revisions",
                &[('F', 0, 99_999_999), ('D', 100_000_000, 100_000_001)],
                None,
                (0, &[1], 100_000_001),
            ),
            (
                "target in a delta",
                &[('F', 0, 5), ('D', 6, 9), ('D', 10, 20)],
                Some(7),
                (0, &[1], 9),
            ),
            (
                "target before a full",
                &[('F', 0, 5), ('D', 6, 9), ('F', 0, 9)],
                Some(8),
                (0, &[1], 9),
            ),
        ];
        for (name, spec, target, (base, deltas, end)) in cases {
            assert_eq!(planned(spec, target), Ok((base, deltas.to_vec(), end)), "{name}");
        }
    }

    #[test]
    fn takes_the_latest_of_fulls_at_the_same_revision() {
        let mut two = snapshots(&[('F', 0, 5), ('F', 0, 5), ('F', 0, 5)]);
        two[1].created_on = 101;
        assert_eq!(plan(&two, None).unwrap().base.index, 1);
    }

    /// Snapshots as words: `F30` is a full one at revision 30, `D31-95` a delta. The cluster follows if it is known.
    fn of_clusters(text: &str) -> Vec<SnapshotRef> {
        let words = text.split(' ').map(|word| {
            let revisions = word[1..].trim_end_matches(['a', 'b']);
            let (start, last) = revisions.split_once('-').unwrap_or(("0", revisions));
            (
                word.chars().next().unwrap(),
                start.parse().unwrap(),
                last.parse().unwrap(),
            )
        });
        let mut snapshots = snapshots(&words.collect::<Vec<_>>());
        for (snapshot, word) in snapshots.iter_mut().zip(text.split(' ')) {
            snapshot.cluster = match word.chars().last() {
                Some('a') => Some(1),
                Some('b') => Some(2),
                _ => None,
            };
        }
        snapshots
    }

    /// Two clusters that used the same prefix. Indexes of base and deltas, and the end.
    #[test]
    fn never_mixes_clusters() {
        for (name, snapshots, base, deltas, end) in [
            (
                "the other one reaches further",
                "F21a D22-90a F30b D31-80b",
                2,
                &[3][..],
                80,
            ),
            (
                "from the same revision on",
                "F30b D31-95a D31-80b D81-82b",
                0,
                &[2, 3],
                82,
            ),
            (
                "prefers a known cluster to an unknown one",
                "F30b D31-95 D31-80b",
                0,
                &[2],
                80,
            ),
            ("a manifest is missing", "F30b D31-40 D41-80b", 0, &[1, 2], 80),
            (
                "an overlap with an unknown cluster",
                "F30b D22-90 D31-40b",
                0,
                &[2],
                40,
            ),
            (
                "continues after a change of the backup tool",
                "F8 D9-12 D13-20a D13-25b",
                0,
                &[1, 3],
                25,
            ),
            (
                "continues with one cluster only",
                "F8 D9-20a D21-25b D21-23a",
                0,
                &[1, 3],
                23,
            ),
        ] {
            let plan = plan(&of_clusters(snapshots), None).unwrap();
            let found: Vec<_> = plan.deltas.iter().map(|delta| delta.index).collect();
            assert_eq!(
                (plan.base.index, &found[..], plan.end),
                (base, deltas, end),
                "{name}"
            );
        }
    }

    #[test]
    fn reports_what_is_missing() {
        assert_eq!(planned(&[], None), Err(Error::Empty));
        assert_eq!(
            planned(&[('D', 11, 15), ('D', 16, 20)], None),
            Err(Error::NoFull { first: 11 })
        );
        let late = planned(&[('F', 0, 10), ('F', 0, 20)], Some(5));
        assert_eq!(
            late,
            Err(Error::TargetTooOld {
                target: 5,
                oldest: 10
            })
        );
        let early = planned(&[('F', 0, 10), ('D', 11, 12)], Some(15));
        assert_eq!(early, Err(Error::TargetTooNew { target: 15, end: 12 }));
        let gap = planned(&[('F', 0, 8), ('D', 9, 14), ('D', 21, 26), ('D', 27, 32)], None).unwrap_err();
        assert_eq!(
            gap.to_string(),
            "revisions 15 to 20 are missing: no snapshot covers them"
        );
        let Error::Gap(gap) = gap else { panic!() };
        assert_eq!((gap.before.index, gap.after.index, gap.end), (1, 2, 32));
        assert_eq!((gap.reachable.deltas.len(), gap.reachable.end), (1, 14));
        assert_eq!(
            planned(&[('F', 0, 8), ('D', 9, 14), ('D', 21, 26)], Some(12)),
            Ok((0, vec![1], 14))
        );
    }

    proptest! {
        /// A chain never has a gap, and is found if there is one to the last revision.
        #[test]
        fn chains_are_complete(spec in proptest::collection::vec((any::<bool>(), 1_i64..30, 0_i64..8), 0..20)) {
            let spec: Vec<_> = spec.into_iter()
                .map(|(full, start, len)| if full { ('F', 0, start + len) } else { ('D', start, start + len) })
                .collect();
            match plan(&snapshots(&spec), None) {
                Ok(plan) => {
                    let mut end = plan.base.last;
                    for delta in &plan.deltas {
                        prop_assert!(delta.start <= end + 1 && delta.last > end);
                        end = delta.last;
                    }
                    prop_assert_eq!(end, plan.end);
                    prop_assert_eq!(Some(end), spec.iter().map(|(_, _, last)| *last).max());
                }
                Err(Error::Gap(gap)) => {
                    let is_stored = |revision| {
                        let mut deltas = spec.iter().filter(|(kind, ..)| *kind == 'D');
                        deltas.any(|(_, start, last)| (*start..=*last).contains(&revision))
                    };
                    prop_assert!((gap.from..=gap.to).all(|revision| !is_stored(revision)));
                    prop_assert!(gap.from <= gap.to);
                }
                Err(Error::NoFull { .. }) => prop_assert!(spec.iter().all(|(kind, _, _)| *kind == 'D')),
                Err(Error::Empty) => prop_assert!(spec.is_empty()),
                Err(other) => prop_assert!(false, "{}", other),
            }
        }
    }
}
