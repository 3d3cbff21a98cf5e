//! Scenarios without Kubernetes: real etcd processes, stewards and a store on loopback. IDs such as SNAP-08
//! in names and comments are explained in docs/scenarios.md.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "scenarios compare the member lists of single members, and print measurements"
)]

mod backups;
mod bootstrap;
mod certificates;
mod client_tls;
mod compaction_jobs;
mod damaged_data;
mod defragmentation;
mod deltas;
mod drills;
mod elections;
mod etcd_members;
mod etcd_options;
mod founders;
mod hanging_store;
mod history_compaction;
mod history_mismatch;
mod identity;
mod joining;
mod key_counts;
mod kube_api;
mod launcher;
mod leadership;
mod learners;
mod maintenance;
mod member;
mod membership;
mod missing_full;
mod partial_uploads;
mod peer_tls;
mod proxy;
mod quorum;
mod raised_revision;
mod read_only;
mod removals;
mod reports_in_leases;
mod restores;
mod retention;
mod rig;
mod s3_stub;
mod secondary_store;
mod security;
mod shaker;
mod shared_prefix;
mod signing;
mod slow_store;
mod snapshots;
mod traces;
mod unreadable_store;
mod versions;
mod volume_rollback;

use e2e::pki;
