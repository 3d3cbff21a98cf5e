//! A point in the backups.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{KubeSchema, core::Rule};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A state of the data in the backups. Set at most one field: without any, it is the newest state.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[x_kube(validation = at_most_one())]
pub struct RestorePoint {
    /// The state at the end of the full or delta snapshot of this name, as `etcd-steward list` shows it.
    #[schemars(length(min = 1, max = 253))]
    pub snapshot: Option<String>,
    /// The state after this revision.
    #[schemars(range(min = 1))]
    pub revision: Option<i64>,
    /// The state at this time, like `2026-05-01T08:00:00Z`.
    pub time: Option<Time>,
}

fn at_most_one() -> Rule {
    Rule::new("[has(self.snapshot), has(self.revision), has(self.time)].filter(is, is).size() < 2")
        .message("set only one of snapshot, revision and time")
}
