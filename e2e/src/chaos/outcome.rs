//! What has to come of the steps: the cluster heals, its tasks end, and it and its backups have all writes.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask, TaskState};
use kube::{ResourceExt as _, api::ListParams};
use testkit::eventually::eventually_within;
use tokio::time::sleep;

use super::{ETCD, HEAL_TIMEOUT, Run, checkers::SAMPLE_INTERVAL, turns::LEASED};
use crate::{namespace::has, tasks::ABANDONED};

impl Run {
    /// Stops the writer, and checks the data in the cluster and in the backups.
    pub async fn finish(&mut self) -> anyhow::Result<()> {
        self.writer.stop().await?;
        self.writer.check_durability().await?;
        self.wait_for_backups().await?;
        eventually_within(HEAL_TIMEOUT, async || self.check_that_nothing_came_back().await).await?;
        eventually_within(HEAL_TIMEOUT, async || self.check_backups().await).await?;
        for stop in self.controller_stops.drain(..) {
            stop.await??;
        }
        Ok(())
    }

    /// Waits until the cluster is as the spec wants it, by its status and for clients. Nothing is done to help it.
    pub(super) async fn heal(&self) -> anyhow::Result<()> {
        // The last fault may not show yet.
        sleep(SAMPLE_INTERVAL).await;
        let healed = eventually_within(HEAL_TIMEOUT, async || {
            self.etcd.wait_until_settled().await?;
            let sample = self.observer().sample().await?.context("no sample")?;
            let voters = self.writer.voters();
            let wanted = sample.wanted_members;
            ensure!(
                sample.is_served && sample.serving_members == wanted && voters.len() == wanted,
                "the voters are {voters:?}: {sample:?}"
            );
            Ok(())
        });
        Box::pin(healed).await.context("the cluster doesn't heal")?;
        self.writer.wait_for_writes(1).await?;
        let mut records = self.history.records();
        (records.is_switched_off, records.is_harmed) = (false, false);
        Ok(())
    }

    pub(super) async fn wait_for_backups(&self) -> anyhow::Result<()> {
        let is_ready = |etcd: &Etcd| has(etcd, "BackupReady");
        self.ns
            .wait_long_until(ETCD, "have its backups ready", HEAL_TIMEOUT, is_ready)
            .await
            .map(drop)
    }

    pub(super) async fn wait_for_tasks(&self) -> anyhow::Result<()> {
        eventually_within(HEAL_TIMEOUT, async || self.check_tasks_have_ended().await).await
    }

    async fn check_tasks_have_ended(&self) -> anyhow::Result<()> {
        for task in self.ns.api::<EtcdOpsTask>().list(&ListParams::default()).await? {
            let state = task.status.as_ref().and_then(|status| status.state.as_ref());
            ensure!(
                state.is_some_and(TaskState::is_terminal),
                "task {} doesn't end",
                task.name_any()
            );
        }
        Ok(())
    }

    async fn check_that_nothing_came_back(&self) -> anyhow::Result<()> {
        let abandoned = self.writer.read_keys(ABANDONED).await?;
        ensure!(abandoned.is_empty(), "an abandoned history is back");
        let leased = self.writer.read_keys(LEASED).await?;
        ensure!(leased.is_empty(), "a key has outlived its lease");
        Ok(())
    }

    pub(super) async fn check_backups(&self) -> anyhow::Result<()> {
        let keys = self.ns.restored_key_names(self.store).await?;
        self.writer.check_durability_in("the backups", &keys)
    }
}
