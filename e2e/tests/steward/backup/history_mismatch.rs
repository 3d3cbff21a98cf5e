//! Backups of another history: a full snapshot begins a new chain, and no delta snapshot continues the old
//! one.

use std::{fs, process::Command};

use anyhow::ensure;
use etcd_client::GetOptions;
use serde_json::json;
use testkit::{
    chain::check_restore,
    rig::{Rig, Setup, revisions},
};

/// The data returns to an earlier state, and later reaches the stored revisions again, which then have other
/// events.
#[tokio::test]
async fn data_put_back_to_an_earlier_state_gets_a_new_chain() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    let (data, aside) = (rig.members[0].data_dir(), rig.members[0].temp().join("older"));
    let copy = |from, to| Command::new("cp").arg("-r").arg(from).arg(to).status();
    ensure!(copy(&data, &aside)?.success());
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let lost = rig.put("/lost/", 20).await?;
    rig.wait_until_stored(lost).await?;
    rig.kill_all();
    // After a second heartbeat it would show that the data is old, and etcd wouldn't be started.
    rig.api.reset_lease("t1-0");
    fs::remove_dir_all(&data)?;
    ensure!(copy(&aside, &data)?.success());
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until("the store is reported to be ahead", async || {
        let error = rig.members[0].backup_status().await?.error;
        ensure!(
            error.as_ref().is_some_and(|error| error.reason == "StoreAhead"),
            "{error:?}"
        );
        Ok(())
    })
    .await?;
    // More keys than were lost, so that revisions are used again.
    let new = rig.put("/new/", 40).await?;
    ensure!(new > lost);
    rig.wait_until_stored(new).await?;
    let stored = rig.snapshots()?;
    let of_new = stored.iter().filter(|name| revisions(name).1 > lost);
    let fulls = of_new.clone().filter(|name| name.starts_with("Full-")).count();
    ensure!(
        fulls == 1
            && of_new
                .clone()
                .next()
                .is_some_and(|first| first.starts_with("Full-")),
        "{stored:?}"
    );
    check_restore(&mut rig).await?;
    ensure!(rig.members[0].count_keys("/lost/").await? == 0);
    ensure!(rig.members[0].count_keys("/new/").await? == 40);
    Ok(())
}

/// While a necessary full snapshot fails, no delta snapshots are stored.
#[tokio::test]
async fn deltas_wait_for_their_full_snapshot() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::single())?;
    let temp = rig.members[0].temp();
    fs::remove_dir_all(&temp)?;
    fs::write(&temp, "not a folder")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    for number in 0..3 {
        rig.put(&format!("/key/{number}/"), 5).await?;
        rig.wait_until("the request fails with the reason", async || {
            let (status, answer) = rig.members[0].call("POST", "/snapshot/full").await?;
            ensure!(
                status == 503 && answer["reason"] == "ScratchSpace",
                "{status}: {answer}"
            );
            Ok(())
        })
        .await?;
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        ensure!(rig.snapshots()?.is_empty(), "{:?}", rig.snapshots()?);
    }
    fs::remove_file(&temp)?;
    fs::create_dir(&temp)?;
    let revision = rig.put("/last/", 5).await?;
    rig.wait_until_stored(revision).await?;
    let stored = rig.snapshots()?;
    ensure!(stored.iter().any(|name| name.starts_with("Full-")), "{stored:?}");
    check_restore(&mut rig).await
}

/// While the steward can't read the backups, it doesn't compact history to get below the quota: they may lack
/// it.
#[tokio::test]
async fn history_that_backups_may_lack_is_kept() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        size: 1,
        options: json!({"quota-backend-bytes": 16 << 20}),
        ..Setup::default()
    })
    .await?;
    rig.kill_all();
    rig.block_store()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let mut client = rig.client().await?;
    let value = "x".repeat(256 << 10);
    while client.put("/key", value.as_str(), None).await.is_ok() {}
    rig.wait_until("the steward has tried to free space", async || {
        // Defragmentation alone may free enough.
        ensure!(
            rig.members[0]
                .steward_log()
                .contains("without compaction, because it is unknown")
        );
        Ok(())
    })
    .await?;
    let first = GetOptions::new().with_revision(2);
    let answer = client.get("/key", Some(first)).await?;
    ensure!(answer.kvs().len() == 1, "{answer:?}");
    Ok(())
}
