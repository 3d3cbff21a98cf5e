//! A member whose volume doesn't exist any more, with the real controllers of StatefulSets and claims, but without nodes.

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::{api_server::run, namespace::etcd};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{
    ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;

use crate::stand_ins::{CONTROLLERS, Controller, Kubelet};

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lost_volume_is_replaced() -> anyhow::Result<()> {
    run(&CONTROLLERS, async |ns| {
        let controller = Controller::start(&ns);
        let kubelet = Kubelet(&ns);
        let mut manifest = etcd("t1", 3, &json!({}));
        manifest["spec"]["maintenance"] = json!({"replaceLostVolumesAfter": "1s"});
        ns.apply::<Etcd>(&manifest).await?;
        for ordinal in 0..3 {
            kubelet.report(ordinal, true).await?;
        }
        let (claims, pods) = (ns.api::<PersistentVolumeClaim>(), ns.api::<Pod>());
        let (old_claim, old_pod) = (claims.get("t1-t1-1").await?.uid(), pods.get("t1-1").await?.uid());

        // Kubernetes marks claims as lost that were bound to a volume which doesn't exist.
        let lost = Patch::Merge(json!({
            "metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
            "spec": {"volumeName": "no-such-volume"},
        }));
        claims.patch("t1-t1-1", &PatchParams::default(), &lost).await?;
        kubelet.report(1, false).await?;
        ns.wait_until(
            "t1-t1-1",
            "be created again",
            move |claim: &PersistentVolumeClaim| claim.uid() != old_claim,
        )
        .await?;
        ns.wait_until("t1-1", "be created again", move |pod: &Pod| pod.uid() != old_pod)
            .await?;
        ensure!(
            controller.removed() == ["t1-1"],
            "removed {:?}",
            controller.removed()
        );

        ns.api::<Etcd>().delete("t1", &DeleteParams::default()).await?;
        ns.wait_until_deleted::<Etcd>("t1").await?;
        controller.stop().await
    })
    .await
}
