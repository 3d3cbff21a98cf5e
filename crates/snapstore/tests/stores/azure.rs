//! Azure's API.

use crate::{common::contract::follows_rotated_secrets, test_server::TestServer};

contract!("needs an object store"; ((), TestServer::azure().config()));

#[tokio::test]
#[ignore = "needs an object store"]
async fn follows_rotated_keys() {
    let (folder, config) = TestServer::azure().config_with_own_secret();
    // A key is base64.
    follows_rotated_secrets(&config, &folder.path().join("storageKey"), "bm90IHlldCB2YWxpZA==").await;
}
