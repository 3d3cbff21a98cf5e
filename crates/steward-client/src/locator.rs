//! Decides where the stewards of an Etcd listen, and which of them to ask first for backups. Pure.
//!
//! The order is only a guess from the members' reports, which may be stale. A wrong guess costs a call, because a
//! steward that isn't the backup owner refuses, and names the owner.
//!
//! # Example
//!
//! The node of `main-0` was lost while it led in Raft term 2, so its EtcdMember still says that it owns the backups.
//! `main-1` reports that it leads in term 3, and comes first. `main-0` comes second, and the follower `main-2` last.

use std::{
    cmp::Reverse,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::SocketAddr,
    sync::Arc,
};

use api::{
    Namespaced, names,
    steward::server_name,
    v1alpha1::{Etcd, EtcdMember, EtcdMemberStatus, MemberRole, MemberStatus},
};
use jiff::Timestamp;
use kube::ResourceExt as _;

/// Where a steward listens, and the name that its certificate must have.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    /// `host:port`.
    pub address: String,
    pub server_name: String,
    /// The IP address of the steward's pod, and its expiry. Until then it is dialed in place of `address`, because DNS
    /// may still have the address of an earlier pod.
    pub direct: Option<(SocketAddr, Timestamp)>,
}

/// The steward in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    pub pod: String,
    pub target: Target,
}

impl Location {
    /// Whether `url` is that of this steward.
    pub(crate) fn listens_at(&self, url: &str) -> bool {
        let address = url.strip_prefix("https://");
        address.is_some_and(|address| address.trim_end_matches('/') == self.target.address)
    }
}

/// All stewards of an Etcd, the most likely backup owner first. Members that don't report their role come
/// last: any steward knows the owner.
pub fn by_rank(etcd: &Etcd, members: &[Arc<EtcdMember>]) -> Vec<Location> {
    let mut ranked: Vec<(Rank, u32)> = members
        .iter()
        .filter_map(|member| {
            let rank = Rank {
                is_replaced: is_of_replaced_cluster(etcd, members, member),
                ..rank(member)
            };
            Some((rank, ordinal(etcd, &member.name_any())?))
        })
        .collect();
    if ranked.is_empty() {
        let summaries = etcd.status.iter().flat_map(|status| &status.members);
        ranked = summaries
            .filter_map(|member| {
                let rank = Rank {
                    neither_owns_nor_leads: member.role != Some(MemberRole::Leader),
                    ..Rank::default()
                };
                Some((rank, ordinal(etcd, &member.name)?))
            })
            .collect();
    }
    ranked.sort_unstable();
    ranked
        .into_iter()
        .map(|(_, ordinal)| location(etcd, ordinal))
        .collect()
}

/// Whether `member` last reported from a cluster that a restore has replaced.
///
/// Raft terms begin anew in a restored cluster. So a former leader that has been silent since may have the highest
/// term, and would pass for the backup owner.
pub fn is_of_replaced_cluster(etcd: &Etcd, members: &[Arc<EtcdMember>], member: &EtcdMember) -> bool {
    let is_ready = |member: &&Arc<EtcdMember>| {
        let mut summaries = etcd.status.iter().flat_map(|status| &status.members);
        summaries.any(|summary| summary.status == MemberStatus::Ready && summary.name == member.name_any())
    };
    let all = members.iter().filter_map(|member| member.status.as_ref());
    let mut ready = members
        .iter()
        .filter(is_ready)
        .filter_map(|member| member.status.as_ref());
    // The members that serve know the current cluster best. Only without them do the others' records count.
    let current = EtcdMemberStatus::restored_cluster(ready.clone())
        .or_else(|| ready.find_map(|status| status.cluster_id.as_deref()))
        .or_else(|| EtcdMemberStatus::restored_cluster(all));
    let own = member
        .status
        .as_ref()
        .and_then(|status| status.cluster_id.as_deref());
    own.zip(current).is_some_and(|(own, current)| own != current)
}

/// The steward in a pod of this Etcd.
pub fn in_pod(etcd: &Etcd, pod: &str) -> Option<Location> {
    let ordinal = names::ordinal(&etcd.name_any(), None, pod)?;
    Some(location(etcd, ordinal))
}

/// A hash of the fields of a member's role that [`by_rank`] sorts by. Watches use it to ignore other changes.
pub fn rank_hash(member: &EtcdMember) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    rank(member).hash(&mut hasher);
    Some(hasher.finish())
}

/// How likely a member's steward owns the backups. The fields are compared in their order, and the lowest rank is the
/// most likely owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Rank {
    /// See [`is_of_replaced_cluster`].
    is_replaced: bool,
    /// The member reports neither that it owns the backups nor that it leads.
    neither_owns_nor_leads: bool,
    /// The highest Raft term comes first, because a former owner that is gone can't report that it has lost its role.
    term: Reverse<i64>,
    /// Within one term, a member that owns the backups comes before one that only leads.
    is_not_owner: bool,
}

fn rank(member: &EtcdMember) -> Rank {
    let status = member.status.as_ref();
    let owns = status.is_some_and(|status| status.backup_owner == Some(true));
    let leads = status.is_some_and(|status| status.role == Some(MemberRole::Leader));
    let term = status.and_then(|status| status.raft_term).unwrap_or(0);
    let neither_owns_nor_leads = !owns && !leads;
    Rank {
        is_replaced: false,
        neither_owns_nor_leads,
        term: Reverse(if neither_owns_nor_leads { 0 } else { term }),
        is_not_owner: !owns,
    }
}

fn ordinal(etcd: &Etcd, member: &str) -> Option<u32> {
    names::ordinal(&etcd.name_any(), etcd.spec.member_name_prefix.as_deref(), member)
}

/// The steward of the member with this ordinal.
pub fn location(etcd: &Etcd, ordinal: u32) -> Location {
    let (name, namespace) = (etcd.name_any(), etcd.namespace_any());
    let host = names::pod_host(&name, &namespace, ordinal);
    let member = names::member(&name, etcd.spec.member_name_prefix.as_deref(), ordinal);
    let mut summaries = etcd.status.iter().flat_map(|status| &status.members);
    let direct = summaries
        .find(|summary| summary.name == member)
        .and_then(|summary| {
            let (address, port) = (
                summary.address.as_ref()?,
                etcd.spec.backup.port().try_into().ok()?,
            );
            Some((SocketAddr::new(address.ip.parse().ok()?, port), address.expiry()))
        });
    Location {
        pod: names::pod(&name, ordinal),
        target: Target {
            address: format!("{host}:{}", etcd.spec.backup.port()),
            server_name: server_name(&name, &namespace),
            direct,
        },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn etcd(prefix: Option<&str>) -> Etcd {
        let address = json!({"ip": "fd00::1", "since": "2026-01-01T12:00:00Z"});
        serde_json::from_value(json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd",
            "metadata": {"name": "main", "namespace": "ns"},
            "spec": {"replicas": 3, "memberNamePrefix": prefix, "backup": {"port": 9000}},
            "status": {"members": [
                {"name": "main-0", "status": "Ready"},
                {"name": "main-1", "role": "Leader", "status": "Ready", "address": address},
            ]},
        }))
        .unwrap()
    }

    fn member(name: &str, status: &serde_json::Value) -> Arc<EtcdMember> {
        let member = serde_json::from_value(json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember",
            "metadata": {"name": name, "namespace": "ns"}, "status": status,
        }));
        Arc::new(member.unwrap())
    }

    fn pods(locations: &[Location]) -> Vec<&str> {
        locations.iter().map(|location| location.pod.as_str()).collect()
    }

    #[test]
    fn sorts_the_backup_owner_first_then_the_leader() {
        let members = [
            member("main-0", &json!({"role": "Follower"})),
            member("main-1", &json!({"role": "Leader"})),
            member("main-2", &json!({"role": "Follower", "backupOwner": true})),
            member("main-x", &json!({"backupOwner": true})),
        ];
        let found = by_rank(&etcd(None), &members);
        assert_eq!(pods(&found), ["main-2", "main-1", "main-0"]);
        assert_eq!(found[0].target.address, "main-2.main-peer.ns.svc:9000");
        assert_eq!(
            found[0].target.server_name,
            "main.ns.steward.druid.gardener.cloud"
        );
    }

    #[test]
    fn knows_the_address_of_a_pod_for_a_time() {
        let direct = |ordinal| location(&etcd(None), ordinal).target.direct;
        let expected = (
            "[fd00::1]:9000".parse().unwrap(),
            "2026-01-01T12:01:30Z".parse().unwrap(),
        );
        assert_eq!([direct(0), direct(1)], [None, Some(expected)]);
    }

    /// A node was lost, and the status of its member stays as it was.
    #[test]
    fn sorts_a_former_backup_owner_after_the_newest() {
        let owner = |term| json!({"role": "Leader", "backupOwner": true, "raftTerm": term});
        let newest_leader = json!({"role": "Leader", "raftTerm": 3});
        for newest in [owner(3), newest_leader] {
            let members = [member("main-0", &owner(2)), member("main-1", &newest)];
            assert_eq!(
                pods(&by_rank(&etcd(None), &members)),
                ["main-1", "main-0"],
                "{newest}"
            );
        }
    }

    #[test]
    fn sorts_the_silent_leader_of_a_replaced_cluster_last() {
        let restoration = json!({
            "type": "FromSnapshot", "status": "Success", "clusterID": "b", "startTime": "2026-01-01T00:00:00Z",
        });
        let without_custodian = Etcd {
            status: None,
            ..etcd(None)
        };
        for (etcd, restoration) in [(etcd(None), json!(null)), (without_custodian, restoration)] {
            let current =
                json!({"backupOwner": true, "raftTerm": 2, "clusterID": "b", "lastRestoration": restoration});
            let members = [
                member(
                    "main-2",
                    &json!({"backupOwner": true, "raftTerm": 9, "clusterID": "a"}),
                ),
                member("main-1", &current),
                member("main-0", &json!({"clusterID": "b"})),
            ];
            assert_eq!(pods(&by_rank(&etcd, &members)), ["main-1", "main-0", "main-2"]);
        }
    }

    /// Member objects carry the prefix, pods and their hosts don't.
    #[test]
    fn ignores_the_member_name_prefix_in_pod_names() {
        let members = [member("eu-main-1", &json!({"backupOwner": true}))];
        assert_eq!(pods(&by_rank(&etcd(Some("eu")), &members)), ["main-1"]);
    }

    /// As when member objects are switched off.
    #[test]
    fn takes_the_leader_from_the_etcd_status_without_member_objects() {
        assert_eq!(pods(&by_rank(&etcd(None), &[])), ["main-1", "main-0"]);
    }

    /// A redirect must not lead to a host that belongs to something else.
    #[test]
    fn finds_only_stewards_of_the_etcd() {
        let stewards = by_rank(&etcd(None), &[]);
        let at_url = |url: &str| stewards.iter().find(|steward| steward.listens_at(url)).cloned();
        let found = at_url("https://main-0.main-peer.ns.svc:9000");
        assert_eq!(found, in_pod(&etcd(None), "main-0"));
        for url in [
            "https://evil.example:9000",
            "http://main-0.main-peer.ns.svc:9000",
            "",
        ] {
            assert_eq!(at_url(url), None, "{url}");
        }
        assert_eq!(in_pod(&etcd(None), "other-0"), None);
    }
}
