//! S3 on a server of another make, which also has encryption with a customer's key.

use std::fs;

use crate::{
    common::contract::{content, full, put, read},
    test_server::TestServer,
};

// SeaweedFS creates the bucket that an administrator uploads to.
contract!(@existing_container [#[ignore = "needs an object store"]] ((), TestServer::seaweedfs().config()));
contract_with_versions!(seaweedfs);

#[tokio::test]
#[ignore = "needs an object store"]
async fn locked_objects_are_recognized() {
    super::recognizes_locked_objects(TestServer::seaweedfs()).await;
}

#[tokio::test]
#[ignore = "needs an object store"]
async fn a_binary_key_encrypts_new_snapshots_and_older_ones_still_open() {
    let (folder, config) = TestServer::seaweedfs().config_with_own_secret();
    let store = config.open_without_manifests().unwrap();
    let plain = put(&store, &full(1, 0), content(100)).await;
    let key = folder.path().join("sseCustomerKey");
    fs::write(&key, [0xff; 32]).unwrap();
    let small = put(&store, &full(2, 0), content(100)).await;
    let large = put(&store, &full(3, 0), content(9 << 20)).await;
    for (stored, size) in [(&plain, 100), (&small, 100), (&large, 9 << 20)] {
        assert!(
            read(&store, &stored.object).await == content(size),
            "{}",
            stored.name
        );
    }
    fs::remove_file(key).unwrap();
    for stored in [small, large] {
        let error = store.get(&stored.object, None).await.err().unwrap().to_string();
        assert!(error.to_lowercase().contains("encryption"), "{error}");
    }
}
