//! Members that join, leave and lead.

mod changes;
mod joining;
mod leadership;
mod learners;
mod removals;
