//! A recovery that is aborted. The test writes the annotations, as the etcd-controller does.

use anyhow::{Context as _, ensure};
use api::labels::annotation;
use serde_json::json;
use testkit::{
    recovery::recovery,
    rig::{Rig, Setup},
};

/// The other members are released at that moment, and may have read the records without the new cluster.
#[tokio::test]
async fn an_abort_that_overtakes_the_restore_keeps_the_old_data() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::without_backups(1, "3.6"))?;
    rig.api.interfere(|member| {
        if member["status"]["lastRestoration"]["clusterID"].is_string() {
            member["metadata"]["annotations"] = json!({});
        }
    });
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/kept/", 15).await?;
    let old = rig.members[0].cluster_id().await?;
    rig.members[0].stop_launcher()?;
    rig.kill_all();
    rig.api
        .annotate("t1-0", &json!({annotation::RECOVERY: recovery(old, "Restoring")}))?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let status = rig
        .api
        .member("t1-0")
        .and_then(|member| member.status)
        .context("a status")?;
    ensure!(status.last_restoration.is_some(), "nothing was restored");
    ensure!(
        rig.members[0].cluster_id().await? == old,
        "the new cluster has started"
    );
    Ok(())
}
