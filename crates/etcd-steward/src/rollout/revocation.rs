//! Restarts etcd after somebody has lost the right to read keys. etcd checks a watch only when it is created, and only
//! a restart ends it. See docs/design/0052-users.md.
//!
//! # Invariants
//!
//! - Each steward judges by its own database, against all that was granted since its etcd has started. So it doesn't
//!   matter who has made a change, and any restart settles all changes before it.
//! - That record is a file in the pod, so it outlasts the steward, but never the etcd that it is about.
//! - After such a restart, the next one waits for some minutes. Otherwise, whoever edits EtcdUsers could keep the
//!   cluster restarting.
//!
//! # Example
//!
//! Two EtcdUsers are deleted at 12:00:00 and 12:00:03. From 12:00:05 on, the three members restart one after the other,
//! and the leader last. A third user is deleted at 12:01, so each restarts again three minutes after its last start.

use std::{convert::Infallible, io, path::Path, sync::Arc, time::Duration};

use etcd_storage::{
    auth::{Accounts, KnownAccounts},
    safe_path::SafePath,
};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, timeout},
};
use tracing::{info, warn};

use super::{Cause, POLL_INTERVAL, RECHECK_INTERVAL, Rollout, grants::Grants, peers::RolloutError};
use crate::volume::replace_file;

/// etcd has no watch for users. A check reads a few pages of the local database.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Changes within this time share one restart. It also outlasts the gap in which a range is replaced by a wider one.
const BATCH_DELAY: Duration = Duration::from_secs(5);
/// The least time between two such restarts of a member.
const MIN_PAUSE: Duration = Duration::from_mins(3);
/// The pause grows with the cluster, so that the last member gets its turn before the first one is due again.
const PAUSE_PER_MEMBER: Duration = Duration::from_mins(1);
const MAX_RECORD_BYTES: u64 = 16 << 20;

/// A restart that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Due {
    /// The start of etcd that this applies to. The next start makes it obsolete.
    start: u64,
    at: Instant,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// All that was granted since etcd has started.
    grants: Grants,
    /// When a start of etcd has last settled a revocation.
    settled_at: Option<Timestamp>,
}

impl Record {
    fn read(file: &Path) -> Self {
        let text = SafePath::in_trusted_parent(file).read(MAX_RECORD_BYTES);
        match text.and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                warn!(%error, "failed to read the record of the permissions in etcd, so the steward assumes that \
                     access was revoked");
                Self {
                    grants: Grants::unknown(),
                    settled_at: None,
                }
            }
        }
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        replace_file(file, &serde_json::to_vec(self)?)
    }

    /// How long to wait before restarting for a revocation that is noticed `now`.
    fn delay(&self, members: usize, now: Timestamp) -> Duration {
        let pause = MIN_PAUSE.max(PAUSE_PER_MEMBER * u32::try_from(members).unwrap_or(0));
        let passed = self.settled_at.map_or(pause, |settled| {
            now.duration_since(settled).try_into().unwrap_or_default()
        });
        pause.saturating_sub(passed).max(BATCH_DELAY)
    }
}

impl Rollout {
    /// Follows the users in the member's database, and publishes in `due` when etcd has to restart.
    pub(super) async fn watch_access(&self, due: &watch::Sender<Option<Due>>) -> Infallible {
        let context = &self.context;
        let is_required = context.connector.user.authentication == Some(true);
        let mut starts = context.etcd.starts();
        let mut start = 0;
        let mut record = Record::read(&self.grants_file);
        let (mut known, mut observed) = (None, None::<Arc<Accounts>>);
        loop {
            let latest = *starts.borrow_and_update();
            let is_new_process = std::mem::replace(&mut start, latest) != latest;
            if is_new_process {
                (record.grants, observed) = (Grants::default(), None);
                if due.send_replace(None).is_some() {
                    record.settled_at = Some(Timestamp::now());
                }
            }
            let (data_dir, last) = (context.data_dir.clone(), known.take());
            // A database that can't be read changes no verdict. Other tasks report it.
            known = spawn_blocking(move || KnownAccounts::read(&data_dir, last).ok())
                .await
                .unwrap_or_default();
            let accounts = known.as_ref().map(|known| Arc::clone(&known.accounts));
            if let Some(accounts) =
                accounts.filter(|new| observed.as_ref().is_none_or(|old| !Arc::ptr_eq(old, new)))
            {
                let is_revoked = record.grants.observe(observed.insert(accounts), is_required);
                if is_revoked != due.borrow().is_some() {
                    let delay = record.delay(context.cluster.members.len(), Timestamp::now());
                    let at = Instant::now() + delay;
                    due.send_replace(is_revoked.then_some(Due { start, at }));
                }
                if let Err(error) = record.write(&self.grants_file) {
                    warn!(%error, "failed to record the permissions in etcd");
                }
            }
            drop(timeout(CHECK_INTERVAL, starts.changed()).await);
        }
    }

    /// Takes the next step towards a restart that is `due`. Returns the pause before the next check, or `None` if the
    /// member doesn't wait for its turn.
    pub(super) async fn follow_revocation(&self, due: Due) -> Result<Option<Duration>, RolloutError> {
        let mut starts = self.context.etcd.starts();
        let left = due.at.saturating_duration_since(Instant::now());
        // A member that is still in its pause doesn't report a wait, because the members after it would wait for it.
        if *starts.borrow_and_update() != due.start || left > BATCH_DELAY {
            return Ok(None);
        }
        if !left.is_zero() {
            self.report_waiting(
                Cause::Revocation,
                "etcd will be restarted to end the watches of revoked users",
            );
            return Ok(Some(left));
        }
        if self.coordinate(Cause::Revocation).await? {
            info!("restarting etcd to end the watches of revoked users");
            self.context.etcd.request_restart();
            drop(timeout(RECHECK_INTERVAL, starts.changed()).await);
        }
        Ok(Some(POLL_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_restart_is_prompt_and_the_next_one_waits() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (settled, members, expected) in [
            (None, 3, 5),
            (Some(1000), 1, 180),
            (Some(940), 3, 120),
            (Some(940), 5, 240),
            (Some(0), 3, 5),
            // The clock was set back.
            (Some(9000), 3, 180),
        ] {
            let record = Record {
                settled_at: settled.map(at),
                ..Record::default()
            };
            assert_eq!(record.delay(members, at(1000)).as_secs(), expected, "{settled:?}");
        }
    }

    #[test]
    fn a_damaged_record_is_not_taken_for_an_empty_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("grants");
        assert_eq!(Record::read(&file), Record::default());
        std::fs::write(&file, "{").unwrap();
        assert_eq!(Record::read(&file).grants, Grants::unknown());
        Record::default().write(&file).unwrap();
        assert_eq!(Record::read(&file), Record::default());
    }
}
