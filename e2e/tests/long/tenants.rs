//! A tenant of an installation with the restricted profile, in a namespace that enforces pod security `restricted`.

use anyhow::{Result, ensure};
use api::{
    conditions::POLICY_MET,
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{
    client::{client_address, connect_when_served},
    installation::with_second_installation,
    namespace::{has, run},
    quorum_loss::recovery,
    store::Store,
    tasks::snapshot,
    tenant::{TENANTS, Tenant, ordinary_etcd},
};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::{
    Api, Config,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::{Value, json};

use crate::encryption::lose_data_after;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_tenant_gets_an_etcd_and_nothing_more() -> Result<()> {
    run("platform", |platform| {
        run("tenant", |ns| async move {
            let values = format!(
                "profile=restricted,scope.class={TENANTS},scope.namespaces={{{}}}",
                ns.name
            );
            let label = Patch::Merge(
                json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}),
            );
            Api::<Namespace>::all(ns.client.clone())
                .patch(&ns.name, &PatchParams::default(), &label)
                .await?;
            let tenant = Tenant::create(ns, Config::infer().await?).await?;
            with_second_installation(&platform, &values, Box::pin(scenario(&tenant))).await
        })
    })
    .await
}

async fn scenario(tenant: &Tenant) -> Result<()> {
    let store = tenant.ns.store(Store::S3, "backup").await?;
    tenant.ns.apply::<Etcd>(&ordinary_etcd("t1", &store)).await?;
    tenant.check_refusals(&store).await?;
    Box::pin(an_ordinary_etcd_works(tenant)).await?;
    Box::pin(the_store_is_not_trusted(tenant, &store)).await?;
    // Nobody would remove its finalizer once the installation is gone.
    tenant
        .ns
        .api::<Etcd>()
        .delete("t1", &DeleteParams::default())
        .await?;
    tenant.ns.wait_until_deleted::<Etcd>("t1").await
}

async fn an_ordinary_etcd_works(Tenant { ns, admin }: &Tenant) -> Result<()> {
    ns.wait_until_ready("t1").await?;
    let etcd = ns
        .wait_until("t1", "back up", |etcd: &Etcd| has(etcd, "BackupReady"))
        .await?;
    ensure!(etcd.condition(POLICY_MET).is_none(), "{:?}", etcd.status);
    let url = format!("https://{}:2379", client_address(admin, "t1").await?);
    let mut client = connect_when_served(&[url], Some(ns.client_tls("t1").await?)).await?;
    client.put("/key", "value", None).await?;
    for (name, config) in [
        ("delta", snapshot("delta")),
        ("compact", json!({"onDemandSnapshotCompaction": {}})),
    ] {
        ns.run_task(name, &config).await?;
        ns.delete_task(name).await?;
    }
    let restored = ns.restored_key_names(Store::S3).await?;
    ensure!(restored.iter().eq(["/key"]), "the backups have {restored:?}");
    Ok(())
}

async fn the_store_is_not_trusted(Tenant { ns, admin }: &Tenant, store: &Value) -> Result<()> {
    let pod = json!(admin.api::<Pod>().get("t1-0").await?.spec);
    let items = |list: &str| pod[list].as_array().cloned().unwrap_or_default();
    for container in items("initContainers") {
        ensure!(
            container["resources"]["limits"]["memory"].is_string(),
            "{container}"
        );
    }
    ensure!(
        items("volumes")
            .iter()
            .any(|volume| volume["emptyDir"]["sizeLimit"] == "32Gi"),
        "{pod}"
    );

    let mut hibernated = ordinary_etcd("t1", store);
    hibernated["spec"]["replicas"] = json!(0);
    ns.apply::<Etcd>(&hibernated).await?;
    admin.wait_until_deleted::<Pod>("t1-0").await?;
    lose_data_after(admin, Store::S3, 1).await?;
    ns.apply::<Etcd>(&ordinary_etcd("t1", store)).await?;
    admin
        .wait_until("t1-0", "wait for consent", |member: &EtcdMember| {
            let mut conditions = member.status.iter().flat_map(|status| &status.conditions);
            conditions.any(|condition| condition.reason == "BackupsBehind")
        })
        .await?;
    ns.run_task("consent", &recovery("Backup")).await?;
    ns.wait_until_ready("t1").await?;
    ns.delete_task("consent").await
}
