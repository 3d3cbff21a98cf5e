//! Waits until the backups contain the current state of the running etcd, so that a restore overwrites nothing that
//! exists only in etcd.

use std::{collections::BTreeSet, time::Duration};

use etcd_backup::{
    keys::{self, Selection},
    restore::{Backups, RestorePoint, Rules},
};
use tokio::time::{Instant, sleep};

use super::{deletions::Deletions, error::KeyRestoreError, site::Site, source};
use crate::{operations::ProgressReporter, stored_state};

/// Long enough for a change of the backup owner.
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Site {
    /// Waits until the backups have the keys that this etcd had below `prefix` at `revision`, and returns their timeline.
    /// That is `None` for snapshots that name no timeline.
    pub async fn wait_until_stored(
        &self,
        prefix: &[u8],
        revision: i64,
    ) -> Result<Option<String>, KeyRestoreError> {
        self.flush().await?;
        let (deadline, mut others) = (Instant::now() + TIMEOUT, BTreeSet::new());
        loop {
            for timeline in self.possible_timelines().await? {
                if others.contains(&timeline) {
                    continue;
                }
                let rules = Rules {
                    timeline: timeline.clone(),
                    ..self.rules(RestorePoint::Revision(revision)).await?
                };
                let mut backups = Backups::open(&self.store, rules).await?;
                if backups.last_revision() < revision {
                    continue;
                }
                if self.has_state_of_etcd(&mut backups, prefix).await? {
                    return Ok(timeline);
                }
                others.insert(timeline);
            }
            if Instant::now() > deadline {
                return Err(KeyRestoreError::PresentNotStored(revision));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the backups have each deletion of a selected key up to `revision`, and returns their last revision. Unlike
    /// [`Self::wait_until_stored`], this doesn't wait for the other writes of a busy cluster.
    pub(super) async fn wait_for_deletions(
        &self,
        selection: &Selection,
        rules: &Rules,
        revision: i64,
    ) -> Result<i64, KeyRestoreError> {
        self.flush().await?;
        let (deadline, progress) = (Instant::now() + TIMEOUT, ProgressReporter::default());
        loop {
            let end = Backups::open(&self.store, rules.clone()).await?.last_revision();
            let mut later = Deletions::after(end, selection, self, &progress);
            // Without any snapshot, the reader's refusal is the better error.
            later.catch_up(if end > 0 { revision } else { 0 }).await?;
            if later.len() == 0 {
                return Ok(end);
            } else if Instant::now() > deadline {
                return Err(KeyRestoreError::PresentNotStored(revision));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The timelines that the running etcd may be in. `None` stands for the one that the site's rules choose.
    async fn possible_timelines(&self) -> Result<Vec<Option<String>>, KeyRestoreError> {
        if self.etcd.member().is_some() {
            return Ok(vec![None]);
        }
        let all = Backups::open(&self.store, self.rules(RestorePoint::Latest).await?)
            .await?
            .timelines();
        if all.is_empty() {
            return Ok(vec![None]);
        }
        let current = all.iter().filter(|timeline| timeline.is_current_among(&all));
        Ok(current.map(|timeline| Some(timeline.id.clone())).collect())
    }

    async fn has_state_of_etcd(&self, backups: &mut Backups, prefix: &[u8]) -> Result<bool, KeyRestoreError> {
        // Each restore by Druid makes a new cluster ID, so the ID proves the timeline.
        if self.etcd.member().is_some() {
            return Ok(true);
        }
        let (query, _stop_on_drop) = source::query(
            self,
            Selection::Prefix(prefix.to_vec()),
            &ProgressReporter::default(),
        );
        match keys::at(backups, &query).await {
            Ok((_, keys)) => Ok(stored_state::is_in_etcd(&self.etcd, prefix, keys).await?),
            Err(refusal) if refusal.is_permanent() && !refusal.needs_other_spec() => Ok(false),
            Err(refusal) => Err(source::reader_error(refusal)),
        }
    }
}
