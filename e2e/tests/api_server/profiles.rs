//! An installation changes from the quiet default profile to `warn`, which reports violations of its policy, and then to
//! the restricted one.

use anyhow::{Result, ensure};
use api::{
    conditions::POLICY_MET,
    labels::CLASS,
    v1alpha1::{Etcd, EtcdOpsTask},
};
use e2e::{
    TestNamespace,
    installation::ControlPlane,
    namespace::{etcd, observed},
    tasks::task,
    tenant::{TENANTS, Tenant, ordinary_etcd},
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Secret};
use reason_codes::Reason;
use serde_json::json;
use testkit::eventually::eventually;

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn violations_are_reported_and_then_refused() -> Result<()> {
    let plane = ControlPlane::start().await?;
    plane
        .install(
            "druid-system",
            &format!("scope.class={TENANTS},policy.localRoots={{/backups}}"),
        )
        .await?;
    let admin = TestNamespace::create(&plane.api.client().await?, "team").await?;
    let tenant = Tenant::create(admin, plane.api.config().await?).await?;
    let (ns, sets) = (&tenant.ns, tenant.admin.api::<StatefulSet>());
    let folder = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}, "stringData": {"hostPath": "/backups/team"}});
    ns.apply::<Secret>(&folder).await?;
    let allowed = ordinary_etcd(
        "t1",
        &json!({"provider": "Local", "prefix": "p", "secretRef": {"name": "own"}}),
    );
    let mut as_root = allowed.clone();
    as_root["spec"]["runAsRoot"] = json!(true);

    let controllers = plane.start_controllers("druid-system").await?;
    ns.apply::<Etcd>(&as_root).await?;
    let applied: Etcd = ns.wait_until("t1", "be applied", observed).await?;
    ensure!(applied.condition(POLICY_MET).is_none(), "{:?}", applied.status);
    drop(controllers);

    plane.upgrade("druid-system", "profile=warn").await?;
    let controllers = plane.start_controllers("druid-system").await?;
    ns.wait_for_reason(POLICY_MET, Reason::PolicyWouldRefuse.as_str())
        .await?;
    tenant
        .try_task(&json!({"quorumLossRecovery": {"source": "Backup"}}))
        .await?;
    let local = |prefix| json!({"provider": "Local", "prefix": prefix});
    let mut copy = task(
        "warned",
        &json!({"etcdCopyBackups": {"sourceStore": local("a"), "targetStore": local("b")}}),
    );
    copy["metadata"]["labels"] = json!({CLASS: TENANTS});
    tenant.admin.apply::<EtcdOpsTask>(&copy).await?;
    tenant
        .admin
        .wait_for_events(Reason::PolicyWouldRefuse.as_str(), "warned", 1)
        .await?;
    ns.delete_task("warned").await?;
    drop(controllers);
    let before = sets.get("t1").await?.spec;

    plane.upgrade("druid-system", "profile=restricted").await?;
    let _controllers = plane.start_controllers("druid-system").await?;
    ns.wait_for_reason(POLICY_MET, Reason::PolicyRefused.as_str())
        .await?;
    ensure!(
        sets.get("t1").await?.spec == before,
        "the refusal has changed the members"
    );
    ns.apply::<Etcd>(&allowed).await?;
    ns.wait_for_reason(POLICY_MET, Reason::PolicyAllows.as_str())
        .await?;
    tenant
        .admin
        .wait_until("t1", "change", |set: &StatefulSet| set.spec != before)
        .await?;

    let store = json!({"provider": "S3", "container": "bkp", "prefix": "p"});
    // The policy allows an Issuer of the namespace, but this API server has no cert-manager.
    let mut issued = ordinary_etcd("issued", &store);
    issued["spec"]["etcd"]["peerUrlTls"] = json!({"issuerRef": {"name": "ca"}});
    ns.apply::<Etcd>(&issued).await?;
    tenant
        .expect_refusal("issued", "CertManagerMissing", "isn't installed")
        .await?;
    tenant.check_refusals(&store).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn an_etcd_without_tls_only_gets_a_warning_on_request() -> Result<()> {
    let manifest = tempfile::NamedTempFile::new()?;
    serde_json::to_writer(&manifest, &etcd("t1", 1, &json!({})))?;
    let apply = format!(
        "apply --dry-run=server --warnings-as-errors -f {}",
        manifest.path().display()
    );
    let plane = ControlPlane::start().await?;
    plane.install("druid-system", "profile=warn").await?;
    eventually(async || {
        let answer = format!("{:?}", plane.kubectl(&apply).await);
        ensure!(
            answer.contains("accepted, but the restricted profile requires TLS"),
            "{answer}"
        );
        Ok(())
    })
    .await?;
    plane.upgrade("druid-system", "profile=default").await?;
    eventually(async || plane.kubectl(&apply).await.map(drop)).await
}
