//! Remembers which clusters a cluster has replaced.
//!
//! Every restore, rewind and recovery makes a cluster with a new ID, while the volumes and snapshots of the earlier one
//! remain. See docs/design/0013-timelines.md#lineage.
//!
//! # Example
//!
//! Cluster `a` is rewound, which makes cluster `b` with the lineage `[b, a]`. Later all volumes are lost, and a restore
//! makes `c` with `[c, b, a]`. If a volume of `a` turns up, the lineage shows that it is abandoned, even after
//! retention has deleted all snapshots of `a` and `b`.

use std::collections::BTreeSet;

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

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(ids: &str) -> Lineage {
        ids.split_whitespace().collect()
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
}
