//! The reasons of a decision as users see them: a word for the condition, and a message that says what to do.

use std::fmt;

use api::startup::StartupReason;

use super::{RefusalReason, WaitReason};

impl WaitReason {
    /// The reason in the member's condition.
    pub fn reason(self) -> StartupReason {
        match self {
            Self::DataDirLocked => StartupReason::DataDirLocked,
            Self::DataDirUnreadable => StartupReason::DataDirUnreadable,
            Self::RecordUnreadable => StartupReason::RecordUnreadable,
            Self::ConfigOutdated => StartupReason::ConfigOutdated,
            Self::StoreUnreachable => StartupReason::StoreUnreachable,
            Self::PeersUnreachable => StartupReason::PeersUnreachable,
            Self::MembersUnknown => StartupReason::MembersUnknown,
            Self::DataUnconfirmed => StartupReason::DataUnconfirmed,
            Self::DataOfOtherCluster => StartupReason::DataOfOtherCluster,
            Self::FirstMemberRestoring => StartupReason::FirstMemberRestoring,
            Self::NoClusterToJoin => StartupReason::NoClusterToJoin,
            Self::ExistingClusterNotFound => StartupReason::ExistingClusterNotFound,
            Self::ScaledIn => StartupReason::ScaledIn,
            Self::Recovering | Self::RecoveryUnknown => StartupReason::Recovering,
        }
    }
}

impl RefusalReason {
    /// The reason in the member's condition.
    pub fn reason(self) -> StartupReason {
        match self {
            Self::WrongVolume => StartupReason::WrongVolume,
            Self::WrongCluster => StartupReason::WrongCluster,
            Self::DataOfOtherCluster => StartupReason::DataOfOtherCluster,
            Self::DataAhead => StartupReason::DataAhead,
            Self::DataStale => StartupReason::DataStale,
            Self::DataLost => StartupReason::DataLost,
            Self::DataCorrupt => StartupReason::DataCorrupt,
            Self::NewerDatabase => StartupReason::NewerDatabase,
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DataDirLocked => "waiting for the process that uses the data directory to release it",
            Self::DataDirUnreadable => "the data directory can't be read; trying again",
            Self::RecordUnreadable => {
                "can't read from the Kubernetes API whether this cluster has formed before, and with how \
                 many members; trying again"
            }
            Self::ConfigOutdated => {
                "the Etcd was scaled out, and its new members may run the cluster; waiting for the configuration \
                 that lists them"
            }
            Self::StoreUnreachable => "failed to look for backups in the backup store; trying again",
            Self::PeersUnreachable => {
                "waiting for the other members to reach a quorum, so that this member can join them"
            }
            Self::MembersUnknown => {
                "no member has recorded a cluster ID, and this member has no data. Before a restore or an \
                 empty start, all other members have to report that they have no data either: start them, \
                 and if a member's volume is lost, delete its PersistentVolumeClaim"
            }
            Self::DataUnconfirmed => {
                "the data directory is intact, but the other members or the backups may have newer data, or \
                 data of another cluster; etcd isn't started until that is ruled out"
            }
            Self::DataOfOtherCluster => {
                "the data directory belongs to another cluster than this Etcd's; the data is left \
                 unchanged, and the member joins this Etcd's cluster once that cluster has a quorum"
            }
            Self::FirstMemberRestoring => {
                "waiting for the first member to restore the cluster, so that this member can join it"
            }
            Self::NoClusterToJoin => "waiting for a running cluster that this member can join as a learner",
            Self::ExistingClusterNotFound => {
                "waiting for a quorum of the voters that aren't members of this Etcd: check their endpoints \
                 and certificates. If they are gone for good, remove spec.etcd.bootstrapWithExistingCluster \
                 if it is set, and delete the EtcdMembers of this Etcd and any PersistentVolumeClaims with \
                 outdated data"
            }
            Self::Recovering => "etcd is stopped, and its data left as it is, while a task recovers the cluster",
            Self::RecoveryUnknown => {
                "etcd was stopped for a recovery, and the steward can't read from the Kubernetes API \
                 whether the recovery has created a new cluster; trying again"
            }
            Self::ScaledIn => "this member is leaving the cluster: the Etcd is being scaled in or deleted, or members \
                 that have joined the cluster are replacing this one",
        })
    }
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongVolume => {
                "the volume belongs to another member; nothing was written to it. Mount this member's own volume"
            }
            Self::WrongCluster => {
                "the addresses of the other members lead to a different etcd cluster; nothing was changed in \
                 that cluster. Check the DNS records and Services behind these addresses. To join an \
                 existing cluster, this member needs a name that no member of that cluster uses"
            }
            Self::DataOfOtherCluster => {
                "the data directory belongs to another cluster than the one that this Etcd has recorded; \
                 etcd wasn't started on it. Mount the right volume; or, if this data is the right one, \
                 choose it as the source of a quorumLossRecovery task"
            }
            Self::DataAhead => {
                "this member's Raft log contains committed entries that a quorum of the other members lacks: \
                 their volumes were reverted to an earlier state, and this member may have the only copy of \
                 the later writes. Nothing was changed. Stop the other members and mount their newest \
                 volumes; or, to continue with their data, move this member's data directory away, so that \
                 the member rejoins empty"
            }
            Self::DataStale => {
                "the volume was reverted to an earlier state: this member has acknowledged entries that its \
                 log doesn't contain any more. Nothing was changed. Mount the member's newest volume; or \
                 start the other members: once they have a quorum, this member rejoins them. If the newest \
                 volume and the other members' data are lost, create an EtcdOpsTask of type \
                 quorumLossRecovery to choose between the older data and the backups"
            }
            Self::DataLost => {
                "this cluster has formed before, the data of all its members is gone, and there is no \
                 backup. Mount a volume that still has the data, such as an older copy; or, to start empty, \
                 delete the EtcdMembers of this Etcd, which record the old cluster"
            }
            Self::NewerDatabase => {
                "no member has a usable data directory, but one has an intact database that is newer than \
                 the backups. Nothing was changed. Create an EtcdOpsTask of type quorumLossRecovery to \
                 choose between that database and the backups"
            }
            Self::DataCorrupt => {
                "no member has usable data, at least one data directory is damaged, and there is no backup. \
                 If only the Raft log is damaged, an EtcdOpsTask of type quorumLossRecovery can use the \
                 database in that directory. Or, to start empty, move the directory away and delete the \
                 EtcdMembers of this Etcd"
            }
        })
    }
}
