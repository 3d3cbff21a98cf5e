//! The actions of a plan: calls to stewards and changes of claims that have to succeed before the objects may change.
//!
//! The plan's `Layout` withholds each change that the cluster isn't prepared for. An action prepares the cluster, and
//! then writes that change into the layout. Each reconcile plans anew, so all actions have to be idempotent.

pub(crate) mod foreign_voters;
pub(crate) mod hibernation;
pub(crate) mod membership;
pub(crate) mod replacement;
pub(crate) mod resize;
pub(crate) mod version;
