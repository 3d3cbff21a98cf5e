//! What an API server does with the CRDs.

mod examples;
mod server;
mod stored;
mod support;
mod validation;
