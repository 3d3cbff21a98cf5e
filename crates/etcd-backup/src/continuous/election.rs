//! Says when this steward is to own the backups. That may be stale: safety rests on the [`super::fence`].

use std::sync::Arc;

use api::v1alpha1::{EtcdMemberStatus, MemberRole};
use tracing::info;

use super::{context::BackupContext, turns::Turns};
use crate::{
    backup_handle::BackupError,
    etcd::target::Target,
    member::{Status, is_locked_out},
};

pub(super) enum Election {
    /// The steward beside the leader is the owner.
    Leadership(Status),
    /// Druid doesn't run the cluster.
    Turns(Box<Turns>),
}

impl Election {
    pub(super) fn new(context: &BackupContext) -> Self {
        match &context.etcd {
            Target::Member(_) => Self::Leadership(context.status.clone()),
            Target::Endpoints(endpoints) => {
                Self::Turns(Box::new(Turns::new(context.clone(), Arc::clone(endpoints))))
            }
        }
    }

    pub(super) fn is_won(&self) -> bool {
        match self {
            Self::Leadership(status) => status.read(is_leader),
            Self::Turns(turns) => turns.has_turn(),
        }
    }

    pub(super) async fn win(&mut self) {
        match self {
            Self::Leadership(status) => wait_until(status, is_leader).await,
            Self::Turns(turns) => turns.win().await,
        }
    }

    /// Returns when the backup tasks have to stop.
    pub(super) async fn lose(&self) {
        match self {
            Self::Leadership(status) => {
                wait_until(status, |status| !is_leader(status)).await;
                info!("this member is no longer the leader, and so no longer the backup owner");
            }
            Self::Turns(turns) => turns.lose().await,
        }
    }

    /// Learns from the error with which the backup tasks have ended.
    pub(super) fn note(&mut self, error: &BackupError) {
        if let Self::Turns(turns) = self {
            turns.note(error);
        }
    }
}

async fn wait_until(status: &Status, is_met: fn(&EtcdMemberStatus) -> bool) {
    // `status` holds the sender, so this can't fail.
    let _ = status.subscribe().wait_for(is_met).await;
}

/// A steward whose login etcd refuses doesn't count as the leader, so that backups resume without a backoff when the lock-out
/// ends.
fn is_leader(status: &EtcdMemberStatus) -> bool {
    status.role == Some(MemberRole::Leader) && !is_locked_out(status)
}
