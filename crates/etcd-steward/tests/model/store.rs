//! A store with real names and manifests. Its snapshots contain states of the model instead of data.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use etcd_backup::restore::{self, Plan, ReadManifest, Refusal, Rules};
use etcd_storage::{auth::AuthState, object::RestoreTarget};
use snapstore::{
    Layout, Listing, ManifestIndex, Object, SnapshotName, StoredSnapshot,
    manifest::{Manifest, SnapshotMetadata},
    retention::{self, Action},
    timeline::{self, Owner, Record, StoredRecord},
};

use crate::state::{State, time};

#[derive(Default)]
pub(crate) struct Store {
    snapshots: BTreeMap<SnapshotName, Snapshot>,
    records: Vec<StoredRecord>,
    /// What each cluster has ever stored, by cluster ID. Retention doesn't change this.
    pub(crate) timelines: BTreeMap<u64, Timeline>,
}

/// When a cluster has stored its first and its last snapshot, and the state in the last one.
pub(crate) struct Timeline {
    pub(crate) since: i64,
    pub(crate) until: i64,
    pub(crate) last: Rc<State>,
}

struct Snapshot {
    stored: StoredSnapshot,
    manifest: Manifest,
    last: Rc<State>,
}

/// The result of a restore.
#[derive(Debug, Clone)]
pub(crate) struct Restored {
    pub(crate) state: Rc<State>,
    pub(crate) auth: AuthState,
}

impl Store {
    pub(crate) fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    pub(crate) fn oldest(&self) -> Option<SnapshotName> {
        self.snapshots.keys().min_by_key(|name| name.created_on).cloned()
    }

    pub(crate) fn stored_timelines(&self) -> Vec<timeline::Timeline> {
        let named = self.snapshots.iter().filter_map(|(name, snapshot)| {
            timeline::Timeline::of_snapshot(name, &snapshot.manifest.metadata)
        });
        // All manifests are trusted alike.
        timeline::Timeline::gather(&self.records, named.map(|named| (named, ())))
    }

    pub(crate) fn put(
        &mut self,
        name: SnapshotName,
        mut metadata: SnapshotMetadata,
        last: &Rc<State>,
        now: i64,
    ) {
        let since = self
            .timelines
            .get(&last.cluster)
            .map_or(now, |timeline| timeline.since);
        self.timelines.insert(
            last.cluster,
            Timeline {
                since,
                until: now,
                last: Rc::clone(last),
            },
        );
        metadata.owner_since = Some(time(since));
        let object = Object {
            key: name.to_string(),
            size: 1000,
            etag: None,
            last_modified: Some(time(now)),
            version: None,
            immutable_until: None,
        };
        if since == now {
            self.put_record(&metadata, &object);
        }
        let manifest = Manifest {
            trailer_size: 0,
            snapshot: object.key.clone(),
            size: object.size,
            sha256: now.to_string(),
            metadata,
        };
        let stored = StoredSnapshot {
            name: name.clone(),
            layout: Layout::V2,
            manifest: (!name.is_packed).then(|| object.clone()),
            object,
            excluded: false,
        };
        self.snapshots.insert(
            name,
            Snapshot {
                stored,
                manifest,
                last: Rc::clone(last),
            },
        );
    }

    /// Stores the record of a timeline, given the manifest of its first snapshot.
    fn put_record(&mut self, first: &SnapshotMetadata, object: &Object) {
        let earlier = self
            .stored_timelines()
            .into_iter()
            .filter(timeline::Timeline::has_snapshots);
        let record = Record {
            id: first.cluster_id.clone().unwrap(),
            owner: Owner {
                etcd: first.etcd.clone(),
                etcd_uid: first.etcd_uid.clone(),
                ..Owner::default()
            },
            lineage: first.lineage.clone(),
            earlier: earlier
                .map(|other| (other.id.clone(), other.last_revision()))
                .collect(),
            since: first.owner_since.unwrap(),
            ..Record::default()
        };
        self.records.push(StoredRecord {
            timeline: record.id.clone(),
            object: Object {
                key: record.id.clone(),
                ..object.clone()
            },
            record: Some(Arc::new(record)),
        });
    }

    /// Deletes the snapshots that Druid's retention doesn't retain.
    pub(crate) fn apply_retention(&mut self, rules: &retention::Rules, now: i64) {
        let (listing, mut manifests) = (self.listing(), ManifestIndex::default());
        for (name, snapshot) in &self.snapshots {
            manifests.insert(name.clone(), &snapshot.manifest.metadata);
        }
        for decision in retention::plan(&listing, &manifests, rules, |_| true, time(now)) {
            if let (Action::Delete, Some(name)) = (decision.action, decision.name) {
                self.snapshots.remove(name);
            }
        }
    }

    /// Druid's restore plan, for a reader that has these encryption keys.
    pub(crate) fn plan(&self, rules: &Rules, keys: &[String]) -> Result<Plan, Refusal> {
        restore::plan(self.listing(), rules, keys, |stored| {
            ReadManifest::Unsigned(self.snapshots[&stored.name].manifest.clone())
        })
    }

    /// Plans, runs and checks a restore. The inner error is a refusal by Druid, the outer one a violated invariant.
    pub(crate) fn restore(&self, rules: &Rules, keys: &[String]) -> Result<Result<(Plan, Restored)>> {
        let plan = match self.plan(rules, keys) {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Err(refusal.into())),
        };
        let state = state_of(&plan, |name| &self.snapshots[name].last)?;
        ensure!(
            plan.recipients()
                .all(|needed| keys.iter().any(|key| key == needed)),
            "a plan needs a missing key"
        );
        Ok(finish(plan, state, rules))
    }

    fn listing(&self) -> Listing {
        Listing {
            snapshots: self
                .snapshots
                .values()
                .map(|snapshot| snapshot.stored.clone())
                .collect(),
            records: self.records.clone(),
            ..Listing::default()
        }
    }
}

/// The state at the plan's target, given the last state of each snapshot. `None` if the snapshots don't have it.
pub(crate) fn state_of<'a>(
    plan: &Plan,
    last_of: impl Fn(&SnapshotName) -> &'a Rc<State>,
) -> Result<Option<Rc<State>>> {
    let mut last = last_of(&plan.full.stored.name);
    for delta in &plan.deltas {
        let (name, next) = (&delta.stored.name, last_of(&delta.stored.name));
        ensure!(
            name.start_revision <= last.revision + 1 && next.includes(last),
            "a plan splices two histories: {:?}",
            plan.names()
        );
        last = next;
    }
    let state = last.history().find(|state| match plan.target {
        RestoreTarget::Latest => true,
        RestoreTarget::Revision(revision) => state.revision == revision,
        // A full snapshot doesn't say when its revisions were written.
        RestoreTarget::Time(until) => {
            time(state.time) <= until || state.revision == plan.full.stored.name.last_revision
        }
    });
    Ok(state.cloned())
}

/// Applies Druid's checks of restored data.
fn finish(plan: Plan, state: Option<Rc<State>>, rules: &Rules) -> Result<(Plan, Restored)> {
    let (state, auth) = (state.context("the revision is compacted")?, plan.auth().unwrap());
    if let Some(pinned) = &rules.pinned {
        pinned.compare(&plan, state.revision, Some(state.keys))?;
    }
    if let Some(destination) = &rules.destination {
        destination.check(&plan, auth, state.keys.cast_unsigned())?;
    }
    Ok((plan, Restored { state, auth }))
}
