//! Brings objects back into a running cluster: which versions ([`Search`]), which of them can come back ([`Candidates`]), and
//! in which order ([`Plan`]).

mod candidates;
mod facts;
mod fate;
mod order;
mod plan;
mod search;
#[cfg(test)]
mod tests;

pub use self::{
    candidates::{Candidates, Cluster},
    order::Place,
    plan::Plan,
    search::{Change, Cutoffs, Search},
};

/// The most objects of one restore or List. What is known about each of them is held in memory.
pub const MAX_OBJECTS: usize = 50_000;

/// How many owners of owners are followed. References may form a cycle.
const MAX_GENERATIONS: u8 = 8;

/// Why nothing is restored. Messages get into the status of a task, so they name no object.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "the namespace of the objects doesn't exist: restore the namespace with the objects, or create it"
    )]
    NoNamespace(String),
    #[error(
        "the namespace of the objects is terminating, so Kubernetes would delete them again: wait until the \
         namespace is gone, or restore it with the objects and allow overwriting"
    )]
    TerminatingNamespace(String),
    #[error("more than {MAX_OBJECTS} objects are selected: select one namespace or kind at a time")]
    TooManyObjects,
    #[error(
        "the Namespace of the objects can't be restored: choose an earlier time or revision, restore the \
         Namespace's owner too, or create the Namespace by hand"
    )]
    BlockedNamespace { name: String, cause: String },
    #[error(
        "the API server encrypts Namespaces, so the backups don't show for certain when this deletion began: \
         specify a time or revision before the deletion, probably revision {0}"
    )]
    UnknownBeginning(i64),
    #[error(
        "the backups lack the changes just before revision {0}, so Druid can't find out when the objects were \
         deleted: check the objects' names, or specify a time or revision before the deletion"
    )]
    Gap(i64),
}
