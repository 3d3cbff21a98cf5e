//! The backup store of a run: a folder, or a stub of S3 over that folder, which can fail. The checkers read
//! the folder.

use anyhow::ensure;
use testkit::{
    member::Member,
    proxy::{LinkMode, Proxy},
    rig::{Rig, Setup, revisions},
    s3_stub::{S3Fault, S3Stub},
};

use crate::schedule::{StoreFault, StoreKind};

pub(crate) enum BackupStore {
    Folder,
    Server {
        stub: S3Stub,
        link: Proxy,
        /// Whether it has ever stored partial uploads, whose names don't show which revisions they have.
        had_partial_uploads: bool,
    },
}

impl BackupStore {
    pub(crate) async fn open(kind: StoreKind, rig: &mut Rig) -> anyhow::Result<Self> {
        if kind == StoreKind::Folder {
            return Ok(Self::Folder);
        }
        let stub = S3Stub::start(&rig.store()).await?;
        let link = Proxy::start(0, stub.port).await?;
        let mut backup = Setup::default().backup;
        backup["store"] = S3Stub::store_at(link.port);
        rig.change_backup(backup)?;
        let store = Self::Server {
            stub,
            link,
            had_partial_uploads: false,
        };
        rig.members
            .iter_mut()
            .for_each(|member| store.configure_member(member));
        Ok(store)
    }

    /// Gives a member the credentials for the store.
    pub(crate) fn configure_member(&self, member: &mut Member) {
        if let Self::Server { stub, .. } = self {
            member.set_env("AWS_APPLICATION_CREDENTIALS", stub.credentials());
        }
    }

    pub(crate) fn fail(&mut self, fault: StoreFault, rig: &Rig) -> anyhow::Result<()> {
        match (self, fault) {
            (Self::Folder, _) => return rig.block_store(),
            (Self::Server { link, .. }, StoreFault::Unreachable) => link.set(LinkMode::Cut),
            (Self::Server { link, .. }, StoreFault::Network(mode)) => link.set(mode),
            (
                Self::Server {
                    stub,
                    had_partial_uploads,
                    ..
                },
                StoreFault::Response(fault),
            ) => {
                *had_partial_uploads |= fault.stores_partial_uploads();
                stub.set(fault);
            }
        }
        Ok(())
    }

    /// Ends the fault.
    pub(crate) fn recover(&mut self, rig: &Rig) -> anyhow::Result<()> {
        match self {
            Self::Folder => rig.unblock_store()?,
            Self::Server { stub, link, .. } => {
                link.set(LinkMode::Open);
                stub.set(S3Fault::None);
            }
        }
        Ok(())
    }

    /// Whether the store has only a part of this snapshot.
    pub(crate) fn is_partial(&self, name: &str) -> bool {
        matches!(self, Self::Server { stub, .. } if stub.is_partial(name))
    }

    fn had_partial_uploads(&self) -> bool {
        matches!(
            self,
            Self::Server {
                had_partial_uploads: true,
                ..
            }
        )
    }

    /// The last revision that is stored: by the names of the snapshots, or by the stewards' status if there
    /// have been partial uploads.
    pub(crate) async fn last_revision(&self, rig: &Rig) -> anyhow::Result<i64> {
        let names = if self.had_partial_uploads() {
            reported_snapshots(rig).await
        } else {
            rig.snapshots()?
        };
        Ok(names.iter().map(|name| revisions(name).1).max().unwrap_or(0))
    }

    /// Number of uploads that the present fault has affected.
    pub(crate) fn affected_uploads(&self) -> usize {
        match self {
            Self::Folder => 0,
            Self::Server { stub, .. } => stub.affected_uploads(),
        }
    }

    /// Checks that no steward takes a partial upload for a backup.
    pub(crate) async fn check_reported(&self, rig: &Rig) -> anyhow::Result<()> {
        for name in reported_snapshots(rig).await {
            ensure!(
                !self.is_partial(&name),
                "{name} is reported as stored, and the store has half of it"
            );
        }
        Ok(())
    }
}

/// The newest snapshots that the stewards report. Those that are down don't count.
pub(super) async fn reported_snapshots(rig: &Rig) -> Vec<String> {
    let mut names = Vec::new();
    for member in &rig.members {
        if let Ok(status) = member.backup_status().await {
            let snapshots = [status.last_full, status.last_delta].into_iter().flatten();
            names.extend(snapshots.map(|snapshot| snapshot.name));
        }
    }
    names
}
