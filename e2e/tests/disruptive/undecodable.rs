//! Objects that can't be decoded. The controllers are killed, and schemas loosened, so no other scenario runs meanwhile.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::{
    crd::foreign::WITNESS,
    v1alpha1::{Etcd, EtcdMember, EtcdOpsTask},
};
use e2e::{
    TestNamespace,
    namespace::{WAIT_TIMEOUT, etcd, has_error, has_no_errors, reach_condition, run},
};
use k8s_openapi::{
    api::core::v1::Pod, apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

/// Removes all rules from a schema, except for the field that tasks are selected by, and the one that marks it as Druid's.
fn accept_anything(crd: &mut Value) {
    for version in crd["spec"]["versions"].as_array_mut().into_iter().flatten() {
        let anything = || json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let (mut schema, mut spec) = (anything(), anything());
        spec["properties"] = json!({"etcdName": {"type": "string"}});
        schema["properties"] = json!({"spec": spec, WITNESS: {"type": "boolean", "default": true}});
        version["schema"] = json!({"openAPIV3Schema": schema});
    }
}

/// An EtcdMember and a task that can't be decoded are reported, and don't block other objects.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster, and no other test there"]
async fn undecodable_objects_block_no_other() -> anyhow::Result<()> {
    run("undecodable", |ns| async move {
        ns.apply::<Etcd>(&etcd("bad", 1, &json!({}))).await?;
        ns.wait_until_ready("bad").await?;
        let crds = Api::<CustomResourceDefinition>::all(ns.client.clone());
        let kinds = [
            "etcdmembers.druid.gardener.cloud",
            "etcdopstasks.druid.gardener.cloud",
        ];
        let force = PatchParams::apply("e2e-undecodable").force();
        let mut before = Vec::new();
        for name in kinds {
            let crd = crds.get(name).await?;
            let mut permissive = json!({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": name}, "spec": crd.spec,
            });
            before.push(permissive.clone());
            accept_anything(&mut permissive);
            crds.patch(name, &force, &Patch::Apply(&permissive)).await?;
        }
        let result = check_undecodable(&ns).await;
        for (name, strict) in kinds.into_iter().zip(before) {
            crds.patch(name, &force, &Patch::Apply(&strict)).await?;
        }
        result
    })
    .await
}

fn dynamic_api(ns: &TestNamespace, kind: &str, plural: &str) -> Api<DynamicObject> {
    ns.dynamic_api(
        &GroupVersionKind::gvk("druid.gardener.cloud", "v1alpha1", kind),
        plural,
    )
}

async fn check_undecodable(ns: &TestNamespace) -> anyhow::Result<()> {
    let members = dynamic_api(ns, "EtcdMember", "etcdmembers");
    let tasks = dynamic_api(ns, "EtcdOpsTask", "etcdopstasks");
    // The API server uses a changed schema some time after it has accepted it.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while let Err(error) = create_undecodable(&members, &tasks).await {
        ensure!(Instant::now() < deadline, "{error:#}");
        sleep(Duration::from_millis(200)).await;
    }
    // Restarted controllers list the objects that they can't decode.
    let pods = Api::<Pod>::namespaced(ns.client.clone(), "druid-system");
    for pod in pods.list(&ListParams::default()).await? {
        let params = DeleteParams::default().grace_period(0);
        let deleted = pods.delete(&pod.name_any(), &params).await;
        if !matches!(&deleted, Err(kube::Error::Api(status)) if status.code == 404) {
            deleted?;
        }
    }
    ns.apply::<Etcd>(&etcd("good", 1, &json!({}))).await?;
    ns.wait_until_ready("good").await?;
    ns.put_keys("good-0", "/k/", 1).await?;
    ns.wait_until("bad", "report its member", |etcd: &Etcd| {
        has_error(etcd, "Undecodable")
    })
    .await?;
    let snapshot = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask", "metadata": {"name": "works"},
        "spec": {"etcdName": "bad", "config": {"onDemandSnapshot": {"type": "full"}}},
    });
    ns.apply::<EtcdOpsTask>(&snapshot).await?;
    // Without a store it is rejected, which shows that it was processed.
    ns.wait_until("works", "be processed", |task: &EtcdOpsTask| {
        task.status.as_ref().is_some_and(|status| status.state.is_some())
    })
    .await?;
    ns.wait_for_events("Undecodable", "broken", 1).await?;
    let is_reported = |task: Option<&DynamicObject>| {
        task.is_some_and(|task| task.data["status"]["conditions"][0]["reason"] == "Undecodable")
    };
    timeout(WAIT_TIMEOUT, reach_condition(&tasks, "broken", is_reported))
        .await
        .context("the task has no condition")?;

    members.delete("bad-7", &DeleteParams::default()).await?;
    tasks.delete("broken", &DeleteParams::default()).await?;
    ns.wait_until("bad", "have no errors again", has_no_errors)
        .await?;
    let members: Vec<EtcdMember> = ns.members("bad").await?;
    ensure!(members.len() == 1, "{members:?}");
    Ok(())
}

/// Creates an EtcdMember and a task with fields of wrong types.
async fn create_undecodable(members: &Api<DynamicObject>, tasks: &Api<DynamicObject>) -> anyhow::Result<()> {
    let labels = json!({
        "app.kubernetes.io/managed-by": "etcd-druid", "gardener.cloud/owned-by": "bad", "app.kubernetes.io/part-of": "bad",
    });
    let member = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember",
        "metadata": {"name": "bad-7", "labels": labels}, "status": {"id": 7, "conditions": "none"},
    });
    let params = PatchParams::apply("e2e-undecodable").force();
    members.patch("bad-7", &params, &Patch::Apply(&member)).await?;
    members
        .patch_status("bad-7", &params, &Patch::Apply(&member))
        .await?;
    let task = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask",
        "metadata": {"name": "broken"}, "spec": {"etcdName": "bad", "config": 7},
    });
    tasks.patch("broken", &params, &Patch::Apply(&task)).await?;
    Ok(())
}
