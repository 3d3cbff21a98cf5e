//! The first members of a cluster. etcd derives the cluster's ID from their peer URLs, so all of them have to
//! start with the same list. Until the cluster has formed, the spec may still get another one, for example because
//! the members couldn't reach each other.

use api::quorum::majority;
use etcd_storage::{cluster::NewCluster, validate::DataDir};

use super::peer_volumes::PeerVolume;
use crate::{
    bootstrap::decision::input::{DataState, StoredBackups},
    member::MemberContext,
    volume::contents::VolumeContents,
};

/// The cluster that the wanted members would form. `None` if etcd would refuse their list.
pub(in crate::bootstrap) fn wanted_cluster(context: &MemberContext) -> Option<NewCluster> {
    let wanted = context.cluster.members.iter();
    let wanted = wanted.map(|member| (member.name.as_str(), member.peer_urls.clone()));
    NewCluster::new(&context.cluster.token, wanted).ok()
}

/// Checks data that has only the founders of a cluster that nobody knows of. Returns `None` if etcd may start
/// on it, or else its state and the reason. A start forms an empty cluster, so the rules for a member without
/// data apply.
pub(super) fn objection(
    context: &MemberContext,
    data_dir: &DataDir,
    peers: &[PeerVolume],
    backups: StoredBackups,
) -> Option<(DataState, &'static str)> {
    let why = match backups {
        _ if are_outdated(context, data_dir) => {
            "the cluster never formed, and its members or peer URLs have changed since"
        }
        StoredBackups::Present | StoredBackups::Behind => {
            "the cluster never formed, and there is data to begin with"
        }
        StoredBackups::Unknown => return Some((DataState::Unconfirmed, "the store may have backups")),
        StoredBackups::Absent | StoredBackups::NoStore => return None,
    };
    let silent = peers
        .iter()
        .filter(|peer| peer.contents == VolumeContents::Unknown);
    let founders = data_dir.voters.unwrap_or(peers.len() + 1);
    Some(if silent.count() >= majority(founders) {
        (
            DataState::Unconfirmed,
            "the members that don't answer may have formed its cluster",
        )
    } else {
        (DataState::Missing, why)
    })
}

/// Whether the data is from a first start with another list of founders, and has nothing that the member has
/// acknowledged.
fn are_outdated(context: &MemberContext, data_dir: &DataDir) -> bool {
    let is_other = |wanted: NewCluster| data_dir.cluster_id != Some(wanted.id());
    data_dir.has_only_founders && wanted_cluster(context).is_some_and(is_other)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::steward::{ClusterConfig, ClusterMember};

    use super::*;

    fn context(token: &str, urls: &[&str]) -> MemberContext {
        let member = |(ordinal, url): (usize, &&str)| ClusterMember {
            name: format!("t1-{ordinal}"),
            peer_urls: vec![(*url).to_owned()],
            ..ClusterMember::default()
        };
        MemberContext {
            cluster: Arc::new(ClusterConfig {
                token: token.to_owned(),
                members: urls.iter().enumerate().map(member).collect(),
                ..ClusterConfig::default()
            }),
            ..MemberContext::unreachable()
        }
    }

    #[test]
    fn founders_form_no_cluster_beside_backups_or_silent_members() {
        use DataState::{Missing, Unconfirmed};
        use StoredBackups::{Absent, Present};
        use VolumeContents::{Empty, Starting, Unknown};
        let urls = ["http://a:2380", "http://b:2380", "http://c:2380"];
        let data_dir = DataDir {
            cluster_id: Some(wanted_cluster(&context("same", &urls)).unwrap().id()),
            has_only_founders: true,
            ..DataDir::default()
        };
        for (token, peers, backups, expected) in [
            ("same", [Unknown, Unknown], Absent, None),
            ("same", [Empty, Starting], Present, Some(Missing)),
            ("same", [Unknown, Unknown], Present, Some(Unconfirmed)),
            ("same", [Empty, Empty], StoredBackups::Unknown, Some(Unconfirmed)),
            ("other", [Starting, Unknown], Absent, Some(Missing)),
            ("other", [Unknown, Unknown], Absent, Some(Unconfirmed)),
        ] {
            let peers = peers.map(|contents| PeerVolume {
                applied_index: 0,
                revision: 0,
                member: String::new(),
                contents,
            });
            let found = objection(&context(token, &urls), &data_dir, &peers, backups);
            assert_eq!(
                found.map(|(data, _)| data),
                expected,
                "{token} {peers:?} {backups:?}"
            );
        }
    }

    #[test]
    fn founders_start_over_with_another_list() {
        let before = ["http://a:2380", "http://b:2380", "http://c:2380"];
        let first = wanted_cluster(&context("u1", &before)).unwrap();
        let data_dir = |has_only_founders| DataDir {
            cluster_id: Some(first.id()),
            has_only_founders,
            ..DataDir::default()
        };
        for (what, token, urls, expected) in [
            ("nothing", "u1", &before[..], false),
            ("a URL", "u1", &["http://a:2380", "https://b:2380"], true),
            ("fewer members", "u1", &before[..1], true),
            ("another Etcd", "u2", &before[..], true),
            ("a refused list", "u1", &["http://a:2380", "http://a:2380"], false),
        ] {
            let context = context(token, urls);
            assert_eq!(are_outdated(&context, &data_dir(true)), expected, "{what}");
            assert!(!are_outdated(&context, &data_dir(false)), "{what}");
        }
    }
}
