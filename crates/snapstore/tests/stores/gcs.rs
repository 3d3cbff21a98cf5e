//! Google's API.

use crate::test_server::TestServer;

contract!("needs an object store"; ((), TestServer::gcs().config()));

#[tokio::test]
#[ignore = "needs an object store"]
async fn the_endpoint_may_have_the_path_of_the_api() {
    for path in ["/storage/v1/", "/storage/v1/b"] {
        let mut config = TestServer::gcs().config();
        config.endpoint.as_mut().unwrap().push_str(path);
        crate::common::contract::lists_and_reads_what_was_put(&config.open_without_manifests().unwrap())
            .await;
    }
}
