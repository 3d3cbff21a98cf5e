//! A volume from before peer TLS was switched on or off. By its data, the members have the other scheme.

use anyhow::ensure;
use testkit::rig::{Rig, Setup};

use super::support::{copy_volume, roll_back_volume};

async fn follows_the_cluster(https: bool) -> anyhow::Result<()> {
    let mut rig = Rig::start_with_mixed_schemes(Setup::without_backups(3, "3.6"), !https).await?;
    rig.members[2].stop_launcher()?;
    rig.members[2].kill();
    let earlier = copy_volume(&rig.members[2])?;
    rig.start_all()?;
    rig.wait_until_ready().await?;

    rig.switch_peer_tls(https)?;
    rig.wait_until_switched().await?;
    rig.put("/kept/", 10).await?;

    rig.members[2].kill();
    roll_back_volume(&rig.members[2], &earlier)?;
    // It would show that the volume is old.
    rig.api.reset_lease("t1-2");
    // Without peer TLS, the etcd-controller takes the certificates away.
    rig.members[2].mixed_peer_schemes = https;
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[2].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    rig.wait_until_all_vote().await
}

#[tokio::test]
async fn a_volume_from_before_peer_tls_follows_the_cluster() -> anyhow::Result<()> {
    follows_the_cluster(true).await
}

#[tokio::test]
async fn a_volume_from_the_time_of_peer_tls_follows_the_cluster() -> anyhow::Result<()> {
    follows_the_cluster(false).await
}
