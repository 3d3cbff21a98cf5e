//! Decides which cluster has replaced which.
//!
//! Every restore, rewind and recovery makes a cluster with a new ID, while the volumes and snapshots of the earlier one
//! remain. A member's start-up, the restore plan, the backup owner and retention all use these comparisons to tell the
//! current data from abandoned data. See docs/design/0013-restored-clusters.md.
//!
//! # Invariants
//!
//! - No two clusters replace each other, and none replaces itself. Otherwise neither would count as current.
//! - If only one of two lineages names the other cluster, that decides their order, whatever the clocks say. Revisions
//!   never decide, because an abandoned cluster may have the higher ones.
//! - A cluster of another Etcd isn't replaced if it has stored a snapshot since the new one began. It is still in use,
//!   and the new one is only a copy of it.
//!
//! # Example
//!
//! Cluster `a` is rewound, which makes cluster `b` with the lineage `[b, a]`. Later all volumes are lost, and a restore
//! makes `c` with `[c, b, a]`. If a volume of `a` turns up, the lineage shows that it is abandoned, even after
//! retention has deleted all snapshots of `a` and `b`. Now a second Etcd is given the same prefix, and restores `d`
//! from the backups of `c`. As soon as `c` stores another snapshot, `d` doesn't count as its replacement.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The maximum length of a lineage. The oldest clusters are dropped first.
const MAX_CLUSTERS: usize = 32;

/// The ID of a cluster, followed by those of the clusters that it has replaced, directly or not. Empty if nothing is
/// known. Volumes, EtcdMembers and manifests store it in this form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>")]
pub struct Lineage(Vec<String>);

impl Lineage {
    /// The lineage of a new cluster that takes the place of `replaced`.
    pub fn succeeding(cluster: &str, replaced: &[Self]) -> Self {
        // Generation by generation, so that the limit cuts off the oldest.
        let generation = |age: usize| replaced.iter().filter_map(move |lineage| lineage.0.get(age));
        let ancestors = (0..MAX_CLUSTERS).flat_map(generation).map(String::as_str);
        std::iter::once(cluster).chain(ancestors).collect()
    }

    /// Merges the lineages in `known` that belong to `cluster`. Lineages of other clusters are ignored.
    pub fn of<'a>(cluster: &'a str, known: impl IntoIterator<Item = &'a Self>) -> Self {
        let own = known.into_iter().filter(|known| known.cluster() == Some(cluster));
        let ancestors = own.flat_map(Self::replaced).map(String::as_str);
        std::iter::once(cluster).chain(ancestors).collect()
    }

    pub fn cluster(&self) -> Option<&str> {
        self.0.first().map(String::as_str)
    }

    pub fn replaced(&self) -> &[String] {
        self.0.get(1..).unwrap_or_default()
    }

    /// Whether this cluster has replaced `cluster`, directly or not.
    pub fn replaces(&self, cluster: &str) -> bool {
        self.replaced().iter().any(|replaced| replaced == cluster)
    }

    /// Whether the lineage has no ancestors. It then says no more than the cluster ID, and needn't be stored.
    pub fn replaces_nothing(&self) -> bool {
        self.replaced().is_empty()
    }
}

/// Drops duplicates, and stops at the first string that isn't a cluster ID. Lineages come from untrusted stores and
/// volumes, and are shown to users.
impl<'a> FromIterator<&'a str> for Lineage {
    fn from_iter<I: IntoIterator<Item = &'a str>>(ids: I) -> Self {
        let is_id =
            |id: &&str| (1..=16).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut seen = BTreeSet::new();
        let ids = ids.into_iter().take_while(is_id).filter(|id| seen.insert(*id));
        Self(ids.take(MAX_CLUSTERS).map(str::to_owned).collect())
    }
}

impl From<Vec<String>> for Lineage {
    fn from(ids: Vec<String>) -> Self {
        ids.iter().map(String::as_str).collect()
    }
}

impl From<Lineage> for Vec<String> {
    fn from(lineage: Lineage) -> Self {
        lineage.0
    }
}

/// What the manifests below one prefix say about one cluster: its lineage, its Etcd, and when it stored snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origin {
    /// Cluster ID, in hexadecimal digits.
    pub cluster: String,
    pub lineage: Lineage,
    /// UID of the Etcd that has run the cluster last. Manifests of release 304eeaf have none.
    pub etcd_uid: Option<String>,
    /// UIDs of deleted Etcds that ran the cluster before, on the same volumes.
    pub earlier_uids: BTreeSet<String>,
    /// `<namespace>/<name>` of the Etcd.
    pub etcd: Option<String>,
    /// Since when the cluster stores its backups below this prefix.
    pub since: Timestamp,
    /// When the cluster's newest snapshot was taken.
    pub until: Timestamp,
}

impl Origin {
    /// Merges the origins of snapshots into one for each cluster, using only its most trusted ones. So a forged
    /// manifest can't alter what genuine ones say, and a cluster without genuine ones is still known to exist.
    pub fn most_trusted<T: Ord>(origins: impl IntoIterator<Item = (Self, T)>) -> Vec<Self> {
        let mut clusters = BTreeMap::<String, (Self, T)>::new();
        for (origin, trust) in origins {
            match clusters.get_mut(&origin.cluster) {
                Some((_, highest)) if trust < *highest => {}
                Some((known, highest)) if trust == *highest => known.merge(origin),
                _ => {
                    clusters.insert(origin.cluster.clone(), (origin, trust));
                }
            }
        }
        clusters.into_values().map(|(origin, _)| origin).collect()
    }

    /// Adds what another manifest says about the same cluster. Where they name different Etcds, the newer one wins.
    pub fn merge(&mut self, mut other: Self) {
        if other.until >= self.until {
            std::mem::swap(self, &mut other);
        }
        self.lineage = Lineage::of(&self.cluster, [&self.lineage, &other.lineage]);
        self.since = self.since.min(other.since);
        self.etcd = self.etcd.take().or(other.etcd);
        self.earlier_uids.extend(other.earlier_uids);
        if self.etcd_uid.is_none() {
            self.etcd_uid = other.etcd_uid;
        } else if self.etcd_uid != other.etcd_uid {
            self.earlier_uids.extend(other.etcd_uid);
        }
    }

    /// Whether the Etcd with this UID has ever run the cluster.
    pub fn was_run_by(&self, etcd_uid: &str) -> bool {
        self.uids().any(|uid| uid == etcd_uid)
    }

    /// Whether one Etcd was the last to run both clusters.
    pub fn is_of_same_etcd(&self, other: &Self) -> bool {
        self.etcd_uid.is_some() && self.etcd_uid == other.etcd_uid
    }

    /// Whether this cluster began to use the prefix after `other`. The ID breaks ties, so all clusters below a prefix
    /// agree on one total order.
    pub fn came_after(&self, other: &Self) -> bool {
        (self.since, &self.cluster) > (other.since, &other.cluster)
    }

    /// Whether the timeline of `other` was abandoned for this cluster. Never true in both directions.
    pub fn replaces(&self, other: &Self) -> bool {
        let names_other = self.lineage.replaces(&other.cluster);
        let follows = if names_other == other.lineage.replaces(&self.cluster) {
            // The lineages don't decide, usually because releases up to 0.2.0 wrote none. The later cluster then
            // follows the earlier one if they are of the same Etcd, or if the earlier one names no Etcd.
            self.came_after(other) && (self.is_related_to(other) || other.etcd_uid.is_none())
        } else {
            names_other
        };
        // An Etcd that is given the prefix of a running one restores its backups too, but is only a copy. The original
        // shows that by storing further snapshots.
        let has_ended = self.is_of_same_etcd(other) || other.until <= self.since;
        self.cluster != other.cluster && follows && has_ended
    }

    /// Whether a restore may choose this cluster, because none of `clusters` has replaced it. If two clusters of one
    /// Etcd ran side by side and neither replaced the other, only the one with the newest snapshot is current.
    pub fn is_current_among(&self, clusters: &[Self]) -> bool {
        let is_replaced = |cluster: &Self| clusters.iter().any(|other| other.replaces(cluster));
        let outlasts =
            |other: &Self| other.is_related_to(self) && other.until > self.until && !is_replaced(other);
        !is_replaced(self) && !clusters.iter().any(outlasts)
    }

    /// The current one of an Etcd's `clusters`. If several or none are current, the one of those that began last.
    pub fn latest(clusters: &[Self]) -> Option<&Self> {
        clusters
            .iter()
            .max_by_key(|cluster| (cluster.is_current_among(clusters), cluster.since))
    }

    /// Whether both clusters belong to the same Etcd, by name or by UID. The name also matches if the Etcd was deleted
    /// and created again.
    fn is_related_to(&self, other: &Self) -> bool {
        (self.etcd.is_some() && self.etcd == other.etcd) || self.uids().any(|uid| other.was_run_by(uid))
    }

    fn uids(&self) -> impl Iterator<Item = &String> {
        self.etcd_uid.iter().chain(&self.earlier_uids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(ids: &str) -> Lineage {
        ids.split_whitespace().collect()
    }

    /// `etcd` is `<name>/<UID>`; either may be empty.
    fn origin(ids: &str, etcd: &str, since: i64, until: i64) -> Origin {
        let (name, uid) = etcd.split_once('/').unwrap();
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Origin {
            cluster: lineage(ids).cluster().unwrap().to_owned(),
            lineage: lineage(ids),
            etcd_uid: given(uid),
            earlier_uids: BTreeSet::new(),
            etcd: given(name),
            since: Timestamp::from_second(since).unwrap(),
            until: Timestamp::from_second(until).unwrap(),
        }
    }

    #[test]
    fn a_lineage_is_transitive_and_forgets_the_oldest() {
        let known = [lineage("c b a"), lineage("d a"), Lineage::default()];
        assert_eq!(Lineage::succeeding("e", &known), lineage("e c d b a"));
        assert_eq!(Lineage::of("d", &known), lineage("d a"));
        let last = (1..=100).fold(Lineage::default(), |last, id| {
            Lineage::succeeding(&id.to_string(), &[last])
        });
        assert!(last.replaces("69") && !last.replaces("68") && !last.replaces("100"));
    }

    #[test]
    fn only_ids_are_read() {
        let read: Lineage = serde_json::from_str(r#"["b", "a", "secret", "c"]"#).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), r#"["b","a"]"#);
    }

    #[test]
    fn a_cluster_replaces_only_what_its_etcd_has_given_up() {
        for (what, etcd_of_old, new, expected) in [
            ("a late clock", "x/1", origin("b a", "x/1", 5, 6), true),
            ("no lineage", "/1", origin("b", "/1", 15, 40), true),
            ("created again", "x/1", origin("b", "x/2", 30, 40), true),
            ("no name", "/1", origin("b a", "x/2", 30, 40), true),
            ("no Etcd", "/", origin("b", "/", 30, 40), true),
            ("a copy", "x/1", origin("b a", "x/2", 15, 16), false),
            ("another Etcd", "x/1", origin("b", "y/2", 30, 40), false),
            ("an upload", "x/1", origin("b", "/", 30, 40), false),
        ] {
            let old = origin("a", etcd_of_old, 10, 20);
            assert_eq!(
                (new.replaces(&old), old.replaces(&new)),
                (expected, false),
                "{what}"
            );
            assert_eq!(old.is_current_among(&[old.clone(), new]), !expected, "{what}");
        }
    }

    #[test]
    fn a_timeline_that_was_resumed_stays_the_latest() {
        let mut stored = vec![origin("a", "/1", 10, 20), origin("b a", "/1", 30, 40)];
        for expected in ["b", "a"] {
            let clusters = Origin::most_trusted(stored.iter().map(|origin| (origin.clone(), ())));
            assert_eq!(Origin::latest(&clusters).unwrap().cluster, expected);
            stored.push(origin("a", "/2", 10, 50));
        }
    }
}
