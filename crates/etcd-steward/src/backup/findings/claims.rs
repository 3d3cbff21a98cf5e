//! Remembers the record of this cluster's timeline, stores it before the first snapshot, and notes how long the other
//! timelines below the prefix have been silent.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use snapstore::{
    SnapshotStore,
    timeline::{Record, Timeline},
};
use tokio::time::Instant;

use super::precedence::ClusterBackups;
use crate::member::whole_seconds;

/// Clones share the claims. The keys are the IDs of timelines, because a restore begins a new one while the process runs.
#[derive(Debug, Clone, Default)]
pub(in crate::backup) struct PrefixClaims {
    own: Arc<Mutex<HashMap<String, Claim>>>,
    /// The newest snapshot of each timeline in the store, and when this steward has first seen it.
    sightings: Arc<Mutex<HashMap<String, (String, Instant)>>>,
}

#[derive(Debug, Clone)]
struct Claim {
    record: Arc<Record>,
    is_stored: bool,
    /// The timelines in the store that began later.
    outlived: BTreeSet<String>,
}

impl PrefixClaims {
    /// `None` before [`Self::claim`] was called for the timeline.
    pub(in crate::backup) fn record(&self, id: &str) -> Option<Arc<Record>> {
        Some(Arc::clone(&self.own.lock().get(id)?.record))
    }

    /// The later timelines that the next full snapshot has to name.
    pub(in crate::backup) fn outlived(&self, id: &str) -> BTreeSet<String> {
        self.own
            .lock()
            .get(id)
            .map_or_default(|claim| claim.outlived.clone())
    }

    /// Withdraws the claim of a cluster that has stored nothing. If it begins later, it must not seem to have run beside the
    /// cluster that had precedence, or it would never count as its replacement.
    pub(in crate::backup) fn withdraw(&self, id: &str) {
        self.own.lock().remove(id);
    }

    /// Completes the `draft` of this timeline's record, unless the store has a record that still holds. `own` is what the
    /// store has of the timeline.
    pub(in crate::backup) fn claim(&self, draft: Record, own: Option<&Timeline>, others: &[ClusterBackups]) {
        let begun = own.filter(|own| own.has_snapshots());
        let others = others.iter().map(|other| &other.timeline);
        let (earlier, later): (Vec<_>, Vec<_>) =
            others.partition(|other| begun.is_none_or(|own| own.came_after(other)));
        // A record that is written late can't tell how far a concurrent timeline had come when this one began.
        let revision_before = |other: &Timeline| match begun {
            Some(own) if other.went_on_beside(own) => 0,
            _ => other.last_revision(),
        };
        let seen: BTreeMap<_, _> = earlier
            .iter()
            .map(|other| (other.id.clone(), revision_before(other)))
            .collect();
        // Until the first snapshot, a record is outdated by whatever the others store.
        let stored = own.and_then(|own| own.record.clone());
        let stored = stored.filter(|record| begun.is_some() || record.earlier == seen);
        let since = begun
            .map(|own| own.since)
            .or_else(|| Some(self.record(&draft.id)?.since));
        let claim = Claim {
            is_stored: stored.is_some(),
            record: stored.unwrap_or_else(|| {
                Arc::new(Record {
                    since: since.unwrap_or_else(|| new_since(&earlier, Timestamp::now())),
                    earlier: seen,
                    ..draft
                })
            }),
            outlived: later.iter().map(|other| other.id.clone()).collect(),
        };
        self.own.lock().insert(claim.record.id.clone(), claim);
    }

    /// Stores the timeline's record, unless the store has it.
    pub(in crate::backup) async fn store_record(
        &self,
        store: &SnapshotStore,
        id: &str,
    ) -> snapstore::Result<()> {
        let Some(claim) = self.own.lock().get(id).filter(|claim| !claim.is_stored).cloned() else {
            return Ok(());
        };
        store.put_record(&claim.record).await?;
        if let Some(stored) = self
            .own
            .lock()
            .get_mut(id)
            .filter(|stored| stored.record == claim.record)
        {
            stored.is_stored = true;
        }
        Ok(())
    }

    /// Sets for how long this steward has seen no new snapshot of each cluster. That holds even if a clock was wrong.
    pub(in crate::backup) fn note_silence(&self, clusters: &mut [ClusterBackups]) {
        let mut sightings = self.sightings.lock();
        let earlier = std::mem::take(&mut *sightings);
        for cluster in clusters {
            let unchanged = earlier
                .get(&cluster.timeline.id)
                .filter(|(newest, _)| *newest == cluster.newest_name);
            let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
            cluster.silent_for = since.elapsed();
            sightings.insert(cluster.timeline.id.clone(), (cluster.newest_name.clone(), since));
        }
    }
}

/// The start time for a timeline without snapshots. It is `now`, but at least a second after the start of each `earlier`
/// timeline, because manifests have whole seconds. So a reader that can't verify the record finds the same order.
fn new_since(earlier: &[&Timeline], now: Timestamp) -> Timestamp {
    let latest = earlier.iter().map(|other| other.since).max();
    let after = latest.and_then(|latest| latest.checked_add(SignedDuration::from_secs(1)).ok());
    whole_seconds(now).max(after.unwrap_or(Timestamp::MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::testing::{cluster_backups, local_store, second, timeline};

    fn draft(id: &str) -> Record {
        Record {
            id: id.to_owned(),
            ..Record::default()
        }
    }

    #[test]
    fn a_restored_cluster_does_not_inherit_the_claim_of_its_predecessor() {
        let (claims, lost) = (
            PrefixClaims::default(),
            cluster_backups(&timeline("b", "u1", 500), 500, 510),
        );
        claims.claim(draft("b"), Some(&lost.timeline), &[]);
        assert_eq!(claims.record("b").unwrap().since, second(500));
        assert_eq!(claims.record("a"), None);
        claims.claim(draft("a"), None, &[lost]);
        let record = claims.record("a").unwrap();
        assert!(record.since > second(500));
        assert_eq!(record.earlier, [("b".to_owned(), 7)].into());
    }

    #[test]
    fn a_new_timeline_begins_after_all_others_even_if_its_clock_is_late() {
        let earlier = [&timeline("b", "u1", 500), &timeline("a", "u2", 400)];
        for (now, expected) in [(600, 600), (500, 501), (450, 501)] {
            assert_eq!(new_since(&earlier, second(now)), second(expected), "{now}");
        }
    }

    #[tokio::test]
    async fn a_record_that_is_written_late_does_not_hide_that_an_earlier_one_went_on() {
        let folder = tempfile::tempdir().unwrap();
        let (store, claims) = (local_store(&folder), PrefixClaims::default());
        let [before, own, after] = [("a", 1), ("b", 2), ("c", 3)]
            .map(|(id, since)| cluster_backups(&timeline(id, id, since), since, 9));
        claims.claim(draft("b"), Some(&own.timeline), &[before, after]);
        claims.store_record(&store, "b").await.unwrap();
        let stored = store.list().await.unwrap().records.remove(0).record.unwrap();
        assert_eq!(
            (stored.since, &stored.earlier),
            (second(2), &[("a".to_owned(), 0)].into())
        );
        assert_eq!(claims.outlived("b"), ["c".to_owned()].into());
    }
}
