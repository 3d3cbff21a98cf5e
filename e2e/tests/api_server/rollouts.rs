//! A changed pod template reaches all members one at a time, with pods that only the test reports about.

use std::time::Duration;

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::{api_server::run, namespace::etcd};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use kube::{
    ResourceExt,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;

use crate::stand_ins::{CONTROLLERS, Controller, Kubelet};

/// How long pods are watched that must not be replaced.
const QUIET: Duration = Duration::from_secs(5);

/// With the real StatefulSet controller, but without Druid's processes and nodes: the test reports the state of the pods.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn pods_are_replaced_one_at_a_time() -> anyhow::Result<()> {
    run(&CONTROLLERS, async |ns| {
        let controller = Controller::start(&ns);
        let kubelet = Kubelet(&ns);
        let mut manifest = etcd("t1", 3, &json!({}));
        ns.apply::<Etcd>(&manifest).await?;
        for ordinal in 0..3 {
            kubelet.report(ordinal, true).await?;
        }
        controller.set_leader(1);
        let before = ns.pod_uids("t1").await?;

        // The first pod is broken when the template changes, and the next one as well: it is overtaken.
        kubelet.report(0, false).await?;
        for template in ["second", "third"] {
            manifest["spec"]["annotations"] = json!({"template": template});
            ns.apply::<Etcd>(&manifest).await?;
            let is_new = |pod: &Pod| {
                pod.annotations()
                    .get("template")
                    .is_some_and(|found| found == template)
            };
            ns.wait_until("t1-0", "be replaced first", is_new).await?;
        }
        tokio::time::sleep(QUIET).await;
        ensure!(
            ns.pod_uids("t1").await?[1..] == before[1..],
            "the others don't wait"
        );

        // The leader comes last, although another one has a higher ordinal.
        for (replaced, next) in [(0, 2), (2, 1)] {
            ensure!(controller.moves() == 0, "the leadership has moved too early");
            kubelet.report(replaced, true).await?;
            let old = before[next].clone();
            let is_new = move |pod: &Pod| pod.uid() != old;
            ns.wait_until(&format!("t1-{next}"), "be replaced", is_new)
                .await?;
        }
        ensure!(controller.moves() == 1, "the leadership hasn't moved");
        let replaced = ns.wait_for_events("PodReplaced", "t1", 4).await?;
        ensure!(replaced == 4, "{replaced} pods were replaced");

        ns.api::<Etcd>().delete("t1", &DeleteParams::default()).await?;
        ns.wait_until_deleted::<Etcd>("t1").await?;
        controller.stop().await
    })
    .await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn the_only_pod_stays_until_its_successor_is_admitted() -> anyhow::Result<()> {
    run(&CONTROLLERS, async |ns| {
        let controller = Controller::start(&ns);
        let plain = etcd("t1", 1, &json!({}));
        ns.apply::<Etcd>(&plain).await?;
        Kubelet(&ns).report(0, true).await?;
        let before = ns.pod_uids("t1").await?;
        // No controller of quotas runs, so the test reports the usage.
        let hard = json!({"pods": "1", "requests.memory": "1Gi"});
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "full"}, "spec": {"hard": hard},
        });
        let (quotas, params) = (ns.api::<ResourceQuota>(), PatchParams::apply("e2e"));
        quotas.patch("full", &params, &Patch::Apply(quota)).await?;
        let usage = Patch::Merge(json!({"status": {"hard": hard, "used": hard}}));
        quotas.patch_status("full", &params, &usage).await?;

        let large = json!({"resources": {"requests": {"memory": "2Gi"}}});
        for (field, value, cause) in [
            ("priorityClassName", json!("no-such-class"), "no-such-class"),
            ("etcd", large, "exceeded quota"),
            ("etcd", json!({"image": "typo"}), "the preflight pod is refused"),
        ] {
            let mut refused = plain.clone();
            refused["spec"][field] = value;
            ns.apply::<Etcd>(&refused).await?;
            let shows_cause = |etcd: &Etcd| {
                let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
                errors.any(|error| error.description.contains(cause))
            };
            ns.wait_until("t1", "show the refusal", shows_cause).await?;
            ensure!(ns.pod_uids("t1").await? == before, "the pod was replaced");
        }

        let mut same_size = plain;
        same_size["spec"]["annotations"] = json!({"template": "second"});
        ns.apply::<Etcd>(&same_size).await?;
        ns.wait_for_events("PodReplaced", "t1", 1).await?;
        controller.stop().await
    })
    .await
}
