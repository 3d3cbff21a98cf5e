//! Proofs of backups: a Job restores the newest chain and starts etcd on it, and its hash is compared with the cluster's.

use k8s_openapi::{api::core::v1::ResourceRequirements, apimachinery::pkg::apis::meta::v1::Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::ChainIdentity;
use crate::{
    open_enum::open_enum,
    schedule::{CronSchedule, InvalidSchedule, Schedule},
    schema::resources,
};

/// When backups are proven, and with which resources.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProofSpec {
    /// If false, test restores run only on request. Default: true.
    pub enabled: Option<bool>,
    /// When a `verifyBackups` task is created. Each Etcd has a fixed delay of up to an hour. Default: once a week, at
    /// the time in `status.defaultSchedules`, or else never.
    pub schedule: Option<CronSchedule>,
    /// Resources of the Job, which runs an etcd. Default: requests of 100m CPU and 192Mi memory.
    #[schemars(schema_with = "resources")]
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
}

impl ProofSpec {
    /// `None` if there is no schedule.
    pub fn parsed_schedule(&self) -> Option<Result<Schedule, InvalidSchedule>> {
        self.schedule.as_ref().map(CronSchedule::parse)
    }
}

/// Proves that the newest backups restore the cluster's data. Needs a store.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct VerifyBackupsConfig {}

open_enum! {
    /// What a proof has found.
    pub enum ProofVerdict {
        /// etcd serves the restored data, which has the cluster's hash.
        Proven,
        /// etcd serves the restored data, but the cluster gave no hash to compare.
        NotCompared,
        /// A snapshot of the newest chain is damaged or missing.
        Damaged,
        /// The restored data differs from the cluster's.
        Mismatch,
        /// The Etcd's keys, credentials, quota or volume would keep a restored cluster from serving.
        Refused,
        /// The proof couldn't be carried out, which says nothing about the backups.
        Inconclusive,
    }
}

impl ProofVerdict {
    /// Whether something is known to be wrong with the backups.
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Damaged | Self::Mismatch | Self::Refused)
    }
}

/// What a task `verifyBackups` has found so far.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VerifyBackupsResult {
    /// `Proven`, `NotCompared`, `Damaged`, `Mismatch` or `Refused`. Unset if the task couldn't tell.
    pub verdict: Option<ProofVerdict>,
    /// The store whose backups are restored.
    #[schemars(length(max = 4096))]
    pub store: Option<String>,
    /// What the running cluster contains.
    pub cluster: Option<KeyspaceHash>,
    /// What etcd serves from the restored data.
    pub restored: Option<KeyspaceHash>,
    /// Why there is no hash of the cluster to compare.
    #[schemars(length(max = 4096))]
    pub not_compared: Option<String>,
    /// True if there was no cluster to compare with, because the Etcd hibernated.
    pub hibernated: Option<bool>,
    /// Seconds from the first request to the store until etcd served.
    pub restore_seconds: Option<i64>,
}

/// The hash of all keys at one revision.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct KeyspaceHash {
    /// The revision that was read.
    pub revision: i64,
    /// Number of keys.
    pub keys: i64,
    /// SHA-256 of the keys with their values, revisions, versions and lease IDs.
    #[schemars(length(max = 64))]
    pub sha256: String,
}

/// What the tasks `verifyBackups` of an Etcd have found.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupProof {
    /// Verdict of the last proof. `Damaged`, `Mismatch` and `Refused` stay until a proof refutes them.
    pub verdict: ProofVerdict,
    /// The verdict in a sentence.
    #[schemars(length(max = 4096))]
    pub message: String,
    /// The store that this is about. The record is removed when the Etcd gets another one.
    #[schemars(length(max = 4096))]
    pub store: Option<String>,
    /// The chain that was restored. The record is removed when the Etcd's keys no longer open it.
    pub chain: Option<ChainIdentity>,
    /// When the last proof ended.
    pub last_attempt_time: Time,
    /// When the backups were last `Proven`.
    pub last_proven_time: Option<Time>,
    /// Seconds that the last successful restore took, until etcd served.
    pub restore_seconds: Option<i64>,
}
