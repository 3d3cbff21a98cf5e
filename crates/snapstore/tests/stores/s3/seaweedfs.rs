//! S3 on a server of another make, which also has encryption with a customer's key.

use crate::test_server::TestServer;

// SeaweedFS creates the bucket that an administrator uploads to.
contract!(@existing_container [#[ignore = "needs an object store"]] ((), TestServer::seaweedfs().config()));
contract_with_versions!(seaweedfs);
tests_on!(seaweedfs: recognizes_locked_objects, a_binary_key_encrypts_new_snapshots_and_older_ones_still_open);
