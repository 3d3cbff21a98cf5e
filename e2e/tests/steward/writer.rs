//! The writer that other scenarios rely on notices an outage and a lost write.

use std::time::Duration;

use testkit::{
    member::Member,
    rig::{Rig, Setup},
    steps::expect_error,
    writer::Writer,
};
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(50);

#[tokio::test]
async fn the_writer_fails_if_most_voters_are_down_together() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    let writer = Writer::start(&rig, PAUSE).await?;
    writer.wait_for_writes(20).await?;
    rig.members[1..].iter_mut().for_each(Member::kill);
    sleep(Duration::from_secs(5)).await;
    rig.members[1..].iter_mut().try_for_each(Member::start)?;
    rig.wait_until_ready().await?;
    expect_error(writer.stop_and_check().await, "down together")
}

#[tokio::test]
async fn the_writer_fails_if_an_acknowledged_write_is_gone() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    let writer = Writer::start(&rig, PAUSE).await?;
    writer.stop_and_check().await?;
    let first = writer.acknowledged().remove(0);
    rig.client().await?.delete(first.key, None).await?;
    expect_error(writer.check_durability().await, "aren't in the cluster")
}
