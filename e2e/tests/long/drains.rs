//! Pods of members are evicted, as when nodes are drained.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{bail, ensure};
use api::{
    labels::annotation,
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{
    TestNamespace,
    namespace::{WAIT_TIMEOUT, etcd, has, run},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod},
    policy::v1::PodDisruptionBudget,
};
use kube::ResourceExt;
use serde_json::json;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(300);

/// Evicts a pod as soon as that is allowed: Kubernetes counts ready pods some time after they are ready.
async fn evict_when_allowed(ns: &TestNamespace, pod: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !ns.evict(pod).await? {
        ensure!(Instant::now() < deadline, "the eviction was refused");
        sleep(PAUSE).await;
    }
    Ok(())
}

fn members_ready(etcd: &Etcd) -> Option<&str> {
    etcd.status.as_ref()?.members_ready.as_deref()
}

/// All pods are to be evicted at once, again and again until each was: a quorum remains all the time.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn evictions_leave_a_quorum() -> anyhow::Result<()> {
    run("drain", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        let writer = ns.start_writer("t1").await?;
        let before = ns.pods("t1").await?;
        let mut left: BTreeSet<_> = before.iter().filter_map(ResourceExt::uid).collect();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !left.is_empty() {
            for pod in ns.pods("t1").await? {
                if pod.uid().is_some_and(|uid| left.contains(&uid)) && ns.evict(&pod.name_any()).await? {
                    left.remove(&pod.uid().unwrap_or_default());
                }
            }
            ensure!(
                left.is_empty() || Instant::now() < deadline,
                "{} pods weren't evicted",
                left.len()
            );
            sleep(PAUSE).await;
        }
        // The status of the Etcd shows the last eviction only later.
        for pod in &before {
            ns.wait_until_replaced(&pod.name_any(), pod.uid()).await?;
        }
        ns.wait_until_ready("t1").await?;
        writer.stop_and_check().await?;
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// Nothing keeps a node from being drained for the sake of a single member. Later it runs as another user, who can use the
/// data that root has written.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_single_member_can_be_evicted() -> anyhow::Result<()> {
    run("drain-one", |ns| async move {
        let mut manifest = etcd("t1", 1, &json!({}));
        manifest["spec"]["runAsRoot"] = json!(true);
        ns.start_etcd(&manifest).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        let evicted = ns.api::<Pod>().get("t1-0").await?.uid();
        evict_when_allowed(&ns, "t1-0").await?;
        ns.wait_until_replaced("t1-0", evicted).await?;
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 3, "keys are missing");

        let of_root = ns.api::<Pod>().get("t1-0").await?.uid();
        manifest["spec"]["runAsRoot"] = json!(false);
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_until_replaced("t1-0", of_root).await?;
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 3, "keys are missing");
        Ok(())
    })
    .await
}

/// The status shows the loss before the member is back, the StatefulSet keeps its size, and the member
/// returns as itself.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_pod_is_lost() -> anyhow::Result<()> {
    run("lost-pod", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        let identity = identity(&ns, "t1-1").await?;
        let lost = ns.api::<Pod>().get("t1-1").await?.uid();
        evict_when_allowed(&ns, "t1-1").await?;

        let begin = Instant::now();
        let noticed = ns.wait_until("t1", "miss the member", |etcd: &Etcd| {
            members_ready(etcd) == Some("2/3")
        });
        let etcd = noticed.await?;
        eprintln!("noticed after {:.1?}", begin.elapsed());
        ensure!(has(&etcd, "Ready"), "two of three members are a quorum");

        while members_ready(&ns.api::<Etcd>().get("t1").await?) != Some("3/3") {
            let replicas = ns
                .api::<StatefulSet>()
                .get("t1")
                .await?
                .spec
                .and_then(|spec| spec.replicas);
            ensure!(replicas == Some(3), "the StatefulSet has {replicas:?} replicas");
            if begin.elapsed() > WAIT_TIMEOUT {
                bail!("the member didn't return");
            }
            sleep(PAUSE).await;
        }
        ensure!(
            ns.api::<Pod>().get("t1-1").await?.uid() != lost,
            "it is the same pod"
        );
        ensure!(
            self::identity(&ns, "t1-1").await? == identity,
            "it is another member"
        );
        Ok(())
    })
    .await
}

/// The ID of a member, and the UID of its claim.
async fn identity(ns: &TestNamespace, member: &str) -> anyhow::Result<[Option<String>; 2]> {
    let record = ns.api::<EtcdMember>().get(member).await?;
    let claim = ns
        .api::<PersistentVolumeClaim>()
        .get(&format!("t1-{member}"))
        .await?;
    Ok([record.status.and_then(|status| status.id), claim.uid()])
}

/// cluster-autoscaler itself doesn't run here. It needs this annotation, and then evicts as a drain does.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_autoscaler_may_evict_one_of_several_members() -> anyhow::Result<()> {
    run("autoscaler", |ns| async move {
        let may_go = |pod: &Pod| {
            pod.annotations()
                .contains_key(annotation::SAFE_TO_EVICT_LOCAL_VOLUMES)
        };
        ns.start_etcd(&etcd("t1", 1, &json!({}))).await?;
        let first = ns.api::<Pod>().get("t1-0").await?;
        ensure!(!may_go(&first), "a single member may be evicted");

        ns.apply::<Etcd>(&etcd("t1", 3, &json!({}))).await?;
        for pod in ["t1-0", "t1-1", "t1-2"] {
            ns.wait_until(pod, "be annotated", may_go).await?;
        }
        let evicted = ns.api::<Pod>().get("t1-2").await?.uid();
        evict_when_allowed(&ns, "t1-2").await?;
        ns.wait_until_replaced("t1-2", evicted).await?;
        ns.wait_until("t1-2", "be annotated", may_go).await?;

        ns.apply::<Etcd>(&etcd("t1", 1, &json!({}))).await?;
        ns.wait_until_deleted::<PodDisruptionBudget>("t1").await?;
        let last = ns.api::<Pod>().get("t1-0").await?;
        ensure!(!may_go(&last), "the last member may be evicted");
        ensure!(last.uid() == first.uid(), "the pod was replaced");
        Ok(())
    })
    .await
}
