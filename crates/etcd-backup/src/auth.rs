//! Whether a restore has brought back the cluster's users, roles and authentication. It has those of its full snapshot,
//! and the manifests of the newest snapshots say what the cluster had last.

use etcd_storage::auth::AuthState;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum RestoredAuth {
    /// As the cluster had them at its newest snapshot.
    Current,
    /// No manifest says what the cluster had.
    Unproven,
    /// The cluster has changed them since the full snapshot.
    Outdated,
    /// The cluster has enabled authentication since the full snapshot: anybody could read the restored data.
    Lost,
}

impl RestoredAuth {
    /// `newest`: see [`Catalog::newest_auth`](crate::catalog::Catalog::newest_auth).
    pub fn of(restored: AuthState, newest: Option<AuthState>) -> Self {
        match newest {
            None => Self::Unproven,
            Some(newest) if restored >= newest => Self::Current,
            Some(newest) if newest.enabled && !restored.enabled => Self::Lost,
            Some(_) => Self::Outdated,
        }
    }

    /// What users have to know.
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::Unproven => Some(
                "users, roles and authentication are those of the full snapshot, and no manifest says whether they \
                 changed after it",
            ),
            Self::Outdated => {
                Some("users, roles or passwords changed after the full snapshot: make these changes again")
            }
            Self::Lost => {
                Some("authentication was enabled after the full snapshot, and is off in the restored data")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_the_restored_state_with_the_newest() {
        let state = |revision, enabled| AuthState { revision, enabled };
        for (restored, newest, expected) in [
            (state(3, true), None, RestoredAuth::Unproven),
            (state(3, true), Some(state(3, true)), RestoredAuth::Current),
            // It was disabled while the full snapshot began.
            (state(4, false), Some(state(3, true)), RestoredAuth::Current),
            (state(3, true), Some(state(5, true)), RestoredAuth::Outdated),
            (state(3, true), Some(state(4, false)), RestoredAuth::Outdated),
            (state(3, false), Some(state(3, true)), RestoredAuth::Lost),
        ] {
            assert_eq!(
                RestoredAuth::of(restored, newest),
                expected,
                "{restored:?} {newest:?}"
            );
        }
    }
}
