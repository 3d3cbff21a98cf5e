//! Limits that both the controllers, which check settings, and the stewards, which apply them, have to know.

/// The most objects in one listing of a store. A week of deltas of one second has 1.2 million, with their manifests.
pub const MAX_LISTED_OBJECTS: usize = 1_500_000;
