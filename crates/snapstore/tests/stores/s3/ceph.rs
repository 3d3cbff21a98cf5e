//! S3 on Ceph's radosgw. It ignores `If-None-Match` for uploads in parts, and for all uploads that make a new version.
//! So only the order of versions can decide between two large uploads at the same time.

use crate::test_server::TestServer;

contract!(@existing_container [#[ignore = "needs an object store"]] ((), TestServer::ceph().config());
    one_of_two_small_uploads_wins_and_large_ones_are_not_mixed);
contract!(@tests [#[ignore = "needs an object store"]] ((), TestServer::ceph().config());
    config => uploads_create_no_container);
contract_with_versions!(ceph: versioned Versioned, locked Locked);

mod suspended {
    use crate::{s3::BucketKind, test_server::TestServer};

    contract!(@existing_container [#[ignore = "needs an object store"]]
        ((), BucketKind::Suspended.create(&TestServer::ceph()).await);
        one_of_two_small_uploads_wins_and_large_ones_are_not_mixed);
}

tests_on!(ceph);
tests_on!(ceph: a_binary_key_encrypts_new_snapshots_and_older_ones_still_open);
