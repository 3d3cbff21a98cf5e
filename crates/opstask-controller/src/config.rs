//! Settings of this controller.

use k8s_openapi::api::core::v1::LocalObjectReference;
use serde::{Deserialize, Serialize};

/// Settings that only this controller has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Images of Jobs.
    pub images: Images,
}

/// Images of Jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Images {
    /// The steward's image, for copies and for Etcds that name none.
    pub steward: String,
    /// Secrets in the namespace of each task with which the kubelet pulls the steward's image.
    pub pull_secrets: Vec<LocalObjectReference>,
}

impl Default for Images {
    fn default() -> Self {
        Self {
            steward: api::image::default_steward(),
            pull_secrets: Vec::new(),
        }
    }
}
