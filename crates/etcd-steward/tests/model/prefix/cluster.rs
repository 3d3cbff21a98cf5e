//! A cluster, and the steward that stores its record and its snapshots.

use std::{cmp::Reverse, collections::BTreeSet, rc::Rc, sync::Arc};

use anyhow::Result;
use etcd_backup::{etcd::hex_id, key_counts::KeyCountReader};
use jiff::{SignedDuration, Timestamp};
use snapstore::{
    Compression, Listing, ManifestIndex, SnapshotKind, SnapshotName, SnapshotStore,
    lineage::Lineage,
    manifest::{Keyring, SnapshotMetadata},
    timeline::{Fork, Owner, Record, Timeline},
};

use super::folder::Folder;
use crate::state::{State, time};

pub(crate) struct Cluster {
    pub(crate) owner: Owner,
    pub(crate) lineage: Lineage,
    pub(crate) state: Rc<State>,
    /// The state in the last snapshot.
    pub(crate) stored: Option<Rc<State>>,
    /// The state from which a restore has made this cluster, if its steward can tell.
    pub(crate) restored_from: Option<Rc<State>>,
    /// How many seconds the steward's clock is ahead.
    pub(crate) clock_error: i64,
    pub(crate) keyring: Keyring,
    pub(crate) compression: Compression,
    /// The last timeline that the steward's process has seen with all its writes stored, and when. A kill forgets it.
    pub(crate) watched: Option<(String, Timestamp)>,
    /// The later timelines that a full snapshot has named.
    outlived: BTreeSet<String>,
}

/// What a steward reads before it stores.
struct View {
    store: Arc<SnapshotStore>,
    listing: Listing,
    manifests: ManifestIndex,
    timelines: Vec<Timeline>,
}

impl View {
    async fn of(folder: &Folder, keyring: &Keyring) -> Result<Self> {
        let (store, mut manifests) = (folder.open(keyring), ManifestIndex::default());
        let listing = store.list().await?;
        // A steward remembers the manifests, and reading them again would take most of the model's time.
        for stored in listing.snapshots.iter().filter(|stored| stored.has_manifest()) {
            manifests.insert(stored.name.clone(), &folder.taken(&stored.name).metadata);
        }
        Ok(Self {
            timelines: manifests.timelines(&listing),
            store,
            listing,
            manifests,
        })
    }
}

impl Cluster {
    pub(crate) fn new(owner: Owner, state: Rc<State>) -> Self {
        Self {
            owner,
            lineage: Lineage::of(&hex_id(state.cluster), []),
            state,
            stored: None,
            restored_from: None,
            clock_error: 0,
            keyring: Keyring::default(),
            compression: Compression::None,
            watched: None,
            outlived: BTreeSet::new(),
        }
    }

    /// Takes over the steward of the `previous` cluster, and the lineages that a steward finds.
    pub(crate) async fn succeed(&mut self, previous: &Self, folder: &Folder) -> Result<()> {
        (self.clock_error, self.compression) = (previous.clock_error, previous.compression);
        (self.keyring, self.watched) = (previous.keyring.clone(), previous.watched.clone());
        let mut known = View::of(folder, &self.keyring).await?.timelines;
        known.retain(Timeline::has_snapshots);
        known.sort_by_key(|timeline| Reverse(timeline.since));
        let mut lineages = Vec::new();
        if self.owner.etcd.is_some() {
            lineages.extend((self.owner == previous.owner).then(|| previous.lineage.clone()));
            known.retain(|timeline| timeline.etcd == self.owner.etcd);
        } else {
            // A steward that runs alone knows only the earlier generations of etcd's own ID.
            let is_generation = |record: &Record| record.owner.cluster_id == self.owner.cluster_id;
            known.retain(|timeline| timeline.record.as_deref().is_some_and(is_generation));
        }
        lineages.extend(known.into_iter().map(|timeline| timeline.lineage));
        self.lineage = Lineage::succeeding(&self.id(), &lineages);
        Ok(())
    }

    pub(crate) fn id(&self) -> String {
        hex_id(self.state.cluster)
    }

    /// Stores what was written. A full snapshot is also taken first, and when a later timeline has appeared.
    pub(crate) async fn back_up(&mut self, folder: &Folder, wants_full: bool, now: i64) -> Result<()> {
        let clock = time(now + self.clock_error);
        folder.bucket.set_clock(time(now));
        let view = View::of(folder, &self.keyring).await?;
        let stored = || view.timelines.iter().filter(|timeline| timeline.has_snapshots());
        let begun = stored().find(|own| own.id == self.id());
        let record = self.claim(&view, begun.is_some(), clock).await?;
        let later = stored().filter(|other| begun.is_some_and(|own| other.came_after(own)));
        let later: BTreeSet<_> = later.map(|other| other.id.clone()).collect();
        let metadata = SnapshotMetadata {
            cluster_id: Some(record.id.clone()),
            lineage: self.lineage.clone(),
            etcd: self.owner.etcd.clone(),
            etcd_uid: self.owner.etcd_uid.clone(),
            owner_since: Some(record.since),
            ..SnapshotMetadata::default()
        };
        let revision = self.state.revision;
        if let Some(stored) = self.stored.as_ref().filter(|stored| stored.revision < revision) {
            let name = match self.compression {
                Compression::Zstd => SnapshotName::packed_delta(stored.revision + 1, revision, clock),
                other => SnapshotName::delta(stored.revision + 1, revision, clock, other),
            };
            folder
                .put(&view.store, name, metadata.clone(), &self.state, now)
                .await?;
        }
        if wants_full || self.stored.is_none() || later != self.outlived {
            let metadata = SnapshotMetadata {
                keys: Some(self.state.keys),
                outlives: later.clone(),
                record: Some(Box::new(record)),
                ..metadata
            };
            // A steward keeps the full snapshots of one revision in order, whatever its clock says.
            let same = begun
                .and_then(|own| own.newest.as_ref())
                .filter(|newest| newest.kind == SnapshotKind::Full && newest.last_revision == revision);
            let dated = same.map_or(clock, |same| {
                clock.max(same.created_on + SignedDuration::from_secs(1))
            });
            let name = SnapshotName::full(revision, dated, self.compression);
            folder.put(&view.store, name, metadata, &self.state, now).await?;
        }
        (self.stored, self.outlived) = (Some(Rc::clone(&self.state)), later);
        self.watched = Some((self.id(), clock));
        Ok(())
    }

    /// Places the record, and stores it unless the store has one that says the same. This follows `PrefixClaims`.
    async fn claim(&self, view: &View, has_begun: bool, clock: Timestamp) -> Result<Record> {
        let mut draft = self.draft();
        if self.owner.etcd.is_none() && !has_begun {
            draft = Box::pin(self.with_origin(draft, view, clock)).await?;
        }
        let mut record = draft.placed(&view.timelines, clock);
        let listed = view
            .listing
            .records
            .iter()
            .filter(|stored| stored.timeline == record.id);
        let verified: Vec<_> = listed.filter_map(|stored| stored.record.as_deref()).collect();
        if let Some(same) = verified
            .iter()
            .find(|known| !has_begun && known.earlier == record.earlier)
        {
            record.since = same.since;
        }
        let says_the_same = |stored: &&Record| {
            **stored == record || (has_begun && stored.owner.peer_urls.is_superset(&record.owner.peer_urls))
        };
        if !verified.iter().any(says_the_same) {
            view.store.put_record(&record).await?;
        }
        view.store.end_copies(&view.listing.unfinished_copies).await?;
        Ok(record)
    }

    fn draft(&self) -> Record {
        // Only for its own Etcds does Druid know which state was restored, and when.
        let restored = self.restored_from.as_ref().filter(|_| self.owner.etcd.is_some());
        let began = self.state.history().last().unwrap().time;
        Record {
            id: self.id(),
            owner: self.owner.clone(),
            lineage: self.lineage.clone(),
            parent: restored.map(|restored| Fork {
                timeline: hex_id(restored.cluster),
                revision: Some(restored.revision),
                watched_until: None,
            }),
            serving_since: restored.map(|_| time(began + self.clock_error)),
            chosen: self.restored_from.is_some(),
            keys_compared: self.owner.etcd.is_some(),
            ..Record::default()
        }
    }

    /// Adds what a steward that runs alone knows about the replaced cluster. This follows `origin::find`.
    async fn with_origin(&self, draft: Record, view: &View, clock: Timestamp) -> Result<Record> {
        let mut placed = draft.clone().placed(&view.timelines, clock);
        let Some(parent) = &mut placed.parent else {
            return Ok(draft);
        };
        let watched = self.watched.as_ref().filter(|(id, _)| *id == parent.timeline);
        parent.watched_until = watched.map(|(_, until)| *until);
        let compared = KeyCountReader::default()
            .with_lost_keys(
                &view.store,
                &view.listing,
                &view.manifests,
                placed,
                self.state.keys,
            )
            .await?;
        Ok(Record {
            parent: compared.parent,
            keys_compared: compared.keys_compared,
            lost_keys: compared.lost_keys,
            ..draft
        })
    }
}
