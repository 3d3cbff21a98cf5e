//! A node of the dev cluster is lost, with the volume of a member of the Etcd `t1`.

use std::path::Path;

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdMember, MemberRole};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::{Api, ResourceExt as _, api::DeleteParams};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{TestNamespace, store::state_dir};

const CLUSTER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster");

/// Spreads the members in a manifest over the nodes, and has their lost volumes replaced soon.
pub fn tolerate_loss(manifest: &mut Value) {
    manifest["spec"]["maintenance"] = json!({"replaceLostVolumesAfter": "5s"});
    manifest["spec"]["schedulingConstraints"] = json!({"topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"app": "t1"}},
    }]});
}

/// Returns when the follower votes on another node, with the five keys below `/kept/`, and the node is back.
pub async fn lose_node_of_follower(ns: &TestNamespace) -> anyhow::Result<()> {
    let (pod, node) = follower(ns).await?;
    let result = lose(ns, &node, &pod).await;
    bring_back(&node).await?;
    result
}

/// The name of the member whose pod is on a node.
pub async fn member_on(ns: &TestNamespace, node: &str) -> anyhow::Result<String> {
    let pods = ns.pods("t1").await?;
    let pod = pods.iter().find(|pod| json!(pod.spec)["nodeName"] == node);
    Ok(pod.with_context(|| format!("no member is on {node}"))?.name_any())
}

/// Sets the network link of a node `down` or `up`. The first node has none.
pub async fn set_link(node: &str, state: &str) -> anyhow::Result<()> {
    execute("ip", &["link", "set", &format!("druid-{node}"), state]).await
}

async fn execute(program: impl AsRef<Path>, args: &[&str]) -> anyhow::Result<()> {
    let program = program.as_ref();
    let status = Command::new(program).args(args).status().await?;
    ensure!(status.success(), "{} {args:?}: {status}", program.display());
    Ok(())
}

/// A follower, with the node that only it runs on. The first node is the machine itself.
async fn follower(ns: &TestNamespace) -> anyhow::Result<(Pod, String)> {
    let node_of = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    let pods = ns.pods("t1").await?;
    for pod in &pods {
        let member: EtcdMember = ns.api().get(&pod.name_any()).await?;
        let role = member.status.and_then(|status| status.role);
        let node = node_of(pod).context("a node")?;
        let is_alone = pods
            .iter()
            .filter(|pod| node_of(pod).as_ref() == Some(&node))
            .count()
            == 1;
        if role == Some(MemberRole::Follower) && node != "node1" && is_alone {
            return Ok((pod.clone(), node));
        }
    }
    anyhow::bail!("no follower has a node of its own")
}

/// Cuts a node off, and deletes its Node object, as a cloud provider does when a machine is gone.
async fn lose(ns: &TestNamespace, node: &str, pod: &Pod) -> anyhow::Result<()> {
    let id_of = |member: &EtcdMember| member.status.as_ref().and_then(|status| status.id.clone());
    let old_id = id_of(&ns.api::<EtcdMember>().get(&pod.name_any()).await?);
    let claim = format!("t1-{}", pod.name_any());
    let old_claim = ns.api::<PersistentVolumeClaim>().get(&claim).await?.uid();
    set_link(node, "down").await?;
    Api::<Node>::all(ns.client.clone())
        .delete(node, &DeleteParams::default())
        .await?;
    let old_pod = pod.uid();
    ns.wait_until(&pod.name_any(), "be created again", move |pod: &Pod| {
        pod.uid() != old_pod
    })
    .await?;
    ns.wait_until(
        &claim,
        "be created again",
        move |claim: &PersistentVolumeClaim| claim.uid() != old_claim,
    )
    .await?;
    // The custodian may have been on that node.
    ns.wait_until(&pod.name_any(), "vote again", move |member: &EtcdMember| {
        let role = member.status.as_ref().and_then(|status| status.role.as_ref());
        id_of(member) != old_id && role == Some(&MemberRole::Follower)
    })
    .await?;
    ns.wait_until_ready("t1").await?;
    ns.check_cluster("t1", 3).await?;
    ensure!(
        ns.count_keys(&pod.name_any(), "/kept/").await? == 5,
        "keys are missing"
    );
    Ok(())
}

/// The kubelet registers its node only when it starts.
async fn bring_back(node: &str) -> anyhow::Result<()> {
    let pid = std::fs::read_to_string(state_dir().join(format!("pids/kubelet-{node}")))?;
    execute("kill", &["-9", pid.trim()]).await?;
    set_link(node, "up").await?;
    execute(Path::new(CLUSTER).join("up.sh"), &[]).await
}
