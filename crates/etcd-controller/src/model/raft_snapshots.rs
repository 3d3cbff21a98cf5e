//! Has the members store snapshots of their raft logs before etcd 3.7 reads them. When members of 3.5 start, they write
//! entries that 3.7 can't read any more: it panics. etcd only reads what is newer than its last snapshot, but may not store
//! one for months if there are few writes. It has no call for that, but does it at a downgrade. So one is enabled and
//! cancelled again.

use crate::model::per_etcd::PerEtcd;

/// How far the members of a cluster are with the snapshots of their raft logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftSnapshots {
    /// The downgrade is enabled.
    Begun,
    Stored,
}

/// The state of the raft snapshots, by the UID of the Etcd. After a restart of this controller, a downgrade that is
/// under way is cancelled, and enabled again.
pub(crate) type RaftSnapshotProgress = PerEtcd<RaftSnapshots>;
