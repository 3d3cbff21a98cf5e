//! The probe that other scenarios rely on notices an outage.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use e2e::WriteProbe;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
};
use tokio::time::sleep;

#[tokio::test]
async fn the_probe_fails_if_most_voters_are_down_together() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    let probe = WriteProbe::start_with_members(rig.members.iter().map(Member::client_url).collect()).await?;
    sleep(Duration::from_secs(2)).await;
    rig.members[1..].iter_mut().for_each(Member::kill);
    sleep(Duration::from_secs(5)).await;
    rig.members[1..].iter_mut().try_for_each(Member::start)?;
    rig.wait_until_ready().await?;
    let error = probe.stop().await.err().context("the probe noticed nothing")?;
    ensure!(error.to_string().contains("down together"), "{error}");
    Ok(())
}
