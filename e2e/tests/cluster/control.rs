//! What the controllers refuse.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Etcd, find_condition};
use e2e::{
    TestNamespace,
    namespace::{etcd, has_error, has_no_errors, run},
    tls::tls,
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use kube::{ResourceExt as _, api::DeleteParams};
use serde_json::json;

/// Versions of the objects that the pods depend on, which must not change.
async fn versions(ns: &TestNamespace) -> anyhow::Result<[Option<String>; 2]> {
    let set = ns.api::<StatefulSet>().get("t1").await?;
    let config = ns.api::<ConfigMap>().get("t1-config").await?;
    Ok([
        set.metadata.generation.map(|g| g.to_string()),
        config.resource_version(),
    ])
}

/// An edit has one invalid field among others. Nothing of it is applied, a restarted pod returns as it was, and the edit
/// can be corrected.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn nothing_of_an_invalid_edit_is_applied() -> anyhow::Result<()> {
    run("invalid", |ns| async move {
        ns.certificates("client", "t1").await?;
        let plain = etcd("t1", 3, &json!({}));
        ns.start_etcd(&plain).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        let before = versions(&ns).await?;

        let mut edited = plain.clone();
        edited["spec"]["annotations"] = json!({"a-new": "template"});
        edited["spec"]["etcd"] = json!({
            "clientUrlTls": tls("client"), "extraOptions": {"max-txn-ops": "many"},
        });
        ns.apply::<Etcd>(&edited).await?;
        check_edit_is_refused(&ns).await?;
        restart_a_member(&ns).await?;
        ensure!(versions(&ns).await? == before, "something was written");
        for member in ns.members("t1").await? {
            let status = member.status.clone().context("a status")?;
            ensure!(
                status.peer_tls_enabled == Some(false) && status.client_tls_enabled == Some(false),
                "{}: {status:?}",
                member.name_any()
            );
        }

        edited["spec"]["etcd"] = json!({});
        ns.apply::<Etcd>(&edited).await?;
        ns.wait_until_ready("t1").await?;
        ns.wait_until("t1", "have no errors", has_no_errors).await?;
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// The refusal is in the Etcd's errors, its last operation, a condition and an Event.
async fn check_edit_is_refused(ns: &TestNamespace) -> anyhow::Result<()> {
    let etcd = ns
        .wait_until("t1", "be refused", |etcd: &Etcd| has_error(etcd, "InvalidSpec"))
        .await?;
    let operation = etcd.status.context("a status")?.last_operation;
    ensure!(operation.is_some_and(|last| last.state.as_str() == "Error"));
    let has_mismatch = |etcd: &Etcd| {
        let conditions = etcd.status.iter().flat_map(|status| &status.conditions);
        let conditions: Vec<_> = conditions.cloned().collect();
        find_condition(&conditions, "Ready").is_some_and(|ready| ready.reason == "ClientTLSMismatch")
    };
    ns.wait_until("t1", "report that client TLS isn't as configured", has_mismatch)
        .await?;
    ns.wait_for_events("InvalidSpec", "t1", 1).await?;
    Ok(())
}

async fn restart_a_member(ns: &TestNamespace) -> anyhow::Result<()> {
    let ready = |etcd: &Etcd, members: &str| {
        let status = etcd.status.as_ref();
        status.and_then(|status| status.members_ready.as_deref()) == Some(members)
    };
    ns.api::<Pod>()
        .delete("t1-2", &DeleteParams::default().grace_period(1))
        .await?;
    ns.wait_until("t1", "notice the restart", move |etcd: &Etcd| ready(etcd, "2/3"))
        .await?;
    ns.wait_until("t1", "have three members again", move |etcd: &Etcd| {
        ready(etcd, "3/3")
    })
    .await?;
    Ok(())
}
