//! `spec.persistentVolumeClaimRetentionPolicy`: what becomes of volumes that no member uses any more.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::open_enum::open_enum;

/// What becomes of the members' PersistentVolumeClaims, in the words of a StatefulSet.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeClaimRetentionPolicy {
    /// When the Etcd is deleted. An Etcd with a store keeps its claims unless `BackupReady` is True. Default: `Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_deleted: Option<VolumeClaimRetention>,
    /// When a member has left the cluster because `replicas` was decreased. An Etcd that hibernates keeps its claims in
    /// any case. Default: `Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_scaled: Option<VolumeClaimRetention>,
}

open_enum! {
    /// What becomes of a PersistentVolumeClaim.
    pub enum VolumeClaimRetention {
        /// The claim stays, with its volume.
        Retain,
        /// It is deleted. Its volume too, unless the volume has the reclaim policy `Retain`.
        Delete,
    }
}
