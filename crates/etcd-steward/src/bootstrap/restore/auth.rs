//! Keeps data that authentication has protected from coming back open to all.

use std::path::Path;

use etcd_backup::auth::RestoredAuth;
use etcd_storage::auth::AuthState;

use super::RestoreError;
use crate::{bootstrap::backup_source::BackupSource, member::MemberContext, volume};

/// Removes the restored data directory if it has lost its protection. Returns what users have to know otherwise.
pub(super) fn check(
    context: &MemberContext,
    source: &BackupSource,
    data_dir: &Path,
    newest: Option<AuthState>,
) -> Result<Option<&'static str>, RestoreError> {
    let restored = AuthState::of_data_dir(data_dir)
        .map_err(|error| RestoreError::Aborted(format!("read the restored database: {error}")))?;
    if !source.may_lose_auth
        && let Some(error) = refusal(restored, newest, context.connector.authenticates())
    {
        volume::remove(data_dir)?;
        return Err(error);
    }
    Ok(RestoredAuth::of(restored, newest).warning())
}

/// Why data with the `restored` state has lost its protection, if it has. `authenticates`: whether the steward has a password.
pub(in crate::bootstrap) fn refusal(
    restored: AuthState,
    newest: Option<AuthState>,
    authenticates: bool,
) -> Option<RestoreError> {
    let auth = RestoredAuth::of(restored, newest);
    // With users, authentication may have been enabled after the last snapshot.
    let is_never_used = auth == RestoredAuth::Current && restored == AuthState::INITIAL;
    let cause = match auth {
        RestoredAuth::Lost => "the cluster enabled it later",
        _ if !restored.enabled && !is_never_used && authenticates => "the Etcd has spec.etcd.authSecretRef",
        _ => return None,
    };
    Some(RestoreError::AuthenticationLost(cause))
}
