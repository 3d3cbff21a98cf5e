//! Variables, volumes and URLs that an Etcd adds.

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::{
    namespace::{etcd, has, observed, run},
    quiet::run_quietly,
    store::Store,
    tasks::snapshot,
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Secret};
use serde_json::json;

/// etcd doesn't start without the key for its tokens, and only the Go runtime of etcd itself traces its start.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn etcd_and_jobs_get_their_variables_and_volumes() -> anyhow::Result<()> {
    run("additions", |ns| async move {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "jwt"}, "stringData": {"key": "k"}});
        ns.apply::<Secret>(&secret).await?;
        let mounts = json!([{"name": "jwt", "mountPath": "/mnt/jwt"}]);
        let variable = json!({"name": "DRUID_LOG_FILTER", "value": "info"});
        let mut backup = ns.backup(Store::S3).await?;
        (backup["env"], backup["volumeMounts"]) = (json!([variable]), mounts.clone());
        let mut manifest = etcd("t1", 1, &backup);
        manifest["spec"]["volumes"] = json!([{"name": "jwt", "secret": {"secretName": "jwt"}}]);
        manifest["spec"]["etcd"] = json!({
            "env": [{"name": "GODEBUG", "value": "inittrace=1"}],
            "volumeMounts": mounts,
            "extraOptions": {"auth-token": "jwt,sign-method=HS256,priv-key=/mnt/jwt/key"},
        });
        ns.start_etcd(&manifest).await?;
        let log = ns.log("t1-0", "etcd").await?;
        ensure!(log.contains("init go.etcd.io/"), "{log}");

        ns.put_keys("t1-0", "/kept/", 3).await?;
        ns.run_task("delta", &snapshot("delta")).await?;
        ns.start_task("prove", &json!({"verifyBackups": {}})).await?;
        let job = ns.wait_until("prove-worker", "be created", |_: &Job| true).await?;
        let container = json!(job.spec)["template"]["spec"]["containers"][0].take();
        for (field, wanted) in [("env", &variable), ("volumeMounts", &mounts[0])] {
            ensure!(container[field].as_array().is_some_and(|all| all.contains(wanted)), "{container}");
        }
        ns.task_result("prove").await?;

        let pods = ns.pod_uids("t1").await?;
        manifest["spec"]["volumes"][0]["secret"]["secretName"] = json!("misspelled");
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_for_error("t1", "misspelled").await?;
        ensure!(ns.pod_uids("t1").await? == pods, "the only member was stopped");
        Ok(())
    })
    .await
}

/// A restart of etcd waits until the stewards have asked all other members.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn members_advertise_client_urls_that_stewards_cant_reach() -> anyhow::Result<()> {
    run_quietly("advertised", |ns| async move {
        let mut manifest = etcd("t1", 3, &json!({}));
        ns.start_etcd(&manifest).await?;
        let url = format!("http://nowhere.{}.svc:2379", ns.name);
        let members = [0, 1, 2].map(|ordinal| json!({"name": format!("t1-{ordinal}"), "urls": [url]}));
        manifest["spec"]["etcd"]["additionalAdvertisedURLs"] =
            json!({"clientURLs": {"overrideDefaultURL": true, "members": members}});
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_until("t1", "be updated", |etcd: &Etcd| {
            observed(etcd) && has(etcd, "AllMembersUpdated") && has(etcd, "AllMembersReady")
        })
        .await?;
        let listed = ns.etcdctl("t1-0", &["member", "list"]).await?;
        ensure!(listed.matches(&format!(", {url}, ")).count() == 3, "{listed}");
        Ok(())
    })
    .await
}
