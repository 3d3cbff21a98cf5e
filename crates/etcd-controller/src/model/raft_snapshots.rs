//! Tracks whether the members have stored Raft snapshots before an update to etcd 3.7.
//!
//! When members of etcd 3.5 start, they write WAL entries on which 3.7 panics. etcd replays only the entries after its
//! last Raft snapshot, but may not store one for months if there are few writes. It has no call to store one, but does
//! so at a downgrade. So a downgrade is enabled, and cancelled again.

use crate::model::per_etcd::PerEtcd;

/// How far the members of a cluster are with the snapshots of their raft logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftSnapshots {
    /// The downgrade is enabled.
    Begun,
    /// The members have stored their snapshots, so the downgrade can be cancelled.
    Stored,
}

/// The state of the raft snapshots, by the UID of the Etcd. After a restart of this controller, a downgrade that is
/// under way is cancelled, and enabled again.
pub(crate) type RaftSnapshotProgress = PerEtcd<RaftSnapshots>;
