//! The stores and keys as this pod has them. They lag behind the Etcd: the content of a Secret arrives with the kubelet's next
//! sync, and another Secret only with the next pod.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use api::{
    backup_access::{BackupAccess, SecretData, SecretRole},
    v1alpha1::{BackupSecrets, BackupSpec},
};

/// The Secrets that are mounted into this pod. Each method reads the files again, which are few and small.
#[derive(Debug, Clone, Default)]
pub struct Mounts {
    /// `spec.backup`, in which the stores have the names of the pod's Secrets.
    pub spec: BackupSpec,
    /// Where the Secrets are mounted.
    pub paths: BTreeMap<SecretRole, PathBuf>,
}

impl Mounts {
    pub(crate) fn secrets(&self) -> BackupSecrets {
        BackupSecrets::new(&self.spec, |role| {
            self.paths.get(&role).map_or_default(|path| read(path))
        })
    }

    pub(crate) fn primary(&self) -> Option<BackupAccess> {
        self.spec.access(Some(&self.secrets()))
    }

    pub(crate) fn secondary(&self) -> Option<BackupAccess> {
        self.spec.secondary_access(Some(&self.secrets()))
    }
}

/// Reads the files of a folder, or a single file. Unreadable files are left out, because the store reports them.
fn read(path: &Path) -> SecretData {
    let files = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![path.to_owned()],
    };
    let entry = |file: PathBuf| Some((file.file_name()?.to_str()?.to_owned(), fs::read(&file).ok()?));
    files.into_iter().filter_map(entry).collect()
}
