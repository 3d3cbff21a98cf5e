//! The voters of a cluster are those that etcd lists, not those of the spec. While one Etcd joins another, each has
//! *foreign* voters: they count for the quorum, and may go on serving when all of the Etcd's own members stop.

use std::collections::BTreeSet;

use kube::ResourceExt as _;

use crate::{
    Namespaced as _,
    labels::annotation::IGNORE_FOREIGN_VOTERS,
    names,
    v1alpha1::{BootstrapMember, Etcd, EtcdMemberStatus, ForeignVoter},
};

/// Whether the member that etcd lists under this name belongs to another Etcd than the member `own`, or to none. The number
/// of replicas doesn't matter: it changes before or after etcd's list does.
pub fn is_foreign(own: &str, listed: &str) -> bool {
    let stem = own.rsplit_once('-').map_or(own, |(stem, _ordinal)| stem);
    names::ordinal(stem, None, listed).is_none()
}

/// The foreign voters that any member has seen when its etcd last answered. Those of a replaced cluster don't count.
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

/// Whether the spec no longer names one of the members that the Etcd has joined. Its URLs may have been corrected there.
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

/// Why the members, whose records these are, must not be made a new cluster by a rewind or a recovery.
pub fn objection_to_new_cluster<'a>(
    etcd: &Etcd,
    statuses: impl IntoIterator<Item = &'a EtcdMemberStatus>,
) -> Option<String> {
    if etcd.spec.etcd.bootstrap_with_existing_cluster.is_some() {
        return Some(
            "members of the existing cluster may still serve: stop them for good, and remove \
             spec.etcd.bootstrapWithExistingCluster"
                .to_owned(),
        );
    }
    let names: Vec<_> = recorded(statuses)
        .into_iter()
        .map(|voter| voter.name.as_str())
        .collect();
    (!names.is_empty() && !are_ignored(etcd)).then(|| {
        format!(
            "etcd has voters that are no members of this Etcd, and may go on serving beside a new cluster: {}. Remove them \
             with `etcdctl member remove`. If they are gone for good, run {}",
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
            objection_to_new_cluster(&etcd, &statuses[..1])
                .unwrap()
                .contains("new-0")
        );
        assert_eq!(objection_to_new_cluster(&etcd, &statuses), None);
        etcd.annotations_mut()
            .insert(IGNORE_FOREIGN_VOTERS.to_owned(), "true".to_owned());
        assert_eq!(objection_to_new_cluster(&etcd, &statuses[..1]), None);
    }
}
