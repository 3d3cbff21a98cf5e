//! A changed pod template reaches all members, and the cluster keeps its quorum meanwhile.

use std::time::Duration;

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{etcd, has, observed, run},
};
use k8s_openapi::api::core::v1::{Event, Pod, Secret};
use kube::{ResourceExt, api::ListParams};
use serde_json::json;

/// How long pods are watched that must not be replaced.
const QUIET: Duration = Duration::from_secs(5);

/// The members' IDs in etcd.
async fn member_ids(ns: &TestNamespace) -> anyhow::Result<Vec<Option<String>>> {
    let members = ns.members("t1").await?;
    Ok(members
        .into_iter()
        .map(|member| member.status.and_then(|status| status.id))
        .collect())
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions
        .into_iter()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The image of a new template doesn't exist, and the preflight is skipped: one member is down, and the others are left alone. A third template
/// reaches the broken one first, and no restart changes the membership.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_template_is_corrected_while_a_member_is_broken() -> anyhow::Result<()> {
    run("rollout", |ns| async move {
        let plain = etcd("t1", 3, &json!({}));
        ns.start_etcd(&plain).await?;
        let (before, members) = (ns.pod_uids("t1").await?, member_ids(&ns).await?);
        let writer = ns.start_writer("t1").await?;

        let mut broken = plain.clone();
        broken["spec"]["etcd"] = json!({"image": "localhost/etcd:missing"});
        ns.apply::<Etcd>(&broken).await?;
        let victim = ns.force_missing_image("t1").await?;
        tokio::time::sleep(QUIET).await;
        let changed = ns
            .pod_uids("t1")
            .await?
            .iter()
            .zip(&before)
            .filter(|(now, old)| now != old)
            .count();
        ensure!(changed == 1, "{changed} pods were replaced");

        let mut corrected = plain;
        corrected["spec"]["annotations"] = json!({"a-third": "template"});
        ns.apply::<Etcd>(&corrected).await?;
        for ordinal in 0..3 {
            let is_updated = |pod: &Pod| pod.annotations().contains_key("a-third") && is_ready(pod);
            ns.wait_until(&format!("t1-{ordinal}"), "be replaced in its turn", is_updated)
                .await?;
        }
        ns.wait_until("t1", "be updated", |etcd: &Etcd| {
            has(etcd, "AllMembersUpdated") && has(etcd, "AllMembersReady") && observed(etcd)
        })
        .await?;
        ns.check_cluster("t1", 3).await?;
        ensure!(member_ids(&ns).await? == members, "the members have other IDs");
        let mut created: Vec<_> = ns
            .pods("t1")
            .await?
            .iter()
            .map(|pod| (pod.creation_timestamp(), pod.name_any()))
            .collect();
        created.sort();
        let order: Vec<_> = created.into_iter().map(|(_, name)| name).collect();
        // Another one may have been elected meanwhile. Whoever leads is replaced last.
        let events = ns.api::<Event>().list(&ListParams::default()).await?.items;
        let second = format!("replacing pod {}, ", order[1]);
        let has_led = events
            .iter()
            .filter_map(|event| event.message.as_deref())
            .any(|note| note.starts_with(&second) && note.ends_with(" is the new leader"));
        ensure!(
            order[0] == victim && !has_led,
            "{victim} was broken: {order:?}, {events:?}"
        );
        writer.stop_and_check().await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_only_member_that_is_evicted_comes_back_without_the_edit_that_failed_its_preflight()
-> anyhow::Result<()> {
    run("withheld", |ns| async move {
        let mut manifest = etcd("t1", 1, &json!({}));
        ns.start_etcd(&manifest).await?;
        manifest["spec"]["etcd"] = json!({"image": "localhost/etcd:missing"});
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_for_error("t1", "can't pull image").await?;

        let evicted = ns.api::<Pod>().get("t1-0").await?.uid();
        ensure!(ns.evict("t1-0").await?, "the eviction was refused");
        ns.wait_until_replaced("t1-0", evicted).await?;
        let etcd = ns.wait_for_error("t1", "can't pull image").await?;
        let rollback = etcd.status.and_then(|status| status.rollback);
        ensure!(rollback.is_none(), "the member got the edit: {rollback:?}");
        Ok(())
    })
    .await
}

/// No preflight finds that a Secret lacks the key which an option names.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_only_member_comes_back_from_an_option_on_which_etcd_crashes() -> anyhow::Result<()> {
    run("rollback", |ns| async move {
        let secret = |key: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "jwt"}, "stringData": {key: "secret"}});
        ns.apply::<Secret>(&secret("misspelled")).await?;
        let mut manifest = etcd("t1", 1, &json!({}));
        ns.start_etcd(&manifest).await?;

        manifest["spec"]["volumes"] = json!([{"name": "jwt", "secret": {"secretName": "jwt"}}]);
        manifest["spec"]["etcd"] = json!({
            "volumeMounts": [{"name": "jwt", "mountPath": "/mnt/jwt"}],
            "extraOptions": {"auth-token": "jwt,sign-method=HS256,priv-key=/mnt/jwt/key"},
        });
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_for_error("t1", "rolled back").await?;
        let is_back = |etcd: &Etcd| has(etcd, "AllMembersReady") && !has(etcd, "AllMembersUpdated");
        ns.wait_until("t1", "serve with the old setup", is_back).await?;

        ns.apply::<Secret>(&secret("key")).await?;
        manifest["spec"]["annotations"] = json!({"attempt": "2"});
        ns.apply::<Etcd>(&manifest).await?;
        let is_updated = |etcd: &Etcd| observed(etcd) && has(etcd, "AllMembersUpdated") && has(etcd, "AllMembersReady");
        ns.wait_until("t1", "serve with the new setup", is_updated).await.map(drop)
    })
    .await
}
