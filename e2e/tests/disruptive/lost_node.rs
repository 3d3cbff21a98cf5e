//! A node is lost with the volume of a member.

use std::env;

use e2e::{
    namespace::{etcd, run},
    node,
};
use serde_json::json;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster, and no other test there"]
async fn a_member_moves_to_another_node_with_a_new_volume() -> anyhow::Result<()> {
    anyhow::ensure!(
        env::var_os("DRUID_KUBECONFIG").is_none(),
        "only the nodes of the dev cluster can be stopped"
    );
    run("lost-node", |ns| async move {
        let mut manifest = etcd("t1", 3, &json!({}));
        node::tolerate_loss(&mut manifest);
        ns.start_etcd(&manifest).await?;
        ns.put_keys("t1-0", "/kept/", 5).await?;
        let writer = ns.start_writer("t1").await?;
        node::lose_node_of_follower(&ns).await?;
        writer.stop_and_check().await
    })
    .await
}
