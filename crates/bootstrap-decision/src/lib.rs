//! Decides how a member gets its data before each start of etcd: it starts on its volume, joins the running cluster,
//! restores the backups, forms an empty cluster, or doesn't start at all.
//!
//! etcd starts on whatever is in its data directory, and forms a new cluster if that is empty. From inside a pod, a
//! first start, a restart, a lost volume and a volume that was rolled back to an earlier state look much alike. A wrong
//! guess causes split brain or loses writes, so every start goes through this one decision. The crate does no I/O and
//! reads no clock. The *steward*, the sidecar of each member, gathers the facts and carries out the decision.
//!
//! # Pipeline
//!
//! ```text
//! Facts ──classify──▶ DecisionInput ──decide──▶ Decision
//!   ▲         │
//!   │         ▼
//!   └───── Question       (the steward adds the answer, and calls again)
//! ```
//!
//! The steward checks its own volume, and then calls [`classify::next_step`] in a loop. Each call returns either the
//! decision, or a [`facts::Question`] whose answer it needs first. Asking on demand lets a healthy member start while
//! the backup store is down. After a decision to wait or refuse, the steward begins again with fresh facts, so the
//! member goes on by itself once the cause is gone.
//!
//! # Reading order
//!
//! 1. [`decision::input`] has the few enums that every situation is reduced to.
//! 2. [`decision`] maps each combination of them to a decision. Its tests list all combinations in a table.
//! 3. [`facts`] has the raw answers of the volume, Kubernetes, the other members and the store.
//! 4. [`classify`] reduces the facts to the input, and has the subtle rules. Its tests check the invariants below for
//!    combinations of facts.
//!
//! # Terms
//!
//! - An *Etcd* is the custom resource. Over its lifetime it can have several *clusters*, each with its own cluster ID:
//!   a restore, a rewind (point-in-time recovery) or a recovery from quorum loss *replaces* the cluster by a new one.
//! - A *lineage* is the ID of a cluster, with the IDs of the clusters that it has replaced. Volumes, records and
//!   backups all store one, so a replaced cluster can be recognized when its volumes come back.
//! - A *timeline* is the snapshots that one cluster has stored.
//! - The *wanted* members are those in this member's configuration. A *foreign voter* is a voter of the cluster that
//!   is no member of this Etcd, as while one Etcd joins the cluster of another.
//! - A *record* says which cluster a member was last in. Each member has one in its `EtcdMember`, and one in
//!   `identity.json` on its volume. A cluster has *formed* once a record has its ID.
//! - A *report* is what the steward of another member says is on its volume at present.
//! - Data is *inherited* if this Etcd has no record of running on it, as after the Etcd was deleted and created again.
//!
//! # Invariants
//!
//! - **No split brain.** Two clusters behind one Service would both accept writes. So a member doesn't start on the
//!   data of another cluster, and neither forms nor restores a cluster while another member may have usable data.
//!   Only the first member restores, and the others join it.
//! - **No acknowledged write is lost while a member still has it.** Intact data of a formed cluster is given up only
//!   for a cluster with a quorum, or for newer backups. Backups may lack the last writes, so they are restored only if
//!   no member has usable data. Only a recovery, which needs a person's consent, overrides this.
//! - **Unknown is never absent.** A member that doesn't answer may have the only copy of the data, and a store that
//!   can't be read may have backups. A decision that depends on their absence waits, without a timeout.
//! - **A voter never forgets.** Raft is safe only if voters remember their votes and the entries that they have
//!   acknowledged. A member that has lost either is removed from the cluster, and rejoins under a new member ID.
//! - **A replaced cluster stays replaced.** If any lineage says that a cluster was replaced, no member brings it up
//!   again, even if a majority of the volumes has its data.
//! - **Data loss is never hidden by an empty cluster**, which clients would take for their data. Once a cluster has
//!   formed, an empty one needs a person's permission.
//!
//! Availability pulls the other way: after a power failure, a cluster must not wait for its slowest member. So a member
//! whose intact data its records confirm starts unless something *contradicts* that data. This is the limit of the
//! invariants: if a majority gets old volumes, and reaches neither the API server nor a member with newer data, it sees
//! an ordinary outage and starts.
//!
//! # Example
//!
//! Members `main-0`, `main-1` and `main-2` have recorded cluster `a`, and `main-0` restarts with an empty volume.
//!
//! 1. `classify` asks for the store (it has backups), the records and reports, and the etcds of the other members.
//! 2. If `main-1` and `main-2` serve, they list `main-0` as a member that has run before. A last question confirms that
//!    they have a quorum without it, and the decision is `Rejoin`.
//! 3. If instead `main-1` reports an empty volume and `main-2` doesn't answer, the decision is
//!    `Wait(PeersUnreachable)`: `main-2` may have writes that the backups lack.
//! 4. Once `main-2` reports an empty volume too, the decision is `Restore`. That makes cluster `b`, whose lineage names
//!    `a`, and the other two join it.
//! 5. If an old volume of cluster `a` is later mounted on `main-2`, the member moves that data aside and rejoins `b`.
//!
//! `docs/reference/startup.md` lists the decision for each situation. The design records 0005 and 0013 in
//! `docs/design` give the reasons, and the remaining limits.

pub mod classify;
pub mod decision;
pub mod facts;
