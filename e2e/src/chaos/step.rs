//! All that a schedule can do to a cluster.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::proxy::LinkMode;

use super::mistake::Mistake;
use crate::{edits::Edit, tasks::snapshot};

#[derive(Debug, Clone, Copy)]
pub enum Step {
    Edit(Edit),
    /// Edits in one request.
    Edits(&'static [Edit]),
    /// Waits until the edits so far are carried out.
    Settle,
    /// TLS between the members is switched on, and off again before all have it.
    RevertPeerTls,
    ReplaceCertificates,
    /// Sets the operation annotation to this value.
    Operation(&'static str),
    /// From etcd 3.7 to 3.5, and back after the refusal.
    RefusedDowngrade,
    /// An image that can't be pulled breaks a member. Then these edits come.
    ForceMissingImage(&'static [Edit]),
    /// A bad edit, a fault while it is in the spec, and the edit that takes it back.
    Mistake(Mistake, Fault),
    /// Starts a task, which has to end, but may fail.
    StartTask(Task),
    /// Waits until a new task has succeeded. It expires soon, so that tasks don't pile up.
    RunTask(Task),
    Fault(Fault),
    Hibernate(Waking),
    /// Deletes the running Etcd, and creates it again on its volumes.
    CreateAgain,
    /// Creates and deletes another Etcd, which the controllers have to forget.
    OtherEtcd,
    Turn(Turn),
}

/// A turn in the life of a cluster that changes what a restore needs, or what it must give.
#[derive(Debug, Clone, Copy)]
pub enum Turn {
    /// A key gets a short lease.
    Lease,
    AddUsers,
    /// Retention keeps as little as it can.
    ShortenRetention,
    /// A new key for encryption takes the place of all others.
    ReplaceKey,
    ChangeStore,
    LowerQuota,
    /// The member of another Etcd joins, and that Etcd is deleted again.
    Join,
    Rewind,
    LoseVolume,
    /// After a rewind, the Etcd is created again on its volumes from before.
    VolumesComeBack,
}

impl Turn {
    pub const ALL: [Self; 10] = [
        Self::Lease,
        Self::AddUsers,
        Self::ShortenRetention,
        Self::ReplaceKey,
        Self::ChangeStore,
        Self::LowerQuota,
        Self::Join,
        Self::Rewind,
        Self::LoseVolume,
        Self::VolumesComeBack,
    ];
}

#[derive(Debug, Clone, Copy)]
pub enum Task {
    FullSnapshot,
    DeltaSnapshot,
    Maintenance,
    SnapshotCompaction,
    ForcedDefragmentation,
    Proof,
}

impl Task {
    pub(super) fn config(self) -> Value {
        match self {
            Self::FullSnapshot => snapshot("full"),
            Self::DeltaSnapshot => snapshot("delta"),
            Self::Maintenance => {
                json!({"onDemandMaintenance": {"etcdCompaction": true, "etcdDefragmentation": true}})
            }
            Self::SnapshotCompaction => json!({"onDemandSnapshotCompaction": {}}),
            Self::ForcedDefragmentation => {
                json!({"onDemandMaintenance": {"etcdDefragmentation": true, "force": true}})
            }
            Self::Proof => json!({"verifyBackups": {}}),
        }
    }
}

/// The number of a kill or an eviction chooses one of the pods that are ready at that time.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    KillEtcd(usize),
    KillSteward(usize),
    Evict(usize),
    StopController(&'static str, Duration),
    /// Deletes the pod with this ordinal, if it exists.
    DeletePod(u8),
    /// Deletes the volume of the member with this ordinal, and waits until it serves again.
    DeleteVolume(u8),
    /// Cuts off a node, whose processes live on.
    Partition(&'static str, Duration),
    /// Cuts off a node, and kills the member on it.
    CrashNode(&'static str, Duration),
    /// The node of a follower is deleted, with its volume.
    LoseNode,
    /// Disturbs the link to the store. The run needs a gate for that.
    Store(LinkMode, Duration),
}

/// How a hibernation ends.
#[derive(Debug, Clone, Copy)]
pub enum Waking {
    /// It is taken back after this time, however far it has come.
    After(Duration),
    OnVolumes,
    /// The Etcd and its claims are deleted, and a new Etcd restores the backups.
    FromBackups,
}
