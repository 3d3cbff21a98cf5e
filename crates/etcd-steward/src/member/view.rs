//! One view of a cluster's members, for all that take one of them out of service: restarts, defragmentations, removals and
//! rejoins.
//!
//! - A member **serves** if it votes in this cluster, and completes a linearizable read. That proves a leader with a quorum,
//!   and that the member has applied all that was committed. Naming a leader proves neither: a follower that is cut off keeps
//!   naming the one that it has lost.
//! - The others **have a quorum without** a member if those that serve are a majority of the voters that remain.
//! - Of the followers that serve, the one that has applied the most **leads next**.

use std::{cmp::Reverse, time::Duration};

use etcd_client::{Client, GetOptions, Member, ResponseHeader, StatusResponse};
use futures::future::join_all;

use super::quorum::Voters;
use crate::etcd::{CALL_TIMEOUT, Connector, EtcdError, call, hex_id};

/// Why a member doesn't serve.
#[derive(Debug)]
pub enum NotServing {
    NotStarted,
    Learner,
    /// It knows no leader, or what answers at its address is of another cluster.
    NoLeader,
    /// It doesn't read its database for so long, as during a defragmentation.
    Busy(Duration),
    /// It reads its database, but completes no linearizable read.
    Behind,
    Failed(EtcdError),
}

/// A connection to one member alone, and the member's status from when it was made.
pub struct ConnectedMember {
    pub name: String,
    pub id: u64,
    pub status: StatusResponse,
    /// The first of its client URLs.
    pub url: String,
    pub client: Client,
}

impl std::fmt::Debug for ConnectedMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectedMember")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl ConnectedMember {
    /// Fails unless the member votes in the cluster, and names a leader.
    async fn connect(connector: &Connector, cluster_id: u64, member: &Member) -> Result<Self, NotServing> {
        let url = member.client_urls().first().ok_or(NotServing::NotStarted)?;
        if member.is_learner() {
            return Err(NotServing::Learner);
        }
        let mut client = connector.member(member).await.map_err(NotServing::Failed)?;
        let status = call("status", CALL_TIMEOUT, client.status())
            .await
            .map_err(NotServing::Failed)?;
        if status.leader() == 0 || status.header().map(ResponseHeader::cluster_id) != Some(cluster_id) {
            return Err(NotServing::NoLeader);
        }
        Ok(Self {
            name: member.name().to_owned(),
            id: member.id(),
            status,
            url: url.clone(),
            client,
        })
    }

    async fn check_reads(&self) -> Result<(), NotServing> {
        let linearizable = self.read(GetOptions::new());
        match tokio::join!(linearizable, self.read_database()) {
            (_, Err(EtcdError::Timeout { after, .. })) => Err(NotServing::Busy(after)),
            (Err(EtcdError::Timeout { .. }), _) => Err(NotServing::Behind),
            // etcd checks rights and alarms only after the quorum has confirmed the read.
            (Err(error), _) if !error.is_refusal_with_quorum() && !error.is_unauthenticated() => {
                Err(NotServing::Failed(error))
            }
            _ => Ok(()),
        }
    }

    /// A serializable read, which the member answers from its own database.
    pub async fn read_database(&self) -> Result<(), EtcdError> {
        self.read(GetOptions::new().with_serializable()).await
    }

    async fn read(&self, options: GetOptions) -> Result<(), EtcdError> {
        let mut client = self.client.clone();
        let reading = client.get("\0", Some(options.with_count_only()));
        call("read the database", CALL_TIMEOUT, reading).await.map(drop)
    }

    pub fn is_leader(&self) -> bool {
        self.id == self.status.leader()
    }
}

/// A member that was asked.
#[derive(Debug)]
pub struct Asked {
    /// Its ID if it has never started.
    pub name: String,
    id: u64,
    is_voter: bool,
    /// Also of a member that names a leader, but doesn't serve.
    pub status: Option<StatusResponse>,
    pub serving: Result<ConnectedMember, NotServing>,
}

#[derive(Debug)]
pub struct MemberView {
    pub members: Vec<Asked>,
}

impl MemberView {
    /// Asks members that the cluster with this ID lists, all at once.
    pub async fn query(connector: &Connector, cluster_id: u64, listed: &[Member]) -> Self {
        let queries = listed.iter().map(|member| ask(connector, cluster_id, member));
        Self {
            members: join_all(queries).await,
        }
    }

    pub fn serving(&self) -> impl Iterator<Item = &ConnectedMember> {
        self.members
            .iter()
            .filter_map(|member| member.serving.as_ref().ok())
    }

    /// The voters that remain without the member with this ID.
    pub fn without(&self, id: u64) -> Voters {
        let voters = self
            .members
            .iter()
            .filter(|member| member.is_voter && member.id != id);
        Voters {
            total: voters.count(),
            serving: self.serving().filter(|member| member.id != id).count(),
        }
    }
}

async fn ask(connector: &Connector, cluster_id: u64, member: &Member) -> Asked {
    let (status, serving) = match ConnectedMember::connect(connector, cluster_id, member).await {
        Ok(connected) => (
            Some(connected.status.clone()),
            connected.check_reads().await.map(|()| connected),
        ),
        Err(cause) => (None, Err(cause)),
    };
    Asked {
        name: if member.name().is_empty() {
            hex_id(member.id())
        } else {
            member.name().to_owned()
        },
        id: member.id(),
        is_voter: !member.is_learner(),
        status,
        serving,
    }
}

/// Who of these members, which serve, leads next. Names break ties, because scaling in removes the last ones.
pub fn successor<'a>(serving: impl IntoIterator<Item = &'a ConnectedMember>) -> Option<&'a ConnectedMember> {
    let followers = serving.into_iter().filter(|member| !member.is_leader());
    followers.min_by_key(|member| (Reverse(member.status.raft_applied_index()), &member.name))
}

/// The ID of the cluster that a list of members is of.
pub fn cluster_of(listed: &etcd_client::MemberListResponse) -> u64 {
    listed.header().map_or(0, ResponseHeader::cluster_id)
}
