//! The turns in the life of a cluster that the model of restores has too.

use std::{fs, path::Path};

use api::{names, v1alpha1::Etcd};
use etcd_client::PutOptions;
use kube::api::DeleteParams;
use serde_json::{Value, json};
use testkit::{age, eventually::eventually_within, machine::execute};

use super::{ETCD, Fault, HEAL_TIMEOUT, Run, Turn};
use crate::{edits::Edit, namespace::etcd, store::Store, tasks::snapshot};

/// The key whose lease nobody renews.
pub(super) const LEASED: &str = "/leased";

impl Run {
    /// `name` is unique within the run.
    pub(super) async fn take_turn(&mut self, name: &str, turn: Turn) -> anyhow::Result<()> {
        self.wait_for_tasks().await?;
        self.heal().await?;
        match turn {
            Turn::Lease => eventually_within(HEAL_TIMEOUT, async || self.put_with_lease().await).await,
            Turn::AddUsers => self.add_users(name).await,
            Turn::ShortenRetention => {
                let backup = &mut self.etcd.manifest["spec"]["backup"];
                backup["garbageCollectionPolicy"] = json!("LimitBased");
                backup["maxBackupsLimitBasedGC"] = json!(1);
                // The API wants it longer than the period of deltas.
                backup["deltaSnapshotPeriod"] = json!("4s");
                self.edit_backup("garbageCollectionPeriod", json!("5s")).await
            }
            Turn::ReplaceKey => {
                let encryption = self.ns.set_keys(&[(name, &age::new_key()?)]).await?;
                self.edit_backup("encryption", encryption).await
            }
            Turn::ChangeStore => {
                self.store = if self.store == Store::S3 {
                    Store::OtherS3
                } else {
                    Store::S3
                };
                let store = self.ns.store(self.store, name).await?;
                self.edit_backup("store", store).await
            }
            Turn::LowerQuota => self.etcd.edit(&[Edit::Quota(64)]).await,
            Turn::Join => Box::pin(self.host_a_guest(name)).await,
            Turn::Rewind => Box::pin(self.rewind(name)).await,
            Turn::LoseVolume => Box::pin(self.lose_volume(name)).await,
            Turn::VolumesComeBack => Box::pin(self.bring_volumes_back(name)).await,
        }
    }

    async fn edit_backup(&mut self, field: &str, value: Value) -> anyhow::Result<()> {
        self.etcd.manifest["spec"]["backup"][field] = value;
        self.etcd.edit(&[]).await
    }

    async fn put_with_lease(&self) -> anyhow::Result<()> {
        let mut client = self.ns.etcd_client().await?;
        let lease = client.lease_grant(30, None).await?.id();
        client
            .put(LEASED, "", Some(PutOptions::new().with_lease(lease)))
            .await?;
        Ok(())
    }

    async fn add_users(&self, prefix: &str) -> anyhow::Result<()> {
        for number in 0..5 {
            let user = format!("{prefix}-{number}");
            self.ns
                .etcdctl("t1-0", &["user", "add", &user, "--no-password"])
                .await?;
        }
        Ok(())
    }

    async fn host_a_guest(&self, guest: &str) -> anyhow::Result<()> {
        let host = |ordinal| names::pod_host(ETCD, &self.ns.name, ordinal);
        let member = |ordinal| {
            let url = format!("http://{}:2380", host(ordinal));
            json!({"name": format!("{ETCD}-{ordinal}"), "peerUrls": [url]})
        };
        let members: Vec<_> = (0..u32::try_from(self.etcd.replicas())?).map(member).collect();
        let mut manifest = etcd(guest, 1, &json!({}));
        manifest["spec"]["etcd"]["bootstrapWithExistingCluster"] =
            json!({"members": members, "clientEndpoints": [format!("http://{}:2379", host(0))]});
        self.ns.start_etcd(&manifest).await?;
        self.ns
            .api::<Etcd>()
            .delete(guest, &DeleteParams::default())
            .await?;
        self.ns.wait_until_deleted::<Etcd>(guest).await
    }

    async fn rewind(&self, name: &str) -> anyhow::Result<()> {
        let kept = self.store_all_writes(name).await?;
        self.history.records().is_switched_off = true;
        self.ns.abandon_a_write(name).await?;
        self.writer.forget_after(kept);
        self.heal().await
    }

    /// An only member loses what wasn't stored yet.
    async fn lose_volume(&mut self, name: &str) -> anyhow::Result<()> {
        let kept = self.store_all_writes(name).await?;
        self.inject(Fault::DeleteVolume(0)).await?;
        if self.etcd.replicas() == 1 {
            self.writer.forget_after(kept);
        }
        self.heal().await
    }

    /// Returns how many of the acknowledged writes are in the backups for sure.
    async fn store_all_writes(&self, name: &str) -> anyhow::Result<usize> {
        self.wait_for_backups().await?;
        let stored = self.writer.count();
        self.ns
            .run_task(&format!("{name}-delta"), &snapshot("delta"))
            .await?;
        Ok(stored)
    }

    async fn bring_volumes_back(&mut self, name: &str) -> anyhow::Result<()> {
        let (replicas, mut copies) = (u8::try_from(self.etcd.replicas())?, Vec::new());
        for ordinal in 0..replicas {
            copies.push((
                self.ns.volume_folder(&format!("{ETCD}-{ordinal}")).await?,
                tempfile::tempdir()?,
            ));
        }
        self.switch_off().await?;
        for (volume, copy) in &copies {
            replace_folder(copy.path(), volume).await?;
        }
        self.etcd.edit(&[Edit::Replicas(replicas)]).await?;
        self.heal().await?;
        Box::pin(self.rewind(name)).await?;
        self.switch_off().await?;
        self.delete_etcd().await?;
        for (volume, copy) in &copies {
            replace_folder(volume, copy.path()).await?;
        }
        self.etcd.edit(&[Edit::Replicas(replicas)]).await?;
        self.heal().await
    }
}

async fn replace_folder(folder: &Path, with: &Path) -> anyhow::Result<()> {
    fs::remove_dir_all(folder)?;
    execute(
        "cp",
        &["--archive", &with.to_string_lossy(), &folder.to_string_lossy()],
    )
    .await
    .map(drop)
}
