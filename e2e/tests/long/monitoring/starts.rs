//! The alerts for members that can't start fire for their real causes, and the commands of their runbooks clear them.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    namespace::{etcd, run},
    store::Store,
    tasks::snapshot,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{
    Api,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;

use super::{
    alerts::{ETCD, resolve},
    on_call::OnCall,
    prometheus::Prometheus,
};
use crate::volumes::exchange_volumes;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_damaged_delta_stops_a_restoration() -> Result<()> {
    run("alert-restore", |ns| async move {
        let backup = json!({"store": ns.store(Store::S3, "backup").await?, "deltaSnapshotPeriod": "1h"});
        ns.start_etcd(&etcd("t1", 1, &backup)).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        for kind in ["full", "delta"] {
            ns.put_keys("t1-0", &format!("/{kind}/"), 1).await?;
            ns.run_task(kind, &snapshot(kind)).await?;
        }
        let prometheus = Prometheus::start(&ns, &json!({"EtcdRestorationFailed": {"for": "20s"}})).await?;

        // A steward that ran would find the damage, and begin a new chain.
        for container in ["etcd-steward", "etcd"] {
            ns.signal("t1-0", container, "STOP").await?;
        }
        let files = fs::read_dir(ns.snapshot_folder(Store::S3)?)?.flatten();
        let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        let newest = names.filter(|name| name.starts_with("Incr-")).max();
        ns.flip_byte(Store::S3, &newest.context("a delta snapshot")?)?;
        let at_once = DeleteParams::default().grace_period(1);
        ns.api::<PersistentVolumeClaim>()
            .delete("t1-t1-0", &at_once)
            .await?;
        ns.api::<Pod>().delete("t1-0", &at_once).await?;

        resolve(&prometheus, &OnCall::new(&ns, "")?, "EtcdRestorationFailed", ETCD).await?;
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 3, "keys are missing");
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_member_has_the_volume_of_another_etcd() -> Result<()> {
    run("alert-volume", |ns| async move {
        ns.start_etcd(&etcd("t2", 1, &json!({}))).await?;
        ns.api::<Etcd>().delete("t2", &DeleteParams::default()).await?;
        ns.wait_until_deleted::<Etcd>("t2").await?;
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        let mut exchanged = Vec::new();
        for name in ["t1-t1-2", "t2-t2-0"] {
            let claim = ns.api::<PersistentVolumeClaim>().get(name).await?;
            exchanged.push(claim.spec.and_then(|spec| spec.volume_name).context("a volume")?);
        }
        exchange_volumes(&ns, "t1-t1-2", "t2-t2-0").await?;

        let prometheus = Prometheus::start(&ns, &json!({"EtcdWrongVolume": {"for": "20s"}})).await?;
        resolve(
            &prometheus,
            &OnCall::new(&ns, "pod=t1-2")?,
            "EtcdWrongVolume",
            ETCD,
        )
        .await?;
        ns.wait_until_ready("t1").await?;

        // Both were kept, so they wouldn't go with the namespace.
        let volumes = Api::<PersistentVolume>::all(ns.client.clone());
        let released = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"uid": "gone"}});
        for volume in exchanged {
            let patch = Patch::Merge(json!({"spec": released}));
            volumes.patch(&volume, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    })
    .await
}
