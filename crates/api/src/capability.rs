//! Distinguishes the stewards that the controllers support from older ones.
//!
//! The controllers support the stewards of their own release and of the previous one. Each steward lists its
//! capabilities in its member's record, and every release appends at least one name to that list if a controller has to
//! tell it from its predecessor.

use crate::v1alpha1::EtcdMemberStatus;

/// The capabilities that a steward of this release reports. The controllers of the previous release read them.
pub const REPORTED: [&str; 21] = [
    "YieldToRollouts",
    "ScaleIn",
    "SwitchPeerTLS",
    "Downgrade",
    "Recover",
    "JobsByEtcdUID",
    "DefragmentByTask",
    "HoldEtcd",
    "Encrypt",
    "ProveBackups",
    "RetainByTime",
    "CompareSecrets",
    "RecordForeignVoters",
    "ManageUsers",
    "RestoreKeys",
    "RenewSnapshotLeases",
    "ReadTemplateFiles",
    "GrantRoot",
    "RestoreKeysExactly",
    PICK_TIMELINE,
    SELECT_KEYS,
];

/// The steward honors the timeline of a restore point. Older ones ignore that field.
pub const PICK_TIMELINE: &str = "PickTimeline";

/// The steward restores a single key, and Kubernetes' objects. Older stewards would mistake such a request for a
/// restore of all keys.
pub const SELECT_KEYS: &str = "SelectKeys";

/// The last capability that the previous release has added. Older stewards don't report it.
const OF_PREVIOUS_RELEASE: &str = SELECT_KEYS;

impl EtcdMemberStatus {
    /// Whether a steward that is older than the previous release has written this status. That steward may have been
    /// replaced since: [`Etcd::outdated_steward`](crate::v1alpha1::Etcd::outdated_steward) says whether it runs.
    pub fn is_from_outdated_steward(&self) -> bool {
        // The first releases report no capabilities at all, so their reports only show once etcd has answered.
        let has_reported = !self.capabilities.is_empty() || self.raft_term.is_some();
        has_reported && !self.capabilities.iter().any(|name| name == OF_PREVIOUS_RELEASE)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_steward_is_outdated_if_it_lacks_what_the_previous_release_reports() {
        for (status, is_outdated) in [
            (json!({}), false),
            (json!({"raftTerm": 2}), true),
            (json!({"capabilities": REPORTED[..17]}), true),
            (json!({"capabilities": REPORTED}), false),
            (
                json!({"capabilities": [OF_PREVIOUS_RELEASE, "OfALaterRelease"]}),
                false,
            ),
        ] {
            let status: EtcdMemberStatus = serde_json::from_value(status).unwrap();
            assert_eq!(status.is_from_outdated_steward(), is_outdated, "{status:?}");
        }
    }
}
