//! Asks the cluster that `spec.etcd.bootstrapWithExistingCluster` names.

use std::{collections::BTreeSet, time::Duration};

use etcd_client::Member;
use futures::future::join_all;
use service::error_chain;
use tokio::time::timeout;

use super::running_cluster::RunningCluster;
use crate::{
    etcd::{CALL_TIMEOUT, hex_id},
    member::MemberContext,
};

/// The answers of the endpoints that lead to the right cluster. Once members of this Etcd are in a `known` cluster, no other
/// is right: after a recovery, the one that they had joined may still run.
pub(super) async fn query(
    context: &MemberContext,
    known: &BTreeSet<String>,
    limit: Duration,
    notes: &mut Vec<String>,
) -> Vec<RunningCluster> {
    let Some(existing) = &context.existing_cluster else {
        return Vec::new();
    };
    let urls = &existing.client_endpoints;
    let answers = join_all(
        urls.iter()
            .map(|url| timeout(limit, RunningCluster::query(&context.connector, url.as_str()))),
    )
    .await;
    let is_named = |member: &Member| existing.has_member(member.name(), member.peer_urls());
    let is_right = |cluster: &RunningCluster| {
        known.contains(&hex_id(cluster.id)) || (known.is_empty() && cluster.members.iter().any(is_named))
    };
    let mut clusters = Vec::new();
    for (url, answer) in urls.iter().zip(answers) {
        match answer {
            Ok(Ok(cluster)) if is_right(&cluster) => clusters.push(cluster),
            Ok(Ok(cluster)) => notes.push(format!(
                "{url} leads to another cluster, with {}",
                describe(&cluster.members)
            )),
            Ok(Err(error)) => notes.push(format!("{url}: {}", error_chain(&error))),
            Err(_) => notes.push(format!("{url} doesn't answer")),
        }
    }
    clusters
}

/// Whether the existing cluster answers, and isn't that of data which an earlier Etcd has left. A person has to choose then.
pub(super) async fn is_other_than(
    context: &MemberContext,
    data_cluster: &str,
    notes: &mut Vec<String>,
) -> bool {
    let clusters = query(context, &BTreeSet::new(), CALL_TIMEOUT, notes).await;
    let is_other = clusters.iter().any(|cluster| hex_id(cluster.id) != data_cluster);
    if is_other {
        notes.push("the data isn't of the cluster to join: delete the claims and the pods, or remove bootstrapWithExistingCluster".to_owned());
    }
    is_other
}

fn describe(members: &[Member]) -> String {
    let members = members
        .iter()
        .map(|member| format!("{} at {}", member.name(), member.peer_urls().join(" and ")));
    members.collect::<Vec<_>>().join(", ")
}
