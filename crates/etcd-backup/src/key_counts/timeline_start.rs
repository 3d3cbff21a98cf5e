//! Finds out whether a timeline began with far fewer keys than the one that it replaced, as when etcd has come back empty.
//!
//! A steward decides that once, and states the result in its record. Readers repeat the comparison only if the steward couldn't
//! make it, or was of a release up to 0.6.0.

use std::sync::Arc;

use snapstore::{
    Listing, ManifestIndex, Result, SnapshotKind, SnapshotStore,
    retention::is_key_loss,
    timeline::{GoodState, Record, Timeline},
};

use super::{KeyCountReader, LastGood, WayBack, comparison::Span};

/// The last state of a timeline.
pub(crate) struct End {
    pub(crate) state: GoodState,
    /// False if the deltas can't be read with the reader's keys, so that the number of keys is that of the full snapshot.
    is_exact: bool,
}

impl KeyCountReader {
    /// Completes the record of a cluster that has so many `keys` with [`Record::lost_keys`]. `listing` must have all full
    /// snapshots, and the newest chain of each timeline.
    pub async fn with_lost_keys(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        manifests: &ManifestIndex,
        record: Record,
        keys: i64,
    ) -> Result<Record> {
        let Some(parent) = record.parent.as_ref().filter(|_| record.needs_comparison()) else {
            return Ok(record);
        };
        let end = self.end_of(store, listing, manifests, &parent.timeline).await?;
        // The parent may itself have begun with a loss that nothing has made up for.
        let timelines = manifests.timelines(listing);
        let parent = timelines
            .iter()
            .find(|other| other.id == parent.timeline && other.since < record.since);
        let earlier = Box::pin(self.loss_of(store, listing, manifests, parent)).await?;
        let earlier = earlier.filter(|earlier| {
            end.as_ref()
                .is_none_or(|end| is_key_loss(earlier.keys, end.state.keys))
        });
        let is_exact = end.as_ref().is_some_and(|end| end.is_exact);
        let own_fulls = self
            .count_fulls(store, &of_timeline(listing, manifests, &record.id))
            .await?;
        let lost_keys = earlier.or_else(|| Some(end?.state)).filter(|good| {
            let lacks_keys = |keys| is_key_loss(good.keys, keys);
            lacks_keys(keys)
                && own_fulls
                    .iter()
                    .all(|full| !full.is_accepted && full.keys.is_none_or(lacks_keys))
        });
        Ok(Record {
            keys_compared: is_exact || lost_keys.is_some(),
            lost_keys,
            ..record
        })
    }

    /// The last good state before a timeline that began with a loss, and still lacks the keys.
    async fn loss_of(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        manifests: &ManifestIndex,
        timeline: Option<&Timeline>,
    ) -> Result<Option<GoodState>> {
        let Some(record) = timeline.and_then(|timeline| timeline.record.as_deref().cloned()) else {
            return Ok(None);
        };
        Ok(match timeline.and_then(Timeline::keys) {
            Some(keys) => {
                self.with_lost_keys(store, listing, manifests, record, keys)
                    .await?
                    .lost_keys
            }
            None => record.lost_keys,
        })
    }

    /// The number of keys that the timeline with this ID began without and still lacks, and the last state that has them.
    pub(super) async fn loss_at_start(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        manifests: &ManifestIndex,
        id: &str,
    ) -> Result<Option<(i64, LastGood)>> {
        let timelines = manifests.timelines(listing);
        let own = timelines.iter().find(|timeline| timeline.id == id);
        let lost = self.loss_of(store, listing, manifests, own).await?;
        let Some(lost) = lost else { return Ok(None) };
        // A copy, or a store whose old objects expire, may have only a part of that timeline.
        let stored = self.end_of(store, listing, manifests, &lost.timeline).await?;
        let last_good = match stored.filter(|end| !end.is_exact || !is_key_loss(lost.keys, end.state.keys)) {
            Some(End { state: end, .. }) => LastGood {
                timeline: end.timeline,
                revision: end.revision,
                way: WayBack::Snapshot(end.snapshot),
            },
            None => LastGood {
                timeline: lost.timeline,
                revision: lost.revision,
                way: WayBack::NotInStore,
            },
        };
        Ok(Some((lost.keys, last_good)))
    }

    /// The last state that a timeline can restore, with its number of keys. `None` if its newest full snapshot has no such number.
    pub(crate) async fn end_of(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        manifests: &ManifestIndex,
        id: &str,
    ) -> Result<Option<End>> {
        let mut own = of_timeline(listing, manifests, id);
        let Some(full) = own
            .snapshots
            .iter()
            .rfind(|stored| stored.name.kind == SnapshotKind::Full)
            .cloned()
        else {
            return Ok(None);
        };
        // An unverified number can only cause a refusal, so it counts too. The signing key may have been replaced.
        self.read_manifests(store, &[&full]).await?;
        let is_verified = self
            .fulls
            .get(&full.name)
            .is_some_and(|metadata| metadata.keys.is_some());
        let Some(keys) = manifests.timeline_of(&full.name).and_then(Timeline::keys) else {
            return Ok(None);
        };
        let (after, mut last) = (full.name.last_revision, full.name);
        own.snapshots.retain(|stored| {
            let continues =
                (stored.name.start_revision..=stored.name.last_revision).contains(&(last.last_revision + 1));
            if continues {
                last = stored.name.clone();
            }
            continues
        });
        let to = last.last_revision;
        let net = match self.key_changes(store, &own, Span { after, to }).await {
            Err(error) if error.is_retryable() => return Err(error),
            counted => counted.ok().map(|changes| changes.net),
        };
        Ok(Some(End {
            is_exact: is_verified && net.is_some(),
            state: GoodState {
                timeline: id.to_owned(),
                revision: to,
                snapshot: last.to_string(),
                keys: keys + net.unwrap_or(0),
            },
        }))
    }
}

/// The usable snapshots of a timeline. The manifests of deltas aren't read while the store has only one timeline.
fn of_timeline(listing: &Listing, manifests: &ManifestIndex, id: &str) -> Listing {
    let own = listing.snapshots.iter().filter(|stored| {
        let is_unread = stored.has_manifest() && !manifests.is_unattributed(&stored.name);
        stored.is_usable()
            && manifests
                .cluster_of(&stored.name)
                .map_or(is_unread, |named| named == id)
    });
    Listing {
        snapshots: own.cloned().collect(),
        ..Listing::default()
    }
}
