//! The hibernation of the Etcd `t1`, whose backups are in the store `s3`.

use anyhow::ensure;
use api::v1alpha1::Etcd;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::{TestNamespace, namespace::observed, store::Store};

impl TestNamespace {
    /// Scales to zero, and checks that the final snapshot is stored when the last pod is gone.
    pub async fn hibernate(&self) -> anyhow::Result<()> {
        let asleep = Patch::Merge(json!({"spec": {"replicas": 0}}));
        self.api::<Etcd>()
            .patch("t1", &PatchParams::default(), &asleep)
            .await?;
        self.wait_until("t1", "hibernate", |etcd: &Etcd| {
            observed(etcd)
                && etcd
                    .status
                    .as_ref()
                    .is_some_and(|status| status.replicas == Some(0))
        })
        .await?;
        let snapshots = self.list_store(Store::S3).await?.snapshots;
        let last = snapshots.iter().map(|snapshot| snapshot.name.last_revision).max();
        let is_final = snapshots.iter().find(|snapshot| snapshot.name.is_final);
        ensure!(
            is_final.is_some_and(|snapshot| Some(snapshot.name.last_revision) == last),
            "the final snapshot is missing or too old: {snapshots:?}"
        );
        self.wait_for_events("Hibernating", "t1", 1).await?;
        Ok(())
    }
}
