//! Ends a lock-out by creating or repairing the stewards' user without a login. See docs/design/0055-access.md.
//!
//! etcd checks no users on its peer port. The steward proposes the Raft entries there, as a follower forwards a write.
//!
//! # Invariants
//!
//! - The changes go through the Raft log, so all members apply them at the same index, and none restarts. An edit of
//!   the databases would let members disagree on whether a write is permitted.
//! - Only the stewards' own user changes, and only in a cluster without foreign voters.
//!
//! # Example
//!
//! Somebody deletes the stewards' user with `etcdctl`, and no other login works. A steward lists the members at its own
//! member's peer port, and finds no foreign voter. It proposes two entries in the name of `root`: add the user with the
//! password from the Secret, and grant it the role `root`. If a proposal is lost, the next check of the database finds
//! the user still incomplete, and proposes what is missing.

use std::io;

use api::steward::auth::STEWARD;
use etcd_storage::auth::{Accounts, ROOT};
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

/// Proposes the changes after which the stewards' user has the role `root` and `password`. A proposal may be lost, so
/// only the database shows whether they were applied.
pub(super) async fn unlock(
    context: &MemberContext,
    accounts: &Accounts,
    password: Password<'_>,
) -> Result<(), UsersError> {
    let (port, own_id) = own_port(context).await?;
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
            warn!(?change, "ending a lock-out through the port for peers");
            let proposed = port.propose(own_id, &version, request.encode_to_vec()).await;
            proposed.map_err(UsersError::Unlock)?;
        }
    }
    Ok(())
}

/// Returns this member's peer port and member ID. Fails if the cluster has foreign voters. The members are listed at
/// the peer port, because the list behind the member's status needs a login, and may be stale.
async fn own_port(context: &MemberContext) -> Result<(PeerPort, u64), UsersError> {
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
                return Ok((port, own.ok_or_else(|| unknown("the ID of the member"))?.id()));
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
