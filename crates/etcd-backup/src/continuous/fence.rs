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
//! - Stewards of a cluster that Druid doesn't run take [turns](super::turns) whoever leads. A check of [`Fence::Quorum`] passes
//!   only if the member has a quorum, and its cluster wasn't replaced or set back.
//!
//! # Example
//!
//! `etcd-0` creates a fence in term 7, and begins a long upload. `etcd-1` leads in term 8, and `etcd-0` again in term
//! 9. When all bytes are sent, the check finds term 9 instead of 7. The upload is canceled before the object becomes
//! visible.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use etcd_storage::validate::StoredDatabase;

use crate::{
    continuous::handle::BackupError,
    etcd::{answer::Answer, session::Session, target::Target},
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
    /// The member has a quorum in this cluster, whose revision is at least the highest that a check has seen.
    Quorum {
        session: Session,
        cluster: u64,
        revision: Arc<AtomicI64>,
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
    /// A fence for the current term. Fails unless this steward's member leads, or, if it has none, etcd has a quorum.
    pub(super) async fn new(etcd: &Target) -> Result<Self, BackupError> {
        let session = Session::open(etcd).await?;
        let answer = session.request(Answer::ask).await?;
        match etcd {
            Target::Member(_) if answer.is_leader => Ok(Self::Term {
                session,
                term: answer.raft_term,
                final_revision: None,
            }),
            Target::Member(_) => Err(BackupError::NotLeader),
            Target::Endpoints(_) => Ok(Self::Quorum {
                session,
                cluster: answer.cluster,
                revision: Arc::new(answer.revision.into()),
            }),
        }
    }

    /// Makes the fence fail as soon as anything is written after `revision`.
    pub(super) fn end_at(&mut self, revision: i64) {
        if let Self::Term { final_revision, .. } = self {
            *final_revision = Some(revision);
        }
    }

    /// Fails unless the fence still holds. Returns the cluster's revision.
    pub(super) async fn check(&self) -> Result<i64, BackupError> {
        match self {
            Self::Term {
                session,
                term,
                final_revision,
            } => {
                let current = session.request(Answer::ask).await?;
                let cluster = current.revision;
                match *final_revision {
                    _ if !current.is_leader || current.raft_term != *term => Err(BackupError::NotLeader),
                    Some(snapshot) if cluster > snapshot => {
                        Err(BackupError::StillWritten { snapshot, cluster })
                    }
                    _ => Ok(cluster),
                }
            }
            Self::Quorum {
                session,
                cluster,
                revision,
            } => {
                let seen = revision.load(Ordering::Relaxed);
                let current = session.request(Answer::ask).await?;
                revision.fetch_max(current.revision, Ordering::Relaxed);
                let is_same = current.cluster == *cluster && current.revision >= seen;
                is_same.then_some(current.revision).ok_or(BackupError::NotLeader)
            }
            Self::Stopped(database) => Ok(database.revision),
        }
    }
}
