//! Decides when a change of users, roles or passwords needs a full snapshot, and likewise when authentication is
//! switched on or off. Such changes make no watch event, so deltas lack them.
//!
//! # Invariants
//!
//! - Each change is followed by a full snapshot. Otherwise a restore would bring back a deleted user or an old
//!   password.
//! - Changes are debounced, so that a script that adds many roles doesn't upload the database for each.
//!
//! # Example
//!
//! A script adds a role each second from second 0 to second 40. One snapshot is taken at second 55, after
//! `QUIET_PERIOD`. If the script went on, a snapshot would be taken at second 300, after `MAX_DELAY`. If it enabled
//! authentication at second 3, the snapshot would be taken at once.

use std::{convert::Infallible, time::Duration};

use etcd_storage::auth::AuthState;
use process_basics::Backoff;
use snapstore::SnapshotName;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::context::BackupContext;

/// The state of authentication is polled, because etcd has no watch for it. A check reads a few pages of the local
/// database.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A burst of changes is over after this time without one.
const QUIET_PERIOD: Duration = Duration::from_secs(15);
/// A change waits no longer than this for the end of its burst.
const MAX_DELAY: Duration = Duration::from_mins(5);
const MAX_RETRY: Duration = Duration::from_mins(2);

/// Changes that no full snapshot has yet.
struct Burst {
    /// The state in the newest full snapshot.
    stored: AuthState,
    /// The state that etcd had at the last check.
    latest: AuthState,
    first_change: Instant,
    last_change: Instant,
}

impl Burst {
    /// Updates the burst with the state in the store and that in etcd. Returns `None` if the two agree. A new full
    /// snapshot ends a burst, whatever has caused the snapshot.
    fn observe(before: Option<Self>, stored: AuthState, latest: AuthState, now: Instant) -> Option<Self> {
        match before.filter(|burst| burst.stored == stored) {
            _ if stored == latest => None,
            Some(burst) if burst.latest == latest => Some(burst),
            Some(burst) => Some(Self {
                latest,
                last_change: now,
                ..burst
            }),
            None => Some(Self {
                stored,
                latest,
                first_change: now,
                last_change: now,
            }),
        }
    }

    /// Whether to take the snapshot. Switching authentication on or off isn't debounced: a backup from before it was
    /// enabled would leave the data unprotected, so restores are refused until the switch is stored.
    fn is_due(&self, now: Instant) -> bool {
        self.stored.enabled != self.latest.enabled
            || now >= self.last_change + QUIET_PERIOD
            || now >= self.first_change + MAX_DELAY
    }
}

pub(super) async fn run(context: &BackupContext) -> Infallible {
    let (mut known, mut burst) = (None, None);
    let mut retries = Backoff::new(CHECK_INTERVAL, MAX_RETRY);
    loop {
        sleep(CHECK_INTERVAL).await;
        // A cluster that has never had a user needs no request to the store.
        let current = context
            .auth_state()
            .filter(|current| *current != AuthState::INITIAL);
        let Some(current) = current else { continue };
        let Some(stored) = stored_auth(context, &mut known).await else {
            continue;
        };
        let now = Instant::now();
        burst = Burst::observe(burst, stored, current, now);
        if burst.as_ref().is_some_and(|burst| burst.is_due(now)) {
            info!(
                ?current,
                "users, roles or authentication have changed, taking a full snapshot"
            );
            context.begin_new_chain().await;
            sleep(retries.next_wait()).await;
        } else {
            retries.reset();
        }
    }
}

/// The state of authentication in the newest full snapshot, or [`AuthState::INITIAL`] if no manifest tells. Returns
/// `None` while a full snapshot is due anyway, or if the store fails. `known` caches the result, so that each manifest
/// is read once.
async fn stored_auth(
    context: &BackupContext,
    known: &mut Option<(SnapshotName, AuthState)>,
) -> Option<AuthState> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which snapshots are taken, if users change at the seconds `changes`.
    fn snapshots(changes: impl IntoIterator<Item = u64>, enabled_at: Option<u64>) -> Vec<u64> {
        let changes: Vec<_> = changes.into_iter().collect();
        let (mut stored, mut current) = (AuthState::INITIAL, AuthState::INITIAL);
        let (start, mut burst, mut taken) = (Instant::now(), None, Vec::new());
        for second in 0..1000 {
            let now = start + Duration::from_secs(second);
            current.revision += u64::from(changes.contains(&second));
            current.enabled |= enabled_at == Some(second);
            burst = Burst::observe(burst, stored, current, now);
            if burst.as_ref().is_some_and(|burst| burst.is_due(now)) {
                stored = current;
                taken.push(second);
            }
        }
        taken
    }

    #[test]
    fn a_burst_takes_one_snapshot() {
        assert_eq!(snapshots(0..=40, None), [55]);
        assert_eq!(snapshots((0..=200).step_by(10), None), [215]);
        assert_eq!(snapshots([0, 100], None), [15, 115]);
    }

    #[test]
    fn changes_that_go_on_are_stored_meanwhile() {
        assert_eq!(snapshots((0..=700).step_by(5), None), [300, 605, 715]);
    }

    #[test]
    fn a_switch_of_authentication_is_stored_at_once() {
        assert_eq!(snapshots(0..3, Some(3)), [3]);
    }
}
