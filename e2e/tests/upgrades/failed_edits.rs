//! Etcds whose last edit has failed on a release. The upgrade must not bring that edit to their member.

use anyhow::{Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{etcd, has, has_no_errors, observed},
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::{sync::Barrier, time::sleep};

use crate::{cluster::QUIET, once_for, script};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Failure {
    /// The preflight pod can't pull its image.
    Blocked,
    /// etcd has crashed on an option that names a missing file.
    RolledBack,
}

impl Failure {
    fn edit(self, spec: &mut Value) {
        match self {
            Self::Blocked => spec["etcd"] = json!({"image": "localhost/etcd:missing"}),
            Self::RolledBack => {
                spec["volumes"] = json!([{"name": "jwt", "emptyDir": {}}]);
                spec["etcd"] = json!({
                    "volumeMounts": [{"name": "jwt", "mountPath": "/mnt/jwt"}],
                    "extraOptions": {"auth-token": "jwt,sign-method=HS256,priv-key=/mnt/jwt/key"},
                });
            }
        }
    }

    fn error(self) -> &'static str {
        match self {
            Self::Blocked => "can't pull image",
            Self::RolledBack => "is rolled back",
        }
    }
}

pub(crate) async fn scenario(ns: TestNamespace, failure: Failure, all: &Barrier) -> Result<()> {
    let good = etcd("t1", 1, &json!({}));
    ns.start_etcd(&good).await?;
    ns.etcd_client().await?.put("/before", "kept", None).await?;
    let mut bad = good.clone();
    failure.edit(&mut bad["spec"]);
    ns.apply::<Etcd>(&bad).await?;
    ns.wait_for_error("t1", failure.error()).await?;
    let serves = |etcd: &Etcd| has(etcd, "AllMembersReady");
    ns.wait_until("t1", "serve", serves).await?;
    let before = ns.api::<Pod>().get("t1-0").await?.uid();

    once_for(all, script("install.sh", &[])).await?;
    sleep(QUIET).await;
    ns.wait_for_error("t1", failure.error()).await?;
    let after = ns.api::<Pod>().get("t1-0").await?.uid();
    ensure!(after == before, "{failure:?}: the upgrade has replaced the pod");

    ensure!(ns.evict("t1-0").await?, "the eviction was refused");
    ns.wait_until_replaced("t1-0", before).await?;
    ns.wait_for_error("t1", failure.error()).await?;

    ns.apply::<Etcd>(&good).await?;
    let is_healthy = |etcd: &Etcd| observed(etcd) && has_no_errors(etcd) && serves(etcd);
    ns.wait_until("t1", "be healthy", is_healthy).await?;
    let kept = ns.etcd_client().await?.get("/before", None).await?.count();
    ensure!(kept == 1, "{failure:?}: the key is lost");
    Ok(())
}
