//! Decides what the steward of a member can do.
//!
//! A steward may be of any earlier release than the controllers: until its pod is replaced, or permanently if
//! `spec.backup.image` pins it.
//!
//! # Invariants
//!
//! - "Has" and "lacks" aren't opposites. A steward that hasn't reported yet is known for neither, so a caller must
//!   choose the question whose "no" is safe for it.
//! - The reported names never change, and unknown names are ignored. Programs of different releases read them.
//!
//! # Example
//!
//! During an update of Druid, `main-0` and `main-1` report `Encrypt`, and `main-2` reports a list without it.
//! [`Capability::lacked_by`] returns `main-2`, whose steward would store backups in plain text. If `main-2` had no
//! status yet, `lacked_by` would return `None`, but [`Capability::is_shared_by`] would still be false.

mod compat;

use std::sync::Arc;

pub use self::compat::may_have_earlier_keys;
use crate::v1alpha1::{EtcdMember, EtcdMemberStatus};

/// Something that the stewards of an earlier release can't do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Capability {
    /// Doesn't restart its etcd while the etcd-controller replaces another pod.
    YieldToRollouts,
    /// Removes other members, and doesn't join again after its own removal.
    ScaleIn,
    SwitchPeerTls,
    /// Has etcd convert its data for an earlier minor version.
    Downgrade,
    /// Takes part in a recovery from the loss of the quorum.
    Recover,
    /// Has an image with the command `prune`, and whose `compact` takes `--etcd-uid` and `--verify`.
    JobsByEtcdUid,
    /// Leaves `defragmentationSchedule` to the opstask-controller.
    DefragmentByTask,
    /// Stops etcd before the final snapshot.
    HoldEtcd,
    /// Follows `spec.backup.encryption`.
    Encrypt,
    /// Hashes the keyspace, and its image has the command `prove`.
    ProveBackups,
    /// Counts scheduled snapshots separately in retention, and has an `explain` that takes `--etcd-uid` and
    /// `--keep-all`.
    RetainByTime,
    /// Refuses a snapshot until the Secrets that the caller has read have reached its pod.
    CompareSecrets,
    /// Records the voters that are no members of its Etcd.
    RecordForeignVoters,
    /// Follows `spec.etcd.authentication`, and makes the users of EtcdUsers.
    ManageUsers,
    /// Writes keys from the backups into the running cluster.
    RestoreKeys,
    /// Renews the Leases of the snapshots also while it reports in an EtcdMember.
    RenewSnapshotLeases,
    /// Reads the configuration files for its pod's template.
    ReadTemplateFiles,
    /// Gives the user of an EtcdUser the role `root`.
    GrantRoot,
    /// Deletes later keys when it restores a prefix exactly.
    RestoreKeysExactly,
}

impl Capability {
    /// The names that a steward of this release reports.
    pub fn reported() -> Vec<String> {
        let all = compat::UNREPORTED.iter().chain(&[
            Self::DefragmentByTask,
            Self::HoldEtcd,
            Self::Encrypt,
            Self::ProveBackups,
            Self::RetainByTime,
            Self::CompareSecrets,
            Self::RecordForeignVoters,
            Self::ManageUsers,
            Self::RestoreKeys,
            Self::RenewSnapshotLeases,
            Self::ReadTemplateFiles,
            Self::GrantRoot,
            Self::RestoreKeysExactly,
        ]);
        all.map(|capability| capability.name().to_owned()).collect()
    }

    /// The name in `status.capabilities` of an EtcdMember.
    pub fn name(self) -> &'static str {
        match self {
            Self::YieldToRollouts => "YieldToRollouts",
            Self::ScaleIn => "ScaleIn",
            Self::SwitchPeerTls => "SwitchPeerTLS",
            Self::Downgrade => "Downgrade",
            Self::Recover => "Recover",
            Self::JobsByEtcdUid => "JobsByEtcdUID",
            Self::DefragmentByTask => "DefragmentByTask",
            Self::HoldEtcd => "HoldEtcd",
            Self::Encrypt => "Encrypt",
            Self::ProveBackups => "ProveBackups",
            Self::RetainByTime => "RetainByTime",
            Self::CompareSecrets => "CompareSecrets",
            Self::RecordForeignVoters => "RecordForeignVoters",
            Self::ManageUsers => "ManageUsers",
            Self::RestoreKeys => "RestoreKeys",
            Self::RenewSnapshotLeases => "RenewSnapshotLeases",
            Self::ReadTemplateFiles => "ReadTemplateFiles",
            Self::GrantRoot => "GrantRoot",
            Self::RestoreKeysExactly => "RestoreKeysExactly",
        }
    }

    /// Whether the stewards of all members have this capability.
    ///
    /// Each member has to report it. The exception are the capabilities that are older than `status.capabilities`: for
    /// those, it is enough that no member is known to lack them.
    pub fn is_shared_by(self, members: &[Arc<EtcdMember>]) -> bool {
        if compat::UNREPORTED.contains(&self) {
            return self.lacked_by(members).is_none();
        }
        let reports =
            |member: &Arc<EtcdMember>| member.status.as_ref().is_some_and(|status| status.reports(self));
        !members.is_empty() && members.iter().all(reports)
    }

    /// The first member whose steward is known to lack this capability.
    pub fn lacked_by(self, members: &[Arc<EtcdMember>]) -> Option<&EtcdMember> {
        let mut members = members.iter().map(|member| &**member);
        members.find(|member| member.status.as_ref().is_some_and(|status| status.lacks(self)))
    }
}

impl EtcdMemberStatus {
    /// Whether the steward that has written this status is known to lack a capability.
    pub fn lacks(&self, capability: Capability) -> bool {
        if self.capabilities.is_empty() {
            compat::lacks(self, capability)
        } else {
            !self.reports(capability)
        }
    }

    /// Whether the steward that has written this status says that it has a capability.
    pub fn reports(&self, capability: Capability) -> bool {
        self.capabilities.iter().any(|name| name == capability.name())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn capabilities_are_reported_or_known_by_the_release() {
        for (status, lacks) in [
            (json!({}), false),
            (json!({"etcdVersion": "3.6.6", "peerTLSEnabled": false}), true),
            (
                json!({"etcdVersion": "3.6.6", "peerTLSEnabled": false, "clientTLSEnabled": false}),
                false,
            ),
            (json!({"capabilities": Capability::reported()}), false),
            (json!({"capabilities": ["Downgrade", "OfALaterRelease"]}), true),
        ] {
            let status: EtcdMemberStatus = serde_json::from_value(status).unwrap();
            assert_eq!(status.lacks(Capability::ScaleIn), lacks, "{status:?}");
        }
    }
}
