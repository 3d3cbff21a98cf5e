//! Ends a lock-out by creating or repairing the stewards' user without a login.
//! See docs/design/0052-users.md#ending-a-lock-out.
//!
//! etcd checks no users on its peer port. The steward proposes the Raft entries there, as a follower forwards a write.
//!
//! # Invariants
//!
//! - The changes go through the Raft log, so all members apply them at the same index, and none restarts. An edit of
//!   the databases would let members disagree on whether a write is permitted.
//! - Only the stewards' own user changes, and only in a cluster without foreign voters.
//! - Nothing is proposed unless each member runs a tested minor version of etcd. The format of the entries isn't
//!   documented, and one that a later etcd misreads would be committed on all members.
//!
//! # Example
//!
//! Somebody deletes the stewards' user with `etcdctl`, and no other login works. A steward lists the members at its own
//! member's peer port, and finds no foreign voter, and only etcd 3.6. It proposes two entries in the name of `root`: add
//! the user with the password from the Secret, and grant it the role `root`. If a proposal is lost, the next check of the
//! database finds the user still incomplete, and proposes what is missing.

use std::io;

use api::{etcd_version::EtcdVersion, steward::auth::STEWARD};
use etcd_client::Member;
use etcd_storage::auth::{Accounts, ROOT};
use futures::future::join_all;
use prost::Message;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{
    UsersError,
    changes::{self, Change, Password},
};
use crate::{
    etcd::peer_port::PeerPort,
    member::{MemberContext, foreign_voters},
};

/// Why the steward doesn't end a lock-out. The text continues "because".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the etcd-controller's setting endLockOuts is false")]
    SwitchedOff,
    #[error("doing so isn't tested with etcd {version}, which member {member} runs")]
    Untested { member: String, version: EtcdVersion },
    #[error("the version of etcd is unknown until member {0} runs")]
    UnknownVersion(String),
}

impl Refusal {
    /// The refusal that the steward knows without a request.
    pub(super) fn of_own_member(context: &MemberContext) -> Option<Self> {
        if context.connector.user.stays_locked_out {
            return Some(Self::SwitchedOff);
        }
        let version = context.etcd.version().borrow().clone();
        Self::of_version(&context.member.name, &version)
    }

    /// The refusal for the other `listed` members. Learners apply the entries too, and so does a member that is down. One
    /// that has never started has no version yet.
    async fn of_other_members(context: &MemberContext, listed: &[Member]) -> Option<Self> {
        let mut refusals = Vec::new();
        for member in listed {
            if member.name() != context.member.name && !member.client_urls().is_empty() {
                refusals.push(async move {
                    let version = version_of(context, member).await;
                    Self::of_version(member.name(), &version.unwrap_or_default())
                });
            }
        }
        join_all(refusals).await.into_iter().flatten().next()
    }

    fn of_version(member: &str, version: &str) -> Option<Self> {
        let member = member.to_owned();
        match EtcdVersion::parse(version) {
            Some(version) if version.is_tested() => None,
            Some(version) => Some(Self::Untested { member, version }),
            None => Some(Self::UnknownVersion(member)),
        }
    }
}

/// The version of a member's etcd. Its record counts only if it doesn't answer, because a steward that is locked out can't
/// update the version there.
async fn version_of(context: &MemberContext, member: &Member) -> Option<String> {
    for url in member.peer_urls() {
        if let Ok(version) = Box::pin(PeerPort::version_at(&context.connector, url)).await {
            return Some(version);
        }
    }
    let record = context.kubernetes.member(member.name()).await;
    record.ok()??.status?.etcd_version
}

/// Proposes the changes after which the stewards' user has the role `root` and `password`, or returns why it mustn't. A
/// proposal may be lost, so only the database shows whether they were applied.
pub(super) async fn unlock(
    context: &MemberContext,
    accounts: &Accounts,
    password: Password<'_>,
) -> Result<Option<Refusal>, UsersError> {
    if let Some(refusal) = Refusal::of_own_member(context) {
        return Ok(Some(refusal));
    }
    let (port, own_id, listed) = own_port(context).await?;
    if let Some(refusal) = Refusal::of_other_members(context, &listed).await {
        return Ok(Some(refusal));
    }
    let mut hash = String::new();
    if let Password::Set(password) = password {
        let (user, password) = (context.connector.user.clone(), password.to_owned());
        let hashed = spawn_blocking(move || user.hash(&password)).await;
        hash = base64_simd::STANDARD
            .encode_to_string(hashed.map_err(|aborted| UsersError::Unlock(aborted.into()))??);
    }
    let version = context.etcd.version().borrow().clone();
    for change in changes::to_enabled(accounts, password, []) {
        if let Some(request) = request(&change, &hash, accounts.state.revision) {
            warn!(
                ?change,
                "etcd refuses all of Druid's logins, so Druid restores its access through etcd's peer port"
            );
            let proposed = port.propose(own_id, &version, request.encode_to_vec()).await;
            proposed.map_err(UsersError::Unlock)?;
        }
    }
    Ok(None)
}

/// Returns this member's peer port, its ID, and all members. Fails if the cluster has foreign voters. The members are
/// listed at the peer port, because the list behind the member's status needs a login, and may be stale.
async fn own_port(context: &MemberContext) -> Result<(PeerPort, u64, Vec<Member>), UsersError> {
    let unknown = |what| UsersError::Unlock(io::Error::other(format!("{what} isn't known")));
    let cluster_id = match context.status.read(|status| status.cluster_id.clone()) {
        None => context.identity().recorded_cluster(&context.volume)?,
        reported => reported,
    };
    let cluster_id = cluster_id.ok_or_else(|| unknown("the ID of the cluster"))?;
    let mut failure = unknown("the peer URL of the member");
    for url in &context.member.peer_urls {
        let listing = async {
            let port = PeerPort::new(&context.connector, url, cluster_id.clone()).await?;
            port.members().await.map(|listed| (port, listed))
        };
        match Box::pin(listing).await {
            Ok((_, listed)) if !foreign_voters::among(context, &listed).is_empty() => {
                return Err(UsersError::ForeignVoters);
            }
            Ok((port, listed)) => {
                let own = listed.iter().find(|member| member.name() == context.member.name);
                let own_id = own.ok_or_else(|| unknown("the ID of the member"))?.id();
                return Ok((port, own_id, listed));
            }
            Err(error) => failure = UsersError::Unlock(error),
        }
    }
    Err(failure)
}

/// The Raft entry that etcd would write if the user `root` made this change. That user always has the role `root` while
/// authentication is on. `None` for any change that isn't about the stewards' user.
fn request(change: &Change<'_>, hash: &str, auth_revision: u64) -> Option<RaftRequest> {
    let (name, hashed_password) = (STEWARD.to_owned(), hash.to_owned());
    let mut request = RaftRequest {
        header: Some(Header {
            id: rand::random(),
            username: ROOT.to_owned(),
            auth_revision,
        }),
        ..RaftRequest::default()
    };
    match change {
        Change::AddUser(STEWARD, Password::Set(_)) => {
            request.add = Some(UserAdd {
                name,
                hashed_password,
            });
        }
        Change::SetPassword(STEWARD, Password::Set(_)) => {
            request.change_password = Some(UserChangePassword {
                name,
                hashed_password,
            });
        }
        Change::DeleteUser(STEWARD) => request.delete = Some(UserDelete { name }),
        Change::GrantRole(STEWARD, ROOT) => {
            let role = ROOT.to_owned();
            request.grant_role = Some(UserGrantRole { name, role });
        }
        _ => return None,
    }
    Some(request)
}

/// `etcdserverpb.InternalRaftRequest`.
#[derive(Message)]
struct RaftRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(message, optional, tag = "1100")]
    add: Option<UserAdd>,
    #[prost(message, optional, tag = "1101")]
    delete: Option<UserDelete>,
    #[prost(message, optional, tag = "1103")]
    change_password: Option<UserChangePassword>,
    #[prost(message, optional, tag = "1104")]
    grant_role: Option<UserGrantRole>,
}

/// `etcdserverpb.RequestHeader`.
#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// `etcdserverpb.AuthUserAddRequest`.
#[derive(Message)]
struct UserAdd {
    #[prost(string, tag = "1")]
    name: String,
    /// In base64.
    #[prost(string, tag = "4")]
    hashed_password: String,
}

/// `etcdserverpb.AuthUserDeleteRequest`.
#[derive(Message)]
struct UserDelete {
    #[prost(string, tag = "1")]
    name: String,
}

/// `etcdserverpb.AuthUserChangePasswordRequest`.
#[derive(Message)]
struct UserChangePassword {
    #[prost(string, tag = "1")]
    name: String,
    /// In base64.
    #[prost(string, tag = "3")]
    hashed_password: String,
}

/// `etcdserverpb.AuthUserGrantRoleRequest`.
#[derive(Message)]
struct UserGrantRole {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    role: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tested_minor_versions_get_proposals() {
        for (version, expected) in [
            ("3.5.16", ""),
            ("3.7.99", ""),
            (
                "3.4.37",
                "doing so isn't tested with etcd 3.4.37, which member t1-1 runs",
            ),
            (
                "3.8.0-alpha.0",
                "doing so isn't tested with etcd 3.8.0, which member t1-1 runs",
            ),
            (
                "4.6.0",
                "doing so isn't tested with etcd 4.6.0, which member t1-1 runs",
            ),
            ("", "the version of etcd is unknown until member t1-1 runs"),
        ] {
            let refusal = Refusal::of_version("t1-1", version).map(|refusal| refusal.to_string());
            assert_eq!(refusal.unwrap_or_default(), expected);
        }
    }
}
