//! Where keys are read: in a store, or in the file of a full snapshot.

use std::{fs::File, path::PathBuf, sync::Arc};

use snapstore::{Encryption, SnapshotStore};

use crate::{
    restore::RemoteChain,
    snapshot::file::{Packed, chain_of},
};

#[derive(Debug, Clone)]
pub enum KeySource {
    Store(Arc<SnapshotStore>),
    File(Arc<SnapshotFile>),
}

#[derive(Debug)]
pub struct SnapshotFile {
    pub path: PathBuf,
    pub encryption: Encryption,
    /// Keeps an etcd from starting on the file.
    pub lock: File,
}

impl SnapshotFile {
    pub fn chain(&self) -> Result<RemoteChain, Packed> {
        chain_of(&self.path, self.encryption.clone()).map(RemoteChain::of_unknown_size)
    }
}
