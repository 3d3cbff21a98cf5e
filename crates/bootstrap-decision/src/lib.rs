//! Decides how a member gets its data before each start of etcd. Pure: the steward gathers the facts, and acts on the decision.

pub mod classify;
pub mod decision;
pub mod facts;
