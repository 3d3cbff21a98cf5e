//! Asks other members' etcds which cluster they run, and how that cluster lists this member. Only a member that
//! completes a linearizable read counts, so a stale member list never leads to a removal or a join.

use std::{fmt, time::Duration};

use api::v1alpha1::EtcdSpec;
use bootstrap_decision::{
    decision::input::ListedAs,
    facts::{ClusterView, OtherVoters},
};
use etcd_client::{Client, Member, ResponseHeader, StatusResponse};
use futures::future::join_all;
use nix::sys::statvfs::statvfs;
use process_basics::error_chain;
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::{
    etcd::{Connector, Consistency, EtcdError, hex_id, host_port, is_unstarted_learner, list_members},
    member::{MemberContext, view::MemberView},
};

/// Asks all other wanted members at once, and returns an entry for each that answers with a quorum. Members at whose
/// address nothing listens are skipped without waiting for `limit`.
pub(super) async fn query_peers(context: &MemberContext, limit: Duration) -> Vec<RunningCluster> {
    // The member's record says whether it serves with TLS. A slow API server must not use up the time for the query.
    let record_limit = limit / 3;
    let queries = context.other_members().map(|member| async move {
        if !context.connector.is_listening(member.client_urls.first()?).await {
            return None;
        }
        let urls = context.serving_urls(member, record_limit).await;
        let answer = query_within(context, urls.first()?, limit).await;
        answer
            .inspect_err(|error| debug!(error, "no answer from a member"))
            .ok()
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Asks members that aren't this Etcd's at their client URLs, all at once.
pub(super) async fn query_foreign(
    context: &MemberContext,
    urls: &[String],
    limit: Duration,
) -> Vec<Result<RunningCluster, String>> {
    join_all(urls.iter().map(|url| query_within(context, url, limit))).await
}

async fn query_within(context: &MemberContext, url: &str, limit: Duration) -> Result<RunningCluster, String> {
    let answer = timeout(limit, RunningCluster::query(&context.connector, url)).await;
    answer
        .map_err(|_| format!("{url} doesn't answer"))?
        .map_err(|error| format!("{url}: {}", error_chain(&error)))
}

/// A cluster with a quorum, as one of its members describes it.
pub(in crate::bootstrap) struct RunningCluster {
    /// The cluster's ID.
    pub(in crate::bootstrap) id: u64,
    /// All members that the cluster lists.
    pub(in crate::bootstrap) members: Vec<Member>,
    /// A connection to the member that answered.
    pub(in crate::bootstrap) client: Client,
    /// Client URL of the member that answered.
    pub(in crate::bootstrap) url: String,
    /// ID of the member that answered.
    answered_by: u64,
}

impl fmt::Debug for RunningCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningCluster")
            .field("id", &self.id)
            .field("members", &self.members)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for RunningCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cluster {} of {}",
            hex_id(self.id),
            plain_text::counted(self.members.len(), "member")
        )
    }
}

impl RunningCluster {
    /// Asks the member at a client URL. It only answers if it has a quorum.
    async fn query(connector: &Connector, url: &str) -> Result<Self, EtcdError> {
        let mut client = connector.remote(&[url]).await?;
        let listed = list_members(&mut client, Consistency::Quorum).await?;
        Ok(Self {
            id: listed.header().map_or(0, ResponseHeader::cluster_id),
            members: listed.members().to_vec(),
            client,
            url: url.to_owned(),
            answered_by: listed.header().map_or(0, ResponseHeader::member_id),
        })
    }

    /// The cluster's entry for this member. A member that has never started has no name there, only peer
    /// URLs.
    pub(in crate::bootstrap) fn own_entry(&self, context: &MemberContext) -> Option<&Member> {
        let own = &context.member;
        let by_name = self.members.iter().find(|member| member.name() == own.name);
        by_name.or_else(|| {
            let has_own_url = |member: &&Member| {
                member.name().is_empty() && member.peer_urls().iter().any(|url| own.peer_urls.contains(url))
            };
            self.members.iter().find(has_own_url)
        })
    }

    /// Finds a learner that this member added before peer TLS was switched: it has this member's address, but the other
    /// scheme. That learner has never started, and can't start with the current configuration.
    pub(in crate::bootstrap) fn own_learner_with_other_scheme(
        &self,
        context: &MemberContext,
    ) -> Option<&Member> {
        let own_urls = &context.member.peer_urls;
        let addresses: Vec<_> = own_urls.iter().filter_map(|url| host_port(url)).collect();
        let has_own_address =
            |url: &String| host_port(url).is_some_and(|address| addresses.contains(&address));
        self.members.iter().find(|member| {
            let urls = member.peer_urls();
            is_unstarted_learner(member)
                && urls.iter().any(has_own_address)
                && !urls.iter().any(|url| own_urls.contains(url))
        })
    }

    /// Describes the cluster for the decision.
    pub(super) fn view(&self, context: &MemberContext) -> ClusterView {
        let wanted = context
            .cluster
            .members
            .iter()
            .flat_map(|member| &member.peer_urls);
        let wanted: Vec<_> = wanted.filter_map(|url| host_port(url)).collect();
        let answering = self
            .members
            .iter()
            .filter(|member| member.id() == self.answered_by);
        let mut addresses = answering
            .flat_map(Member::peer_urls)
            .filter_map(|url| host_port(url));
        let existing = context.existing_cluster.as_ref();
        let is_named = |member: &Member| {
            existing.is_some_and(|existing| existing.has_member(member.name(), member.peer_urls()))
        };
        let describe = |member: &Member| format!("{} at {}", member.name(), member.peer_urls().join(" and "));
        ClusterView {
            id: hex_id(self.id),
            url: self.url.clone(),
            is_from_wanted_member: addresses.any(|address| wanted.contains(&address)),
            is_named_in_spec: self.members.iter().any(is_named),
            listed_as: self.listed_as(context),
            members: self
                .members
                .iter()
                .map(|member| (member.id(), describe(member)))
                .collect(),
            voters: self.members.iter().filter(|member| !member.is_learner()).count(),
        }
    }

    /// How the cluster lists this member. etcd publishes a member's client URLs only once it has started.
    fn listed_as(&self, context: &MemberContext) -> ListedAs {
        let is_own = |url: &String| {
            context
                .member
                .peer_urls
                .iter()
                .any(|own| host_port(own) == host_port(url))
        };
        match self.own_entry(context) {
            None => ListedAs::NotListed,
            // The entry is a different member of the same name, in the cluster that this Etcd joins. A rejoin would
            // remove that member.
            Some(member) if context.existing_cluster.is_some() && !member.peer_urls().iter().any(is_own) => {
                ListedAs::OtherCluster
            }
            Some(member) if !member.client_urls().is_empty() => ListedAs::Started,
            Some(member) if member.is_learner() => ListedAs::UnstartedLearner,
            Some(_) => ListedAs::UnstartedVoter,
        }
    }

    /// With such a quorum, this member can be removed however many other voters are down: removing a voter that doesn't
    /// run never costs the quorum, and etcd applies one membership change at a time.
    /// See docs/design/0005-member-startup.md#rejoining.
    pub(super) async fn ask_other_voters(&mut self, context: &MemberContext) -> OtherVoters {
        let listed = list_members(&mut self.client.clone(), Consistency::Quorum).await;
        if let Ok(listed) = &listed {
            self.members = listed.members().to_vec();
        }
        let own_id = self.own_entry(context).map_or(0, Member::id);
        let mut asked = self.members.clone();
        asked.retain(|member| member.id() != own_id);
        let view = MemberView::query(&context.connector, self.id, &asked).await;
        let others = view.without(own_id);
        let statuses: Vec<_> = view
            .members
            .into_iter()
            .filter_map(|member| member.status)
            .collect();
        let is_leader = |status: &&StatusResponse| {
            status
                .header()
                .is_some_and(|header| header.member_id() == status.leader())
        };
        OtherVoters {
            missing_quorum: match listed {
                Ok(_) if others.have_quorum() => None,
                Ok(_) => Some(format!("{self}, without this member: {others}")),
                Err(error) => Some(format!(
                    "{self}, without this member: {others}; {}",
                    error_chain(&error)
                )),
            },
            missing_room: missing_room(context, &statuses),
            applied_index: statuses.iter().map(StatusResponse::raft_applied_index).max(),
            commit_index: statuses.iter().find(is_leader).map(StatusResponse::raft_index),
        }
    }
}

/// Says how much room is missing to rejoin while the old data is kept. `None` if the largest database of the others and
/// a new WAL fit on the volume.
fn missing_room(context: &MemberContext, others: &[StatusResponse]) -> Option<String> {
    let db_size = others.iter().map(StatusResponse::db_size).max().unwrap_or(0);
    let needed = u64::try_from(db_size).unwrap_or(0) + EtcdSpec::NEW_LOG_SIZE;
    let free = match statvfs(&context.volume) {
        Ok(stat) => stat.blocks_available().saturating_mul(stat.fragment_size()),
        Err(error) => {
            warn!(%error, "failed to read how much room the volume has");
            0
        }
    };
    (free < needed).then(|| {
        format!(
            "the volume has {} MiB left, but the member needs {} MiB to rejoin while it keeps the old data",
            free >> 20,
            needed >> 20
        )
    })
}
