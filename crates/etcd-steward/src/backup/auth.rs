//! Has a full snapshot taken when users, roles or passwords change, or authentication is switched. Deltas don't have
//! these changes.

use std::{convert::Infallible, time::Duration};

use etcd_storage::auth::AuthState;
use service::Backoff;
use snapstore::SnapshotName;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::context::BackupContext;

/// etcd has no watch for these changes. A check reads a few pages of the local database.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While the changes go on, the pause between two snapshots grows to this.
const MAX_PAUSE: Duration = Duration::from_mins(2);

pub(super) async fn run(context: &BackupContext) -> Infallible {
    let mut known = None;
    let mut pauses = Backoff::new(CHECK_INTERVAL, MAX_PAUSE);
    let mut last_change = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        // A cluster that has never had a user needs no request to the store.
        let current = context
            .auth_state()
            .filter(|current| *current != AuthState::INITIAL);
        let Some(current) = current else { continue };
        if stored(context, &mut known)
            .await
            .is_none_or(|stored| stored == current)
        {
            continue;
        }
        if last_change.elapsed() > MAX_PAUSE {
            pauses.reset();
        }
        info!(
            ?current,
            "users, roles or authentication have changed, taking a full snapshot"
        );
        context.begin_new_chain().await;
        let pause_ends = Instant::now() + pauses.next_wait();
        // A switch of authentication doesn't wait.
        while Instant::now() < pause_ends
            && context
                .auth_state()
                .is_none_or(|now| now.enabled == current.enabled)
        {
            sleep(CHECK_INTERVAL).await;
        }
        last_change = Instant::now();
    }
}

/// What the newest full snapshot is proven to have. `None` while one is due anyway, or the store fails. `known` keeps the
/// result, so that each manifest is read once.
async fn stored(context: &BackupContext, known: &mut Option<(SnapshotName, AuthState)>) -> Option<AuthState> {
    let state = context.state();
    let full = state.chain.full.filter(|_| !state.awaits_full)?;
    if known.as_ref().is_none_or(|(name, _)| *name != full.name) {
        let auth = match state.own_full_auth.filter(|(name, _)| *name == full.name) {
            Some((_, auth)) => Some(auth),
            None => context
                .store
                .metadata(&full)
                .await
                .ok()?
                .and_then(|metadata| metadata.stored_auth()),
        };
        *known = Some((full.name, auth.unwrap_or(AuthState::INITIAL)));
    }
    known.as_ref().map(|(_, auth)| *auth)
}
