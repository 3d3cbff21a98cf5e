//! The CRDs: as they are generated, and as their objects are decoded.

mod examples;
mod generated;
mod metadata;
mod tolerance;
