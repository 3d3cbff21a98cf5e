//! A stored snapshot, as reported in the status of several kinds.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A snapshot in the object store.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotInfo {
    /// When it was taken.
    pub timestamp: Option<Time>,
    /// The object's name, relative to the store's prefix.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub name: String,
    /// Size before compression.
    pub size: Option<Quantity>,
    /// First revision in it; 0 for a full snapshot.
    #[serde(default, deserialize_with = "null_as_default")]
    pub start_revision: i64,
    /// Last revision in it.
    #[serde(default, deserialize_with = "null_as_default")]
    pub end_revision: i64,
}

impl SnapshotInfo {
    /// Whether the snapshot was taken as the last one of its cluster, as the suffix of its name says.
    pub fn is_final(&self) -> bool {
        self.name.rsplit('.').next() == Some("final")
    }
}
