//! Remembers the record of this cluster's timeline, stores it before the first snapshot, and notes how long the other
//! timelines below the prefix have been silent.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use jiff::Timestamp;
use parking_lot::Mutex;
use snapstore::{
    CopyMark, Listing, SnapshotStore,
    timeline::{Record, Timeline},
};
use tokio::time::Instant;

use super::precedence::ClusterBackups;

/// Clones share the claims. The keys are the IDs of timelines, because a restore begins a new one while the process runs.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct PrefixClaims {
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
    /// The copies into the store that were given up. From now on, this cluster keeps the store complete.
    unfinished_copies: Vec<CopyMark>,
}

impl PrefixClaims {
    /// `None` before [`Self::claim`] was called for the timeline.
    pub(in crate::continuous) fn record(&self, id: &str) -> Option<Arc<Record>> {
        Some(Arc::clone(&self.own.lock().get(id)?.record))
    }

    /// The later timelines that the next full snapshot has to name.
    pub(in crate::continuous) fn outlived(&self, id: &str) -> BTreeSet<String> {
        self.own
            .lock()
            .get(id)
            .map_or_default(|claim| claim.outlived.clone())
    }

    /// Withdraws the claim of a cluster that has stored nothing. If it begins later, it must not seem to have run beside the
    /// cluster that had precedence, or it would never count as its replacement.
    pub(in crate::continuous) fn withdraw(&self, id: &str) {
        self.own.lock().remove(id);
    }

    /// Completes the `draft` of this timeline's record, given `all` timelines of the listing.
    pub(in crate::continuous) fn claim(&self, draft: Record, all: &[Timeline], listing: &Listing) {
        let mut record = draft.placed(all, Timestamp::now());
        let listed: Vec<_> = listing
            .records
            .iter()
            .filter(|stored| stored.timeline == record.id)
            .collect();
        let verified = || listed.iter().filter_map(|stored| stored.record.as_deref());
        let begun = all.iter().find(|own| own.id == record.id && own.has_snapshots());
        let mut claims = self.own.lock();
        let former = claims.get(&record.id);
        // Until the first snapshot, a record is outdated by whatever the others store.
        let mut known = verified().chain(former.map(|former| &*former.record));
        if let Some(same) = known.find(|known| begun.is_none() && known.earlier == record.earlier) {
            record.since = same.since;
        }
        let says_the_same = |stored: &Record| match begun {
            Some(_) => stored.states_place && stored.owner.peer_urls.is_superset(&record.owner.peer_urls),
            None => *stored == record,
        };
        // Credentials may allow no reading.
        let was_stored = former.is_some_and(|former| former.is_stored && *former.record == record);
        let is_later =
            |other: &&Timeline| other.has_snapshots() && begun.is_some_and(|own| other.came_after(own));
        let claim = Claim {
            is_stored: verified().any(says_the_same)
                || (was_stored && verified().next().is_none() && !listed.is_empty()),
            outlived: all
                .iter()
                .filter(is_later)
                .map(|other| other.id.clone())
                .collect(),
            unfinished_copies: listing.unfinished_copies.clone(),
            record: Arc::new(record),
        };
        claims.insert(claim.record.id.clone(), claim);
    }

    /// Stores the timeline's record, unless the store has it, and ends the unfinished copies into the store.
    pub(in crate::continuous) async fn store_record(
        &self,
        store: &SnapshotStore,
        id: &str,
    ) -> snapstore::Result<()> {
        let is_due = |claim: &&Claim| !claim.is_stored || !claim.unfinished_copies.is_empty();
        let Some(claim) = self.own.lock().get(id).filter(is_due).cloned() else {
            return Ok(());
        };
        if !claim.is_stored {
            store.put_record(&claim.record).await?;
        }
        store.end_copies(&claim.unfinished_copies).await?;
        if let Some(stored) = self
            .own
            .lock()
            .get_mut(id)
            .filter(|stored| stored.record == claim.record)
        {
            stored.is_stored = true;
            stored.unfinished_copies.clear();
        }
        Ok(())
    }

    /// Sets for how long this steward has seen no new snapshot of each cluster. That holds even if a clock was wrong.
    pub(in crate::continuous) fn note_silence(&self, clusters: &mut [ClusterBackups]) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::testing::{cluster_backups, local_store, recorded, second, timeline};

    fn draft(id: &str) -> Record {
        Record {
            id: id.to_owned(),
            ..Record::default()
        }
    }

    fn stored(id: &str, since: i64, until: i64) -> Timeline {
        cluster_backups(&timeline(id, id, since), since, until).timeline
    }

    #[test]
    fn a_restored_cluster_does_not_inherit_the_claim_of_its_predecessor() {
        let (claims, all) = (PrefixClaims::default(), recorded([stored("b", 500, 510)]));
        claims.claim(draft("b"), &all, &Listing::default());
        assert_eq!(claims.record("b").unwrap().since, second(500));
        assert_eq!(claims.record("a"), None);
        claims.claim(draft("a"), &all, &Listing::default());
        let record = claims.record("a").unwrap();
        assert!(record.since > second(500));
        assert_eq!(record.earlier, [("b".to_owned(), 7)].into());
    }

    #[tokio::test]
    async fn a_record_that_is_written_late_does_not_hide_that_an_earlier_one_went_on() {
        let folder = tempfile::tempdir().unwrap();
        let (store, claims) = (local_store(&folder), PrefixClaims::default());
        let all = recorded([stored("a", 1, 9), stored("b", 2, 9), stored("c", 3, 9)]);
        claims.claim(draft("b"), &all, &Listing::default());
        claims.store_record(&store, "b").await.unwrap();
        let stored = store.list().await.unwrap().records.remove(0).record.unwrap();
        assert_eq!(
            (stored.since, &stored.earlier),
            (second(2), &[("a".to_owned(), 0)].into())
        );
        assert_eq!(claims.outlived("b"), ["c".to_owned()].into());
    }

    #[tokio::test]
    async fn a_record_is_stored_again_when_it_has_expired_or_a_member_is_new() {
        let folder = tempfile::tempdir().unwrap();
        let (store, claims) = (local_store(&folder), PrefixClaims::default());
        for (url, expires, expected) in [
            ("old", false, 1),
            ("old", false, 1),
            ("old", true, 1),
            ("new", false, 2),
        ] {
            if expires {
                let listed = store.list().await.unwrap().records.remove(0);
                store.delete(&listed.object).await.unwrap();
            }
            let listing = store.list().await.unwrap();
            let all = Timeline::gather(&listing.records, [(stored("a", 1, 9), ())]);
            let mut draft = draft("a");
            draft.owner.peer_urls.insert(url.to_owned());
            claims.claim(draft, &all, &listing);
            claims.store_record(&store, "a").await.unwrap();
            assert_eq!(store.list().await.unwrap().records.len(), expected, "{url}");
        }
    }
}
