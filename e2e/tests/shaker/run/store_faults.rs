//! Faults of the backup store, and what has to hold while they last.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use testkit::{
    chain::{LEGACY_BACKUPS, copy_snapshots},
    member::Member,
    rig::revisions,
    s3_stub::S3Fault,
};

use super::{POLL_INTERVAL, RECOVERY_TIMEOUT, Run};
use crate::{schedule::StoreFault, store::reported_snapshots};

/// Many delta periods, so that a busy machine doesn't count as a violation.
const DELTA_TIMEOUT: Duration = Duration::from_secs(30);

impl Run {
    pub(super) async fn fail_store(&mut self, fault: StoreFault, time: Duration) -> anyhow::Result<()> {
        self.store.fail(fault, &self.rig)?;
        self.keep_running(time).await?;
        self.store.check_reported(&self.rig).await?;
        self.store.recover(&self.rig)
    }

    /// Delta snapshots have to go on meanwhile.
    pub(super) async fn stall_full_upload(&mut self) -> anyhow::Result<()> {
        self.wait_until_recovered("before a full snapshot").await?;
        self.wait_until_stored(RECOVERY_TIMEOUT).await?;
        let fault = StoreFault::Response(S3Fault::StalledFullUpload);
        self.store.fail(fault, &self.rig)?;
        self.request(self.rig.leader().await?, "/snapshot/full").await;
        // There is none if the leader has changed meanwhile.
        if self.store.affected_uploads() > 0 {
            let stored = self.wait_until_stored(DELTA_TIMEOUT).await;
            stored.context("delta snapshots wait for a full snapshot")?;
        }
        self.store.recover(&self.rig)
    }

    /// The other cluster's backups end at a revision that this one has passed, so its deltas would fit.
    pub(super) async fn replace_backups(&mut self) -> anyhow::Result<()> {
        self.wait_until_recovered("before the backups are replaced")
            .await?;
        self.rig.put("/passed/", 60).await?;
        self.wait_until_stored(RECOVERY_TIMEOUT).await?;
        self.rig.members.iter_mut().for_each(Member::kill_steward);
        fs::remove_dir_all(self.rig.store().join("v2"))?;
        self.other_snapshots = copy_snapshots(&self.rig.store(), Path::new(LEGACY_BACKUPS), |_| true)?;
        // Until then, a loss of all volumes would restore the other cluster.
        self.wait_until_stored(RECOVERY_TIMEOUT).await
    }

    /// Writes a key, and waits until a steward reports that it is stored.
    async fn wait_until_stored(&mut self, limit: Duration) -> anyhow::Result<()> {
        let revision = self.rig.put("/stored/", 1).await?;
        let begin = Instant::now();
        loop {
            self.keep_running(POLL_INTERVAL).await?;
            let reported = reported_snapshots(&self.rig).await;
            if reported.iter().any(|name| revisions(name).1 >= revision) {
                return Ok(());
            }
            ensure!(
                begin.elapsed() < limit,
                "revision {revision} isn't stored after {limit:?}: {reported:?}"
            );
        }
    }
}
