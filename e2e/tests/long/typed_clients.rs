//! The flows of etcd-druid's own end-to-end tests, with objects as its typed Go client sends them: with empty fields, and
//! as a whole for each change.

use std::{
    env, fs,
    os::unix::fs::{MetadataExt as _, chown},
};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Etcd, EtcdMember};
use e2e::{
    TestNamespace,
    client::{client_address, connect_when_served},
    namespace::{has, observed, run},
    store::Store,
    tls::tls,
};
use http::{Method, Request};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{ResourceExt as _, api::DeleteParams};
use serde_json::{Value, json};

/// As etcd-druid's tests build it.
async fn manifest(ns: &TestNamespace, replicas: u32) -> anyhow::Result<Value> {
    let labels = json!({"app": "etcd-statefulset", "role": "test", "instance": "t1", "name": "etcd"});
    let mut backup = json!({
        "port": 8080, "resources": {"requests": {"cpu": "23m", "memory": "128Mi"}},
        "garbageCollectionPolicy": "Exponential", "garbageCollectionPeriod": "12h0m0s",
        "fullSnapshotSchedule": "0 */24 * * *", "deltaSnapshotPeriod": "5m0s", "deltaSnapshotMemoryLimit": "100Mi",
        "compression": {"enabled": false, "policy": "gzip"},
        "leaderElection": {"reelectionPeriod": "5s", "etcdConnectionTimeout": "5s"},
    });
    backup["store"] = ns.backup(Store::S3).await?["store"].take();
    Ok(json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd",
        "metadata": {"name": "t1", "namespace": ns.name, "creationTimestamp": null, "labels": labels},
        "spec": {
            "selector": {"matchLabels": labels}, "labels": labels,
            "etcd": {
                "metrics": "basic", "defragmentationSchedule": "0 */24 * * *",
                "resources": {"requests": {"cpu": "23m", "memory": "128Mi"}}, "clientPort": 2379, "serverPort": 2380,
            },
            "backup": backup,
            "sharedConfig": {"autoCompactionMode": "periodic", "autoCompactionRetention": "2m"},
            "schedulingConstraints": {}, "replicas": replicas, "storageCapacity": "1Gi",
        },
        "status": {},
    }))
}

async fn send(ns: &TestNamespace, method: Method, name: &str, body: Option<&Value>) -> anyhow::Result<Value> {
    let path = format!(
        "/apis/druid.gardener.cloud/v1alpha1/namespaces/{}/etcds{name}",
        ns.name
    );
    let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
    let request = Request::builder().method(method).uri(path);
    let request = request.header("Content-Type", "application/json").body(body)?;
    Ok(ns.client.request(request).await?)
}

/// Reads the Etcd, changes it, and writes all of it back, again after a conflict. Then waits until it is done.
async fn update(ns: &TestNamespace, what: &str, change: impl Fn(&mut Value)) -> anyhow::Result<()> {
    let mut updated = Err(anyhow::anyhow!("not tried"));
    for _ in 0..5 {
        let mut etcd = send(ns, Method::GET, "/t1", None).await?;
        change(&mut etcd["spec"]);
        updated = send(ns, Method::PUT, "/t1", Some(&etcd)).await;
        if updated.is_ok() {
            break;
        }
    }
    updated.context(what.to_owned())?;
    wait_until_updated(ns).await.context(what.to_owned())
}

/// All conditions are as etcd-druid's tests want them.
async fn wait_until_updated(ns: &TestNamespace) -> anyhow::Result<()> {
    ns.wait_until("t1", "be ready", |etcd: &Etcd| {
        let mut expected = [
            "Ready",
            "AllMembersReady",
            "AllMembersUpdated",
            "DataVolumesReady",
        ]
        .iter();
        let members = format!("{0}/{0}", etcd.spec.replicas);
        let ready = etcd
            .status
            .as_ref()
            .and_then(|status| status.members_ready.as_ref());
        observed(etcd)
            && ready == Some(&members)
            && expected.all(|condition| has(etcd, condition))
            && !has(etcd, "ClusterIDMismatch")
    })
    .await?;
    Ok(())
}

async fn client(ns: &TestNamespace) -> anyhow::Result<etcd_client::Client> {
    let urls = [format!("https://{}:2379", client_address(ns, "t1").await?)];
    connect_when_served(&urls, Some(ns.client_tls("t1").await?)).await
}

/// A cluster grows while it gets TLS between its members. Then clients and stewards get it too, along with a new label, and
/// lose it again. At last an option of etcd changes.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_typed_client_changes_size_tls_and_labels_together() -> anyhow::Result<()> {
    run("typed", |ns| async move {
        ns.certificates("all", "t1").await?;
        send(&ns, Method::POST, "", Some(&manifest(&ns, 1).await?)).await?;
        wait_until_updated(&ns).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        update(&ns, "grow, with TLS between the members", |spec| {
            spec["replicas"] = json!(3);
            spec["etcd"]["peerUrlTls"] = tls("all");
        })
        .await?;
        update(&ns, "TLS for clients and stewards, and a label", |spec| {
            spec["etcd"]["clientUrlTls"] = tls("all");
            spec["backup"]["tls"] = tls("all");
            spec["labels"]["testing"] = json!("yes");
        })
        .await?;
        let has_label = |pod: &Pod| pod.labels().contains_key("testing");
        ensure!(
            ns.pods("t1").await?.iter().all(has_label),
            "a pod has its old labels"
        );
        for member in ns.members("t1").await? {
            let status = member.status.context("a status")?;
            let uses_tls = [status.peer_tls_enabled, status.client_tls_enabled];
            ensure!(uses_tls == [Some(true); 2], "{uses_tls:?}");
        }
        let kept = client(&ns).await?.get("/kept/2", None).await?;
        ensure!(kept.count() == 1, "a key is missing");
        update(&ns, "no TLS for clients and stewards", |spec| {
            drop(
                spec["etcd"]
                    .as_object_mut()
                    .map(|etcd| etcd.remove("clientUrlTls")),
            );
            drop(spec["backup"].as_object_mut().map(|backup| backup.remove("tls")));
        })
        .await?;
        let writer = ns.start_writer("t1").await?;
        update(&ns, "all metrics", |spec| {
            spec["etcd"]["metrics"] = json!("extensive");
        })
        .await?;
        writer.stop_and_check().await?;
        ensure!(ns.count_keys("t1-2", "/kept/").await? == 3, "keys are missing");
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// Deletes the pods of these members at once, some of them with their claims, and waits until all serve again.
async fn lose(ns: &TestNamespace, pods: &[u32], claims: &[u32]) -> anyhow::Result<()> {
    let (all_claims, all_pods) = (ns.api::<PersistentVolumeClaim>(), ns.api::<Pod>());
    for ordinal in claims {
        let claim = format!("t1-t1-{ordinal}");
        all_claims.delete(&claim, &DeleteParams::default()).await?;
    }
    let mut deleted = Vec::new();
    for ordinal in pods {
        let name = format!("t1-{ordinal}");
        deleted.push((name.clone(), all_pods.get(&name).await?.uid()));
        all_pods.delete(&name, &DeleteParams::default()).await?;
    }
    for (pod, uid) in deleted {
        ns.wait_until_replaced(&pod, uid).await?;
    }
    wait_until_updated(ns).await?;
    let kept = client(ns).await?.get("/kept", None).await?;
    ensure!(kept.count() == 1, "a key is missing");
    Ok(())
}

/// Overwrites the database of a member and restarts its pod. It has to get its data from the others, as a new member.
async fn corrupt(ns: &TestNamespace, ordinal: u32) -> anyhow::Result<()> {
    ensure!(
        env::var_os("DRUID_KUBECONFIG").is_none(),
        "only the volumes of the dev cluster can be damaged"
    );
    let name = format!("t1-{ordinal}");
    let id = |member: &EtcdMember| member.status.as_ref()?.id.clone();
    let old_id = id(&ns.api().get(&name).await?);
    let db = ns.volume_folder(&name).await?.join("new.etcd/member/snap/db");
    // In a new file, because etcd still writes to the old one.
    let old = db.metadata()?;
    fs::remove_file(&db)?;
    fs::write(&db, vec![0xA5; 32 << 10])?;
    chown(&db, Some(old.uid()), Some(old.gid()))?;
    lose(ns, &[ordinal], &[]).await?;
    ns.wait_until(&name, "be a new member", |member| id(member) != old_id)
        .await?;
    ns.check_cluster("t1", 3).await
}

/// From no member to three, all with TLS. Pods are deleted, also all at once, and volumes as long as a quorum has its data.
/// At last, the data of one member is corrupt.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_typed_client_loses_pods_and_volumes() -> anyhow::Result<()> {
    run("typed-losses", |ns| async move {
        ns.certificates("all", "t1").await?;
        let mut created = manifest(&ns, 0).await?;
        created["spec"]["etcd"]["peerUrlTls"] = tls("all");
        created["spec"]["etcd"]["clientUrlTls"] = tls("all");
        created["spec"]["backup"]["tls"] = tls("all");
        send(&ns, Method::POST, "", Some(&created)).await?;
        ns.wait_until("t1", "be reconciled", observed).await?;
        update(&ns, "wake up", |spec| spec["replicas"] = json!(3)).await?;
        client(&ns).await?.put("/kept", "value", None).await?;
        for (pods, claims) in [
            (&[1][..], &[][..]),
            (&[0, 2], &[]),
            (&[0, 1, 2], &[]),
            (&[1], &[1]),
            (&[0, 1, 2], &[2]),
        ] {
            let lost = lose(&ns, pods, claims).await;
            lost.with_context(|| format!("pods {pods:?}, volumes {claims:?}"))?;
        }
        corrupt(&ns, 0).await.context("corrupt data")
    })
    .await
}
