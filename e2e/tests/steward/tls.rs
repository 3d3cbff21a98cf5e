//! Certificates of peers, clients and the steward's API.

mod certificates;
mod client_tls;
mod peer_tls;
mod security;
mod snapshot_route;
