//! Decides which voters of a cluster are foreign, and whether they forbid a new cluster.
//!
//! The voters of a cluster are those that etcd lists, not those of the spec. While one Etcd joins another, each has
//! *foreign* voters: they count for the quorum, and may go on serving when all of the Etcd's own members stop.
//!
//! # Invariants
//!
//! - No rewind or recovery forms a new cluster while foreign voters may exist. Druid can't stop them, so they could go
//!   on accepting writes beside the new cluster: a split brain.
//! - One member's record of a foreign voter is enough, even if that member is down. The record stops counting only when
//!   the member updates it, a restore replaces its cluster, or a user annotates the Etcd to ignore such voters.
//!
//! # Example
//!
//! The three members of Etcd `new` have joined the single member of Etcd `old`, and `old-0` has recorded them as
//! foreign voters. A rewind of `old` would stop only `old-0`. The other three would keep their quorum and the current
//! data, while `old-0` served the earlier data as a second cluster. So the rewind is refused.

use std::collections::BTreeSet;

use kube::ResourceExt as _;

use crate::{
    Namespaced as _,
    labels::annotation::IGNORE_FOREIGN_VOTERS,
    names,
    v1alpha1::{BootstrapMember, Etcd, EtcdMemberStatus, ForeignVoter},
};

/// Whether the member that etcd lists as `listed` doesn't belong to the same Etcd as the member named `own`.
///
/// Any ordinal counts as the Etcd's own, even one beyond `spec.replicas`. During scaling, the spec and etcd's list of
/// members don't change at the same moment.
pub fn is_foreign(own: &str, listed: &str) -> bool {
    let stem = own.rsplit_once('-').map_or(own, |(stem, _ordinal)| stem);
    names::ordinal(stem, None, listed).is_none()
}

/// The foreign voters that any member saw when its etcd last answered. After a restore, only the members of the
/// restored cluster count, because the others still describe the cluster that it has replaced.
pub fn recorded<'a>(statuses: impl IntoIterator<Item = &'a EtcdMemberStatus>) -> BTreeSet<&'a ForeignVoter> {
    let mut statuses: Vec<_> = statuses.into_iter().collect();
    if let Some(restored) = EtcdMemberStatus::restored_cluster(statuses.iter().copied()) {
        statuses.retain(|status| status.cluster_id.as_deref() == Some(restored));
    }
    statuses
        .into_iter()
        .flat_map(|status| &status.foreign_voters)
        .collect()
}

/// Whether the user has taken `joined`, a member of the cluster that this Etcd has joined, out of the spec. Only names
/// are compared, so that correcting a member's URLs doesn't dismiss it.
pub fn is_dismissed(etcd: &Etcd, joined: &BootstrapMember) -> bool {
    let existing = etcd.spec.etcd.bootstrap_with_existing_cluster.iter();
    existing
        .flat_map(|cluster| &cluster.members)
        .all(|member| member.name != joined.name)
}

/// Whether a person has stated that the foreign voters are gone, or may lose their quorum.
pub fn are_ignored(etcd: &Etcd) -> bool {
    etcd.annotations()
        .get(IGNORE_FOREIGN_VOTERS)
        .is_some_and(|value| value == "true")
}

/// The command after which [`are_ignored`] is true.
pub fn command_to_ignore(etcd: &Etcd) -> String {
    let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
    format!("`kubectl annotate etcd {name} -n {namespace} {IGNORE_FOREIGN_VOTERS}=true`")
}

/// Why a rewind or a recovery must not form a new cluster, as a message for the user. `None` if no foreign voter is in
/// the way. `statuses` are those of the Etcd's members.
pub fn reason_to_refuse_new_cluster<'a>(
    etcd: &Etcd,
    statuses: impl IntoIterator<Item = &'a EtcdMemberStatus>,
) -> Option<String> {
    if etcd.spec.etcd.bootstrap_with_existing_cluster.is_some() {
        return Some(
            "members of the existing cluster that this Etcd joined may still be serving: stop them permanently, and \
             remove spec.etcd.bootstrapWithExistingCluster"
                .to_owned(),
        );
    }
    let names: Vec<_> = recorded(statuses)
        .into_iter()
        .map(|voter| voter.name.as_str())
        .collect();
    (!names.is_empty() && !are_ignored(etcd)).then(|| {
        format!(
            "etcd has voters that aren't members of this Etcd, and may keep serving alongside a new cluster: {}. \
             Remove them with `etcdctl member remove`. If they are gone for good, run {}",
            names.join(", "),
            command_to_ignore(etcd)
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::v1alpha1::EtcdSpec;

    #[test]
    fn members_of_any_ordinal_are_the_etcds_own() {
        for (listed, expected) in [
            ("a-main-7", false),
            ("main-0", true),
            ("a-main-b-0", true),
            ("", true),
        ] {
            assert_eq!(is_foreign("a-main-0", listed), expected, "{listed}");
        }
    }

    #[test]
    fn foreign_voters_forbid_a_new_cluster_until_they_are_ignored_or_replaced() {
        let restoration = json!({"type": "FromSnapshot", "status": "Success", "clusterID": "b", "startTime": "2026-01-01T00:00:00Z"});
        let statuses = json!([
            {"clusterID": "a", "foreignVoters": [{"name": "new-0"}]},
            {"clusterID": "b", "lastRestoration": restoration},
        ]);
        let statuses: Vec<EtcdMemberStatus> = serde_json::from_value(statuses).unwrap();
        let mut etcd = Etcd::new("old", EtcdSpec::default());
        assert!(
            reason_to_refuse_new_cluster(&etcd, &statuses[..1])
                .unwrap()
                .contains("new-0")
        );
        assert_eq!(reason_to_refuse_new_cluster(&etcd, &statuses), None);
        etcd.annotations_mut()
            .insert(IGNORE_FOREIGN_VOTERS.to_owned(), "true".to_owned());
        assert_eq!(reason_to_refuse_new_cluster(&etcd, &statuses[..1]), None);
    }
}
