//! The leadership is moved on request.

use anyhow::{Context as _, ensure};
use testkit::rig::{Rig, Setup};

/// Before a pod is replaced, its member hands over the leadership. Repeated requests change nothing, and a member
/// that is down doesn't get it.
#[tokio::test]
async fn the_leadership_moves_to_a_member_that_serves() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    // A slow handover is given up by etcd, and another member may be elected at any time.
    let (first, second) = rig
        .wait_until("the leader hands over", async || {
            let first = rig.leader().await?;
            let moved = rig.members[first].move_leader().await??;
            ensure!(
                moved.moved && moved.leader != rig.members[first].name,
                "{moved:?}"
            );
            let second = rig.leader().await?;
            ensure!(rig.members[second].name == moved.leader, "{second} leads");
            let repeated = rig.members[first].move_leader().await??;
            ensure!(!repeated.moved && repeated.leader == moved.leader, "{repeated:?}");
            Ok((first, second))
        })
        .await?;
    let third = (0..3)
        .find(|ordinal| ![first, second].contains(ordinal))
        .context("a third member")?;
    rig.members[third].kill();
    rig.wait_until("the leader hands over to the member that is left", async || {
        let leader = rig.leader().await?;
        let moved = rig.members[leader].move_leader().await??;
        let others = [&rig.members[leader].name, &rig.members[third].name];
        ensure!(moved.moved && !others.contains(&&moved.leader), "{moved:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_leadership_of_a_single_member_is_not_moved() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    let refused = rig.members[0].move_leader().await?;
    let status = refused.err().context("it has moved")?;
    ensure!(
        status.message().contains("no other member is a serving voter"),
        "{status:?}"
    );
    rig.put("/key/", 1).await?;
    Ok(())
}
