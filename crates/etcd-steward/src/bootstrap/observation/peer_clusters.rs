//! Finds the cluster that the other members run. An address may lead to any etcd, so a cluster is accepted
//! only if this Etcd has recorded it, or if the member that answers is one of this Etcd's by its peer URLs.

use std::{collections::BTreeSet, time::Duration};

use api::{quorum::majority, steward::ClusterConfig};
use etcd_storage::{cluster::Id, validate::DataDir};
use futures::future::join_all;
use service::error_chain;
use tokio::time::timeout;
use tracing::debug;

use super::running_cluster::RunningCluster;
use crate::{
    etcd::{hex_id, host_port},
    member::MemberContext,
};

/// Asks all other members at once. Members at whose address nothing listens don't take up the time limit.
pub(super) async fn query_peers(context: &MemberContext, limit: Duration) -> Vec<RunningCluster> {
    // A slow API server must leave most of the wait to the member itself.
    let record_limit = limit / 3;
    let queries = context.other_members().map(|member| async move {
        if !context.connector.is_listening(member.client_urls.first()?).await {
            return None;
        }
        let urls = context.serving_urls(member, record_limit).await;
        let url = urls.first()?;
        match timeout(limit, RunningCluster::query(&context.connector, url)).await {
            Ok(Ok(cluster)) => Some(cluster),
            Ok(Err(error)) => {
                debug!(url, error = error_chain(&error), "no answer from a member");
                None
            }
            Err(_) => {
                debug!(url, ?limit, "no answer from a member in time");
                None
            }
        }
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// What the other members run.
#[derive(Debug)]
pub(super) enum PeerClusters {
    /// No member answered.
    None,
    /// This Etcd's cluster.
    Selected(Box<RunningCluster>),
    /// Other clusters only, or more than one that may be this Etcd's. The text describes them.
    Other(String),
}

/// Selects this Etcd's cluster among the answers.
pub(super) fn select_cluster(
    mut clusters: Vec<RunningCluster>,
    wanted: &ClusterConfig,
    recorded: &BTreeSet<String>,
) -> PeerClusters {
    if clusters.is_empty() {
        return PeerClusters::None;
    }
    let candidates: Vec<_> = clusters.iter().map(Candidate::of).collect();
    match select_candidate(&candidates, wanted, recorded) {
        Some(index) => PeerClusters::Selected(Box::new(clusters.swap_remove(index))),
        None => PeerClusters::Other(describe_other_clusters(&candidates, recorded)),
    }
}

/// The part of an answer that decides whether its cluster is selected.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    cluster_id: String,
    url: String,
    /// The peer URLs of the member that answered, as its cluster lists them.
    peer_urls: Vec<String>,
}

impl Candidate {
    fn of(cluster: &RunningCluster) -> Self {
        let mut members = cluster.members.iter();
        let answered_by = members.find(|member| member.id() == cluster.answered_by);
        Self {
            cluster_id: hex_id(cluster.id),
            url: cluster.url.clone(),
            peer_urls: answered_by
                .map(|member| member.peer_urls().to_vec())
                .unwrap_or_default(),
        }
    }
}

/// Selects the recorded cluster or, if that doesn't answer, the only one that members of this Etcd are in.
/// With two recorded clusters the choice is left to a person.
fn select_candidate(
    candidates: &[Candidate],
    wanted: &ClusterConfig,
    recorded: &BTreeSet<String>,
) -> Option<usize> {
    match recorded_among(candidates, recorded).as_slice() {
        [] => {}
        [one] => {
            return candidates
                .iter()
                .position(|candidate| candidate.cluster_id == *one);
        }
        _ => return None,
    }
    let wanted_addresses: BTreeSet<_> = wanted
        .members
        .iter()
        .flat_map(|member| &member.peer_urls)
        .filter_map(|url| host_port(url))
        .collect();
    let is_wanted_member = |candidate: &Candidate| {
        let mut addresses = candidate.peer_urls.iter().filter_map(|url| host_port(url));
        addresses.any(|address| wanted_addresses.contains(&address))
    };
    let clusters: BTreeSet<_> = candidates
        .iter()
        .filter(|candidate| is_wanted_member(candidate))
        .map(|candidate| &candidate.cluster_id)
        .collect();
    if clusters.len() == 1 {
        candidates.iter().position(is_wanted_member)
    } else {
        None
    }
}

/// IDs of the recorded clusters that answer.
fn recorded_among<'a>(candidates: &'a [Candidate], recorded: &BTreeSet<String>) -> Vec<&'a str> {
    let ids: BTreeSet<_> = candidates
        .iter()
        .map(|candidate| candidate.cluster_id.as_str())
        .collect();
    ids.into_iter().filter(|id| recorded.contains(*id)).collect()
}

fn describe_other_clusters(candidates: &[Candidate], recorded: &BTreeSet<String>) -> String {
    let mut parts: Vec<_> = candidates
        .iter()
        .map(|candidate| format!("{} is in cluster {}", candidate.url, candidate.cluster_id))
        .collect();
    parts.push(if recorded.is_empty() {
        "no cluster of this Etcd is recorded".to_owned()
    } else {
        let recorded: Vec<_> = recorded.iter().map(String::as_str).collect();
        format!("this Etcd's cluster is {}", recorded.join(" or "))
    });
    if recorded_among(candidates, recorded).len() > 1 {
        parts.push("its members are in more than one cluster, and a person has to choose one".to_owned());
    }
    parts.join(", ")
}

/// The running cluster that a data directory belongs to.
pub(super) enum ClusterOfData {
    ListsMember(RunningCluster),
    /// A majority of the cluster's voters answers, and none of them lists the member any more.
    MemberRemoved(RunningCluster),
}

/// Finds the cluster of a data directory among the answers; `None` if too few of its members answer.
pub(super) fn find_cluster_of_data(
    clusters: Vec<RunningCluster>,
    data_dir: &DataDir,
) -> Option<ClusterOfData> {
    let (Some(Id(cluster_id)), Some(Id(member_id))) = (data_dir.cluster_id, data_dir.member_id) else {
        return None;
    };
    let mut answers: Vec<_> = clusters
        .into_iter()
        .filter(|cluster| cluster.id == cluster_id)
        .collect();
    let voters = |cluster: &RunningCluster| {
        let members = cluster.members.iter();
        members.filter(|member| !member.is_learner()).count()
    };
    let quorum = majority(answers.iter().map(voters).max().unwrap_or(0));
    let lists_member =
        |cluster: &RunningCluster| cluster.members.iter().any(|listed| listed.id() == member_id);
    if let Some(index) = answers.iter().position(lists_member) {
        return Some(ClusterOfData::ListsMember(answers.swap_remove(index)));
    }
    if answers.len() < quorum {
        return None;
    }
    answers.pop().map(ClusterOfData::MemberRemoved)
}

#[cfg(test)]
mod tests {
    use api::steward::ClusterMember;

    use super::*;

    fn candidate(cluster_id: &str, peer_url: &str) -> Candidate {
        Candidate {
            cluster_id: cluster_id.into(),
            url: format!("http://{cluster_id}:2379"),
            peer_urls: vec![peer_url.into()],
        }
    }

    #[test]
    fn selects_only_this_etcds_cluster() {
        let wanted = ClusterConfig {
            members: vec![ClusterMember {
                peer_urls: vec!["https://t1-0.lab:2380".into()],
                ..ClusterMember::default()
            }],
            ..ClusterConfig::default()
        };
        let (a, b) = (
            candidate("a", "https://t1-0.lab:2380"),
            candidate("b", "http://other:2380"),
        );
        // TLS was just switched on.
        let plain = candidate("a", "http://t1-0.lab:2380");
        let c = candidate("c", "https://t1-0.lab:2380");
        for (candidates, recorded, expected) in [
            (vec![a.clone()], "", Some(0)),
            (vec![plain], "", Some(0)),
            (vec![b.clone()], "", None),
            (vec![b.clone(), a.clone()], "", Some(1)),
            // Members of this Etcd are in two clusters: only a record can tell which one is right.
            (vec![a.clone(), c.clone()], "", None),
            (vec![a.clone(), c.clone()], "c", Some(1)),
            (vec![a.clone(), c.clone()], "a c", None),
            (vec![a.clone(), a.clone()], "a c", Some(0)),
            (vec![b.clone(), c], "a c", Some(1)),
            // A restore has made a new cluster.
            (vec![a], "before", Some(0)),
            (vec![b.clone()], "before", None),
            (vec![b], "b", Some(0)),
        ] {
            let recorded: BTreeSet<_> = recorded.split_whitespace().map(str::to_owned).collect();
            assert_eq!(
                select_candidate(&candidates, &wanted, &recorded),
                expected,
                "{candidates:?} {recorded:?}"
            );
        }
    }

    #[test]
    fn describes_other_clusters_with_the_recorded_one() {
        let recorded = BTreeSet::from(["abc".to_owned()]);
        let text = describe_other_clusters(&[candidate("def", "http://x:1")], &recorded);
        assert!(text.contains("def") && text.contains("abc"), "{text}");
        assert!(!text.contains("more than one"), "{text}");
        let both = BTreeSet::from(["abc".to_owned(), "def".to_owned()]);
        let candidates = [candidate("def", "http://x:1"), candidate("abc", "http://y:1")];
        let text = describe_other_clusters(&candidates, &both);
        assert!(text.contains("in more than one cluster"), "{text}");
    }
}
