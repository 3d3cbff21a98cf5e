//! Stores in local folders.

use snapstore::{ErrorKind, Provider, StoreConfig};
use tempfile::TempDir;

fn config() -> (TempDir, StoreConfig) {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "ns/etcd");
    (folder, config)
}

contract!(config());

/// A missing mount must not look like a cluster without backups.
#[tokio::test]
async fn a_missing_folder_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing");
    let store = StoreConfig::new(Provider::Local, missing.to_str().unwrap(), "")
        .open_without_manifests()
        .unwrap();
    assert_eq!(store.list().await.unwrap_err().kind(), ErrorKind::BucketNotFound);
}
