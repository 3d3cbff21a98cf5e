//! Says when this steward is to own the backups. That may be stale: safety rests on the [`super::fence`].

use std::sync::Arc;

use tracing::info;

use super::{
    context::{BackupContext, Cluster},
    member::Member,
    turns::Turns,
};
use crate::continuous::handle::BackupError;

pub(super) enum Election {
    /// The steward beside the leader is the owner.
    Leadership(Arc<dyn Member>),
    /// Druid doesn't run the cluster.
    Turns(Box<Turns>),
}

impl Election {
    pub(super) fn new(context: &BackupContext) -> Self {
        match &context.cluster {
            Cluster::Managed(member) => Self::Leadership(Arc::clone(member)),
            Cluster::Standalone(endpoints) => {
                Self::Turns(Box::new(Turns::new(context.clone(), Arc::clone(endpoints))))
            }
        }
    }

    pub(super) fn is_won(&self) -> bool {
        match self {
            Self::Leadership(member) => member.leads(),
            Self::Turns(turns) => turns.has_turn(),
        }
    }

    pub(super) async fn win(&mut self) {
        match self {
            Self::Leadership(member) => member.until_leads(true).await,
            Self::Turns(turns) => turns.win().await,
        }
    }

    /// Returns when the backup tasks have to stop.
    pub(super) async fn lose(&self) {
        match self {
            Self::Leadership(member) => {
                member.until_leads(false).await;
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
