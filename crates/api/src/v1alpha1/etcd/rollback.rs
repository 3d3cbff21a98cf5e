//! What has become of a change on which a member has failed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Etcd;
use crate::open_enum::open_enum;

/// What has become of a change on which a member has failed.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollback {
    /// `RolledBack` or `Impossible`.
    pub state: RollbackState,
    /// How the member has failed, what prevents a rollback, and what to do.
    #[schemars(length(max = 4096))]
    pub message: String,
    /// The generation of the Etcd that the members were given last.
    pub observed_generation: i64,
    /// The failure in machine-readable form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Box<crate::v1alpha1::Cause>>,
}

open_enum! {
    /// Whether the members are back on the pods, options and stores that served before.
    pub enum RollbackState {
        /// They have them again, or are getting them. Druid doesn't try the change again by itself.
        RolledBack,
        /// Those wouldn't work any more, so the failed change stays. Druid rolls it back once they would.
        Impossible,
    }
}

impl Etcd {
    /// The rollback of what the current spec asks for.
    pub fn rollback(&self) -> Option<&Rollback> {
        let rollback = self.status.as_ref()?.rollback.as_ref();
        rollback.filter(|rollback| Some(rollback.observed_generation) == self.metadata.generation)
    }
}
