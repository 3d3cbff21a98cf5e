//! The result of a preview, or of a restore.

use restore_preview::Preview;

/// Identifies a preview. A user who agrees to the preview passes this value back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Consent {
    pub cluster_id: String,
    /// The cluster's revision at the preview.
    pub revision: i64,
    /// The revision that the keys are taken from.
    pub source_revision: i64,
    /// Covers the timeline, the keys and the settings.
    pub digest: String,
    /// For objects: the last revision of the accident that is undone, or 0 while it goes on.
    pub last_deletion_revision: i64,
}

#[derive(Debug)]
pub struct Summary {
    pub consent: Consent,
    pub keys: Preview,
    pub warnings: Vec<String>,
}
