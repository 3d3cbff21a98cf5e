//! A cluster that runs, as one of its members describes it.

use std::fmt;

use etcd_client::{Client, Member, ResponseHeader, StatusResponse};
use futures::future::join_all;
use service::error_chain;

use crate::{
    bootstrap::decision::input::ListedAs,
    etcd::{
        CALL_TIMEOUT, Connector, Consistency, EtcdError, call, hex_id, host_port, is_unstarted_learner,
        list_members,
    },
    member::{MemberContext, quorum::Voters},
};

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
    pub(in crate::bootstrap) answered_by: u64,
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
        write!(f, "cluster {} of {} members", hex_id(self.id), self.members.len())
    }
}

impl RunningCluster {
    /// Asks the member at a client URL. It only answers if it has a quorum.
    pub(in crate::bootstrap) async fn query(connector: &Connector, url: &str) -> Result<Self, EtcdError> {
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

    /// A learner that this member added before peer TLS was switched. It has never started, and can't any more.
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

    pub(in crate::bootstrap) fn listed_as(&self, context: &MemberContext) -> ListedAs {
        let is_own = |url: &String| {
            context
                .member
                .peer_urls
                .iter()
                .any(|own| host_port(own) == host_port(url))
        };
        match self.own_entry(context) {
            None => ListedAs::NotListed,
            // A member of the existing cluster has the same name, and a rejoin would remove it.
            Some(member) if context.existing_cluster.is_some() && !member.peer_urls().iter().any(is_own) => {
                ListedAs::OtherCluster
            }
            Some(member) if !member.client_urls().is_empty() => ListedAs::Started,
            Some(member) if member.is_learner() => ListedAs::UnstartedLearner,
            Some(_) => ListedAs::UnstartedVoter,
        }
    }

    /// Refreshes the member list, and checks that the other voters have a quorum without this member. If not,
    /// the error says what is missing.
    ///
    /// With such a quorum the member can be removed however many other voters are down: removing a voter that
    /// doesn't run never costs the quorum, and etcd applies one membership change at a time.
    pub(in crate::bootstrap) async fn confirm_quorum_without(
        &mut self,
        context: &MemberContext,
    ) -> Result<(), String> {
        let listed = list_members(&mut self.client.clone(), Consistency::Quorum).await;
        if let Ok(listed) = &listed {
            self.members = listed.members().to_vec();
        }
        let others = Voters {
            total: self.other_voters(context).count(),
            serving: self.other_voter_statuses(context).await.len(),
        };
        match listed {
            Ok(_) if others.have_quorum() => Ok(()),
            Ok(_) => Err(format!("{self}, without this member: {others}")),
            Err(error) => Err(format!(
                "{self}, without this member: {others}; {}",
                error_chain(&error)
            )),
        }
    }

    /// The statuses of the other voters that answer and know a leader.
    pub(in crate::bootstrap) async fn other_voter_statuses(
        &self,
        context: &MemberContext,
    ) -> Vec<StatusResponse> {
        let queries = self.other_voters(context).map(|voter| async {
            let mut client = context.connector.remote(voter.client_urls()).await.ok()?;
            let status = call("status", CALL_TIMEOUT, client.status()).await.ok()?;
            let is_same = status
                .header()
                .is_some_and(|header| header.cluster_id() == self.id);
            (is_same && status.leader() != 0).then_some(status)
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    fn other_voters(&self, context: &MemberContext) -> impl Iterator<Item = &Member> {
        let own_id = self.own_entry(context).map(Member::id);
        let members = self.members.iter();
        members.filter(move |member| Some(member.id()) != own_id && !member.is_learner())
    }
}
