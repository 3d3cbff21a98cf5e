//! Finds objects that a user may take for backups, but that a restore doesn't use, so that messages can name them.

use std::fmt::{self, Write as _};

use etcd_storage::chain::ChainPlan;
use jiff::Timestamp;

use super::{Catalog, Entry, RestorePoint, UnreadManifests};

/// How many unknown objects a message names at most. Messages have a limited length.
const MAX_UNKNOWN: usize = 3;

/// An object that a restore doesn't use. It displays as a sentence that says why, or how to use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PassedOver {
    /// The first few objects whose names aren't those of snapshots, and the number of all.
    Unknown { keys: Vec<String>, count: usize },
    /// The newest snapshot that a user has marked as excluded.
    Excluded(String),
    /// A snapshot of another cluster than the one that is restored.
    OtherCluster(String),
    /// A snapshot of a timeline that another one has replaced.
    Replaced(String),
    /// What a copy that began at this time hasn't brought to the store.
    Uncopied(Timestamp),
    /// The delta snapshot that would continue the chain, of which only the manifest is there.
    Missing(String),
    /// Everything outside the store at this address, which is empty.
    Elsewhere(String),
}

impl PassedOver {
    /// Text to append to a message.
    pub fn describe(all: &[Self]) -> String {
        all.iter().fold(String::new(), |mut text, one| {
            let _ = write!(text, "; {one}");
            text
        })
    }
}

impl fmt::Display for PassedOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown { keys, count } => {
                write!(
                    f,
                    "ignored objects that aren't named like snapshots: {:.600}",
                    plain_text::escape_line(&keys.join(", "))
                )?;
                if *count > keys.len() {
                    write!(f, " and {} more", count - keys.len())?;
                }
                f.write_str(
                    ". To restore a file written by `etcdctl snapshot save`, move it out of the backup \
                     folder, and name it in spec.restoreFrom.file of a new Etcd, or in `etcd-steward \
                     restore --db`",
                )
            }
            Self::Excluded(name) => write!(
                f,
                "snapshot {name} is excluded: to use it, remove its x-etcd-snapshot-exclude tag or metadata"
            ),
            Self::OtherCluster(name) => write!(
                f,
                "snapshot {name} isn't known to belong to this cluster, and isn't used: to restore it anyway, \
                 give the snapshot's name in a task of type rewind, in spec.restoreFrom.point of a new Etcd, \
                 or in --snapshot"
            ),
            Self::Replaced(name) => write!(
                f,
                "snapshot {name} isn't used, because it belongs to a replaced timeline, whose last writes were given up"
            ),
            Self::Missing(name) => write!(
                f,
                "the store has the manifest of {name}, but not that snapshot, so its writes are missing: if the \
                 store is a copy, copy the rest"
            ),
            // The quotes show spaces and line ends, which a prefix from a file or a variable may have by mistake.
            Self::Elsewhere(store) => write!(f, "the store is {store:?}: check its container and its prefix"),
            Self::Uncopied(began) => write!(
                f,
                "a copy into this store began at {began:.0} and hasn't ended, so its source may have a later state"
            ),
        }
    }
}

impl Catalog {
    /// The newest excluded snapshot if it has revisions after `end`, the objects with unknown names, and what a copy
    /// hasn't brought.
    pub(crate) fn excluded_and_unknown(&self, end: i64) -> Vec<PassedOver> {
        let unknown = (!self.unknown.is_empty()).then(|| PassedOver::Unknown {
            keys: self.unknown.iter().take(MAX_UNKNOWN).cloned().collect(),
            count: self.unknown.len(),
        });
        let excluded = self
            .newest_excluded
            .iter()
            .filter(|name| name.last_revision > end);
        excluded
            .map(|name| PassedOver::Excluded(name.to_string()))
            .chain(unknown)
            .chain(self.unfinished_copy.map(PassedOver::Uncopied))
            .collect()
    }

    /// Forgets each missing delta snapshot whose name isn't confirmed.
    pub(crate) fn miss_only(&mut self, is_confirmed: impl Fn(String) -> bool) {
        self.missing_deltas
            .retain(|missing| is_confirmed(missing.to_string()));
    }

    /// The delta snapshot that would continue `chain`. One from before the chain's end is of an earlier timeline.
    pub(crate) fn missing_continuation(&self, chain: &ChainPlan) -> Option<PassedOver> {
        let (end, last) = (chain.end, chain.deltas.last().unwrap_or(&chain.base));
        let next = self.missing_deltas.iter().find(|name| {
            (name.start_revision - 1..name.last_revision).contains(&end)
                && name.created_on.as_second() >= last.created_on
        })?;
        Some(PassedOver::Missing(next.to_string()))
    }

    /// The newest snapshot of another cluster, up to `point`. Later ones are no help to the user, and may well be the
    /// Etcd's own: those of the cluster that a later rewind has made.
    pub(crate) fn newest_of_other_clusters(&self, point: &RestorePoint) -> Option<PassedOver> {
        let others = self.entries.iter().filter(|entry| entry.is_other_cluster);
        let earlier = others.filter(|entry| match point {
            RestorePoint::Time(time) => entry.link.created_on <= time.as_second(),
            RestorePoint::Revision(revision) => entry.link.last <= *revision,
            RestorePoint::Latest | RestorePoint::Snapshot(_) => true,
        });
        let newest = earlier.max_by_key(|entry| entry.link.created_on)?;
        Some(self.foreign(newest, point))
    }

    /// A replaced timeline is never offered in place of the newest state.
    fn foreign(&self, entry: &Entry, point: &RestorePoint) -> PassedOver {
        let timelines = self.timelines();
        let own = timelines.iter().find(|own| entry.timeline() == Some(&own.id));
        let stored = timelines.iter().filter(|other| other.has_snapshots());
        if *point == RestorePoint::Latest && own.is_some_and(|own| !own.is_current_among(stored)) {
            PassedOver::Replaced(entry.name.clone())
        } else {
            PassedOver::OtherCluster(entry.name.clone())
        }
    }

    /// The snapshot that was taken last, or else the one with the highest revision, if it is of another cluster than
    /// `chain`. A person may take either for the newest state.
    pub(crate) fn newer_foreign_snapshot(
        &self,
        chain: &ChainPlan,
    ) -> Result<Option<PassedOver>, UnreadManifests> {
        let links = || self.entries.iter().map(|entry| entry.link);
        let newest = links().max_by_key(|link| (link.created_on, link.last));
        let highest = links().max_by_key(|link| (link.last, link.created_on));
        let cluster_of = |index| self.metadata(index)?.cluster_id.as_deref();
        let own = chain
            .deltas
            .iter()
            .chain([&chain.base])
            .find_map(|link| cluster_of(link.index));
        for link in newest.into_iter().chain(highest) {
            self.require_read([link.index])?;
            let entry = &self.entries[link.index];
            if entry.is_other_cluster || cluster_of(link.index).is_some_and(|cluster| Some(cluster) != own) {
                return Ok(Some(self.foreign(entry, &RestorePoint::Latest)));
            }
        }
        Ok(None)
    }
}
