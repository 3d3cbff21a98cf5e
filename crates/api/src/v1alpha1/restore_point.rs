//! A point in the backups.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{KubeSchema, core::Rule};
use serde::{Deserialize, Serialize};

/// A state of the data in the backups. Set at most one field: without any, it is the newest state.
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[x_kube(validation = at_most_one())]
pub struct RestorePoint {
    /// The state at the end of the full or delta snapshot of this name, as `etcd-steward list` shows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub snapshot: Option<String>,
    /// The state after this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub revision: Option<i64>,
    /// The state at this time, like `2026-05-01T08:00:00Z`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Time>,
}

fn at_most_one() -> Rule {
    Rule::new("[has(self.snapshot), has(self.revision), has(self.time)].filter(is, is).size() < 2")
        .message("set only one of snapshot, revision and time")
}
