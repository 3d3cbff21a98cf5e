//! A point in the backups.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{KubeSchema, core::Rule};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A state of the data in the backups. Set at most one of `snapshot`, `revision` and `time`: without any, it is the newest state.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[x_kube(validation = at_most_one(), validation = one_timeline())]
pub struct RestorePoint {
    /// The state at the end of the full or delta snapshot of this name, as `etcd-steward list` shows it.
    #[schemars(length(min = 1, max = 253))]
    pub snapshot: Option<String>,
    /// The state after this revision.
    #[schemars(range(min = 1))]
    pub revision: Option<i64>,
    /// The state at this time, like `2026-05-01T08:00:00Z`.
    pub time: Option<Time>,
    /// The timeline of the revision, the time or the newest state, as `druidctl backups list` shows it. Needed only if
    /// several could be meant.
    #[schemars(length(min = 1, max = 64))]
    pub timeline: Option<String>,
}

fn at_most_one() -> Rule {
    Rule::new("[has(self.snapshot), has(self.revision), has(self.time)].filter(is, is).size() < 2")
        .message("set only one of snapshot, revision and time")
}

fn one_timeline() -> Rule {
    Rule::new("!has(self.snapshot) || !has(self.timeline)")
        .message("timeline can't be combined with snapshot: remove timeline")
}
