//! Google's API.

use crate::test_server::TestServer;

contract!("needs an object store"; ((), TestServer::gcs().config()));
