//! Members that join, leave and lead.

mod changes;
mod existing_cluster;
mod handover;
mod joining;
mod leadership;
mod learners;
mod removals;
