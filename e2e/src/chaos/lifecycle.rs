//! Steps that switch a cluster off and bring it back.

use anyhow::ensure;
use api::v1alpha1::Etcd;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use testkit::eventually::eventually_within;
use tokio::time::sleep;

use super::{ETCD, HEAL_TIMEOUT, Run, Waking};
use crate::edits::Edit;

impl Run {
    pub(super) async fn hibernate(&mut self, waking: Waking) -> anyhow::Result<()> {
        // A cluster that doesn't serve hibernates without a final snapshot.
        if !matches!(waking, Waking::After(_)) {
            self.heal().await?;
        }
        let replicas = u8::try_from(self.etcd.replicas())?;
        if let Waking::After(time) = waking {
            self.begin_hibernation().await?;
            sleep(time).await;
        } else {
            self.switch_off().await?;
            self.check_backups().await?;
        }
        if let Waking::FromBackups = waking {
            self.delete_etcd().await?;
            self.delete_claims().await?;
        }
        self.etcd.edit(&[Edit::Replicas(replicas)]).await?;
        self.heal().await
    }

    pub(super) async fn create_again(&mut self) -> anyhow::Result<()> {
        self.history.records().is_switched_off = true;
        self.delete_etcd().await?;
        self.etcd.edit(&[]).await?;
        self.heal().await
    }

    pub(super) async fn delete_etcd(&self) -> anyhow::Result<()> {
        self.ns
            .api::<Etcd>()
            .delete(ETCD, &DeleteParams::default())
            .await?;
        self.ns.wait_until_deleted::<Etcd>(ETCD).await
    }

    async fn delete_claims(&self) -> anyhow::Result<()> {
        let claims = self.ns.api::<PersistentVolumeClaim>();
        for claim in claims.list(&ListParams::default()).await? {
            claims.delete(&claim.name_any(), &DeleteParams::default()).await?;
            self.ns
                .wait_until_deleted::<PersistentVolumeClaim>(&claim.name_any())
                .await?;
        }
        Ok(())
    }

    async fn begin_hibernation(&mut self) -> anyhow::Result<()> {
        self.history.records().is_switched_off = true;
        self.etcd.edit(&[Edit::Replicas(0)]).await?;
        Ok(())
    }

    /// Hibernates the Etcd, and waits until its pods are gone.
    pub(super) async fn switch_off(&mut self) -> anyhow::Result<()> {
        self.begin_hibernation().await?;
        eventually_within(HEAL_TIMEOUT, async || {
            ensure!(
                self.ns.pods(ETCD).await?.is_empty(),
                "the cluster doesn't hibernate"
            );
            Ok(())
        })
        .await
    }
}
