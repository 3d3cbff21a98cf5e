//! The rules of retention and their explanations.

use std::fmt;

use serde::Serialize;

/// Why an object is kept or deleted. The `Display` text explains each rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Rule {
    NewestChain,
    /// The serialized name differs, because it is part of the API and can't change.
    #[serde(rename = "noProvenChain")]
    NoVerifiedChain,
    RetentionOff,
    EarlierHistory,
    OtherEtcd,
    UnknownCluster,
    CurrentHour,
    LastOfHour,
    LastOfDay,
    LastOfWeek,
    Daily,
    WithinLimit,
    ReachesFurthest,
    ExplainsFewerKeys,
    WithinDeltaRetention,
    NeededByLater,
    /// Only in the plan of an excerpt.
    DeltasUnlisted,
    /// Only in the plan of an excerpt.
    MayBeRedundant,
    AfterUnknownFull,
    IndexesDeltas,
    UploadInProgress,
    NotUnderstood,
    NewerInSameHour,
    NewerInSameDay,
    NewerInSameWeek,
    OlderThanFiveWeeks,
    OverLimit,
    Redundant,
    DeltaRetentionOver,
    NoFullBefore,
    Unusable,
    IndexesNothing,
    Leftover,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NewestChain => {
                "part of the newest backup that is verified to be restorable, or newer than that backup"
            }
            Self::NoVerifiedChain => "no backup is verified to be restorable, so nothing is deleted",
            Self::RetentionOff => "retention is turned off",
            Self::EarlierHistory => {
                "abandoned by a rewind or a restore; kept until there is a week of newer backups"
            }
            Self::OtherEtcd => {
                "belongs to another Etcd, or to a cluster that isn't a predecessor of the current cluster"
            }
            Self::UnknownCluster => {
                "no manifest records which cluster stored it, and that cluster may still need it"
            }
            Self::ReachesFurthest => "not yet superseded by a scheduled full snapshot",
            Self::ExplainsFewerKeys => {
                "needed to show that a drop in the number of keys was caused by deletions, not by data loss"
            }
            Self::CurrentHour => "full snapshot of the current hour",
            Self::LastOfHour => "last full snapshot of its hour, today",
            Self::LastOfDay => "last full snapshot of its day, in the last 7 days",
            Self::LastOfWeek => "last full snapshot of its week, in the last 5 weeks",
            Self::Daily => "one full snapshot of each day stays for 30 days",
            Self::WithinLimit => "within the number of full snapshots to keep",
            Self::WithinDeltaRetention => "needed to restore any time within the retention window",
            Self::NeededByLater => "needed by a later delta that is kept",
            Self::DeltasUnlisted => {
                "kept for now: the delta snapshots that may depend on it haven't been listed yet"
            }
            Self::MayBeRedundant => {
                "kept for now: the delta snapshots that may replace it haven't been listed yet"
            }
            Self::AfterUnknownFull => {
                "may depend on a full snapshot whose compression format this version doesn't know"
            }
            Self::IndexesDeltas => "index of deltas that are kept",
            Self::IndexesNothing => "index of deltas that aren't kept",
            Self::UploadInProgress => "may belong to an upload in progress",
            Self::NotUnderstood => "not a known snapshot name",
            Self::NewerInSameHour => "there is a newer full snapshot of the same hour",
            Self::NewerInSameDay => "there is a newer full snapshot of the same day",
            Self::NewerInSameWeek => "there is a newer full snapshot of the same week",
            Self::OlderThanFiveWeeks => "full snapshot older than 5 weeks",
            Self::OverLimit => "beyond the number of full snapshots to keep",
            Self::Redundant => "an earlier full snapshot and few deltas lead to the same state",
            Self::DeltaRetentionOver => "delta of an older full snapshot, outside the retention window",
            Self::NoFullBefore => "delta without a full snapshot before it",
            Self::Unusable => "empty or marked as excluded from restores, and newer backups exist",
            Self::Leftover => "left by an upload that never finished",
        })
    }
}
