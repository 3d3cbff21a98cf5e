//! The CRDs: as they are generated, as their objects are decoded, and in a real API server.

mod examples;
mod generated;
mod server;
mod stored;
mod support;
mod tolerance;
mod validation;
