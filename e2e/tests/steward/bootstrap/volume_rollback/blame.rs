//! Which crashes of etcd make a member give up its data.

use anyhow::ensure;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
    steps::install_fake_etcd,
};

use super::{
    follower,
    support::{copy_volume, put_new_keys, roll_back_volume, wait_until_rejoined},
};

/// Waits until a member reports more crashes with `error` than a rejoin takes, and checks that its data isn't blamed.
async fn crashes_without_blame(rig: &Rig, member: usize, error: &str) -> anyhow::Result<()> {
    let member = &rig.members[member];
    let report = rig.wait_until("the crashes are reported", async || {
        let (reason, message) = member.condition("Ready").await?;
        let count = message.split(' ').find_map(|word| word.parse::<u32>().ok());
        ensure!(
            reason == "NotServing" && count >= Some(3) && message.contains("exit code 2"),
            "{reason}: {message}"
        );
        Ok(message)
    });
    let message = report.await?;
    ensure!(
        message.contains(error) && !message.contains("contradict"),
        "{message}"
    );
    ensure!(member.set_aside()?.is_empty(), "its data was set aside");
    Ok(())
}

/// Go's runtime refuses the variable with the exit code of a panic. The member falls behind, and keeps its data.
#[tokio::test]
async fn a_typo_in_gomemlimit_is_not_damage() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let before = rig.members[member].id().await?;
    rig.members[member].kill();
    put_new_keys(rig.members[(member + 1) % 3].client().await?).await?;
    let folder = tempfile::tempdir()?;
    install_fake_etcd(
        folder.path(),
        "export GOMEMLIMIT=900M\nPATH=${PATH#*:} exec etcd \"$@\"",
    )?;
    rig.members[member].path_prefix = Some(folder.path().to_owned());
    rig.members[member].start()?;
    crashes_without_blame(&rig, member, "GOMEMLIMIT").await?;

    rig.members[member].kill();
    rig.members[member].path_prefix = None;
    rig.members[member].start()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[member].id().await? == before, "it is another member");
    Ok(())
}

/// A follower's volume is put back, and Raft panics. The member keeps its data until the probation has ended, whose
/// beginning and end restart nothing.
#[tokio::test]
async fn a_member_rejoins_only_after_the_probation() -> anyhow::Result<()> {
    // Only the leader that has got the member's acknowledgements notices that they are lost.
    let mut rig = Rig::start(Setup::without_backups(3, "3.6").with_steady_leader()).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let before = rig.members[member].id().await?;
    rig.members[member].stop_launcher()?;
    rig.members[member].kill();
    let copy = copy_volume(&rig.members[member])?;
    rig.members[member].start()?;
    rig.wait_until_ready().await?;
    put_new_keys(rig.members[member].client().await?).await?;

    let other = (member + 1) % 3;
    let etcd = rig.members[other].etcd_pid();
    rig.members.iter().try_for_each(Member::begin_probation)?;
    rig.members[member].kill();
    // It would show that the volume is old, before etcd is started.
    rig.api.reset_lease(&rig.members[member].name);
    roll_back_volume(&rig.members[member], &copy)?;
    rig.members[member].start()?;
    crashes_without_blame(&rig, member, "out of range").await?;

    rig.members.iter().try_for_each(Member::end_probation)?;
    wait_until_rejoined(&rig, member, before).await?;
    ensure!(rig.members[other].etcd_pid() == etcd, "etcd was restarted");
    ensure!(
        !rig.members[other]
            .steward_log()
            .contains("starting again with the new one"),
        "the steward was restarted"
    );
    Ok(())
}
