//! Fencing for the store: decides whether this steward may complete an upload or delete an object. The fencing token is
//! the Raft term, so no lock has to be written into the user's keyspace.
//!
//! # Invariants
//!
//! - A check of [`Fence::Term`] passes only if this member leads, with a quorum, in the term in which the fence was
//!   created. A leader that is cut off still reports itself as the leader for a while, so a linearizable read has to
//!   prove the quorum.
//! - A leader that was elected again fails its old fence, because another owner may have written in between.
//! - The store doesn't know the term, so one request can race with a change of the leader after its check. An upload
//!   that wins this race is harmless: it is an intact snapshot of committed revisions, and overwrites nothing.
//!
//! # Example
//!
//! `etcd-0` creates a fence in term 7, and begins a long upload. `etcd-1` leads in term 8, and `etcd-0` again in term
//! 9. When all bytes are sent, the check finds term 9 instead of 7. The upload is canceled before the object becomes
//! visible.

use std::sync::Arc;

use etcd_client::ResponseHeader;
use etcd_storage::validate::StoredDatabase;

use crate::{
    backup_handle::BackupError,
    etcd::{CALL_TIMEOUT, Connector, call, revision, session::Session},
};

/// The condition that must still hold when a write to the store takes effect.
#[derive(Clone)]
pub(super) enum Fence {
    /// This member leads in this Raft term.
    Term {
        session: Session,
        term: u64,
        /// Set for a final snapshot: the cluster must not have gone beyond this revision.
        final_revision: Option<i64>,
    },
    /// etcd has stopped, and can't start while this value holds the lock of its database. This fence always passes.
    Stopped(Arc<StoredDatabase>),
}

impl std::fmt::Debug for Fence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fence").finish_non_exhaustive()
    }
}

impl Fence {
    /// A fence for the current term. Fails unless this member leads.
    pub(super) async fn new(connector: &Connector) -> Result<Self, BackupError> {
        let session = Session::local(connector).await?;
        let term = confirm_leadership(&session).await?.term;
        Ok(Self::Term {
            session,
            term,
            final_revision: None,
        })
    }

    /// Makes the fence fail as soon as anything is written after `revision`.
    pub(super) fn end_at(&mut self, revision: i64) {
        if let Self::Term { final_revision, .. } = self {
            *final_revision = Some(revision);
        }
    }

    /// Fails unless the fence still holds. Returns the cluster's revision.
    pub(super) async fn check(&self) -> Result<i64, BackupError> {
        let (session, term, final_revision) = match self.clone() {
            Self::Term {
                session,
                term,
                final_revision,
            } => (session, term, final_revision),
            Self::Stopped(database) => return Ok(database.revision),
        };
        let current = confirm_leadership(&session).await?;
        let cluster = current.revision;
        match final_revision {
            _ if current.term != term => Err(BackupError::NotLeader),
            Some(snapshot) if cluster > snapshot => Err(BackupError::StillWritten { snapshot, cluster }),
            _ => Ok(cluster),
        }
    }
}

/// The Raft term in which this member leads, and the cluster's revision.
struct Leadership {
    term: u64,
    revision: i64,
}

/// Confirms with a linearizable read that there is a quorum, and then that this member leads it.
async fn confirm_leadership(session: &Session) -> Result<Leadership, BackupError> {
    let read = session.request(|mut client| async move {
        let revision = revision(&mut client).await?;
        // The order matters: a status from before the read could show a term that was already over when the quorum
        // answered.
        let status = call("status of etcd", CALL_TIMEOUT, client.status()).await?;
        Ok((revision, status))
    });
    let (revision, status) = read.await?;
    let own = status.header().map_or(0, ResponseHeader::member_id);
    if own != 0 && status.leader() == own {
        Ok(Leadership {
            term: status.raft_term(),
            revision,
        })
    } else {
        Err(BackupError::NotLeader)
    }
}
