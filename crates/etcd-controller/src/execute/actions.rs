//! The actions of a plan: what stewards have to do, and what happens to claims, before the objects may change.

pub(crate) mod foreign_voters;
pub(crate) mod hibernation;
pub(crate) mod membership;
pub(crate) mod replacement;
pub(crate) mod resize;
pub(crate) mod version;
