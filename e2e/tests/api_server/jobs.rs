//! The Job of a task, for which the test creates pods and reports their state.

use anyhow::ensure;
use api::{
    labels::annotation::DO_NOT_DISRUPT,
    v1alpha1::{EtcdOpsTask, TaskState},
};
use e2e::{TestNamespace, simulation::ETCD, tasks::task};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Pod, ResourceQuota, ServiceAccount},
};
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

/// Creates the task `compact`, and pods of its Job.
async fn compact_in_pods(ns: &TestNamespace, names: &[&str]) -> anyhow::Result<Api<Pod>> {
    let mut manifest = task("compact", &json!({"onDemandSnapshotCompaction": {}}));
    manifest["spec"]["etcdName"] = json!(ETCD);
    ns.apply::<EtcdOpsTask>(&manifest).await?;
    let job = ns
        .wait_until("compact-worker", "be created", |_: &Job| true)
        .await?;
    let (pods, mut pod) = (ns.api::<Pod>(), json!(job.spec)["template"].take());
    ensure!(
        pod["metadata"]["annotations"][DO_NOT_DISRUPT] == "true",
        "Karpenter would evict it"
    );
    for name in names {
        pod["metadata"]["name"] = json!(name);
        pods.create(&PostParams::default(), &serde_json::from_value(pod.clone())?)
            .await?;
    }
    Ok(pods)
}

/// The image is broken, so the command leaves no report. The Job has retries left.
pub(crate) async fn the_first_failed_pod_says_why(ns: &TestNamespace) -> anyhow::Result<()> {
    let pods = compact_in_pods(ns, &["first"]).await?;
    let state = json!({"terminated": {"exitCode": 128, "reason": "StartError", "message": "no such file"}});
    let status = json!({"phase": "Failed", "containerStatuses": [{"name": "compact", "state": state}]});
    let patch = Patch::Merge(json!({"status": status}));
    pods.patch_status("first", &PatchParams::default(), &patch)
        .await?;
    ns.wait_for_task("compact", TaskState::InProgress, "exit code 128: no such file")
        .await?;
    Ok(())
}

/// A sidecar has failed the pod that did the work, a retry runs, and a quota refuses the deadline that would stop it.
pub(crate) async fn finished_work_counts_and_its_job_ends(ns: &TestNamespace) -> anyhow::Result<()> {
    let (params, none) = (PatchParams::default(), json!({"pods": "0", "limits.cpu": "0"}));
    let quota = json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "full"},
        "spec": {"hard": none, "scopes": ["Terminating"]},
    });
    ns.apply::<ResourceQuota>(&quota).await?;
    let counted = Patch::Merge(json!({"status": {"hard": none, "used": none}}));
    ns.api::<ResourceQuota>()
        .patch_status("full", &params, &counted)
        .await?;

    let pods = compact_in_pods(ns, &["first", "retry"]).await?;
    for (name, phase, state) in [
        ("retry", "Running", json!({"running": {}})),
        ("first", "Failed", json!({"terminated": {"exitCode": 0}})),
    ] {
        let containers = json!([{"name": "compact", "state": state}]);
        let status = json!({"phase": phase, "startTime": Timestamp::now(), "containerStatuses": containers});
        pods.patch_status(name, &params, &Patch::Merge(json!({"status": status})))
            .await?;
    }

    let is_stopped = |job: &Job| json!(job.spec)["activeDeadlineSeconds"] == 1;
    ns.wait_until("compact-worker", "be stopped", is_stopped).await?;
    let status = json!(ns.api::<EtcdOpsTask>().get("compact").await?.status);
    ensure!(status["state"] == "Succeeded", "{status}");
    Ok(())
}

/// Only the account, which the user has prepared, says that the pod has an identity in Azure.
pub(crate) async fn a_job_gets_the_label_of_its_identity(ns: &TestNamespace) -> anyhow::Result<()> {
    let metadata = json!({"name": ETCD, "annotations": {"azure.workload.identity/client-id": "c1"}});
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
    ns.apply::<ServiceAccount>(&account).await?;
    let pod = compact_in_pods(ns, &["first"]).await?.get("first").await?;
    let labels = json!(pod.metadata.labels);
    ensure!(labels["azure.workload.identity/use"] == "true", "{labels}");
    Ok(())
}
