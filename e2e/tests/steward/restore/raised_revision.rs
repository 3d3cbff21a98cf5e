//! Restores raise the revision beyond everything that clients may have seen, and compact what is before it,
//! so that watches end with an error instead of missing events.

use std::fs;

use anyhow::{Context as _, bail, ensure};
use etcd_client::{Client, GetOptions, WatchOptions};
use serde_json::{Value, json};
use testkit::{
    judges::{bbolt_check, check_verification},
    member::run_steward,
    rig::{Rig, Setup, WAIT_TIMEOUT, last_revision, restore_and_dump, revisions},
};
use tokio::time::timeout;

/// The least by which a restore raises the revision.
const MIN_RAISE: i64 = 1_000_000_000;

/// Key, value, create and mod revision, version: all that a client sees of each key.
type Content = Vec<(String, String, i64, i64, i64)>;

async fn content(client: &mut Client) -> anyhow::Result<(i64, Content)> {
    let all = client.get("", Some(GetOptions::new().with_all_keys())).await?;
    let keys = all.kvs().iter().map(|kv| {
        let (key, value) = (kv.key_str()?.to_owned(), kv.value_str()?.to_owned());
        Ok((key, value, kv.create_revision(), kv.mod_revision(), kv.version()))
    });
    let revision = all.header().context("a header")?.revision();
    Ok((revision, keys.collect::<anyhow::Result<_>>()?))
}

/// What a watch returned.
#[derive(Debug, PartialEq)]
enum Watched {
    /// Number of events.
    Events(usize),
    /// An error: all revisions before this one are compacted.
    Compacted(i64),
}

/// Watches all keys from a revision on, until there are so many events or an error.
async fn watch(client: &mut Client, from: i64, count: usize) -> anyhow::Result<Watched> {
    let options = WatchOptions::new().with_all_keys().with_start_revision(from);
    let mut events = client.watch("", Some(options)).await?;
    let mut seen = 0;
    while seen < count {
        let answer = timeout(WAIT_TIMEOUT, events.message()).await?;
        let answer = answer?.context("the watch ended")?;
        if answer.compact_revision() > 0 {
            return Ok(Watched::Compacted(answer.compact_revision()));
        }
        ensure!(!answer.canceled(), "canceled: {}", answer.cancel_reason());
        seen += answer.events().len();
    }
    Ok(Watched::Events(seen))
}

/// Output of `verify --all` for the store.
fn verify_all(rig: &Rig) -> anyhow::Result<Value> {
    let store = rig.store();
    let store = store.to_string_lossy();
    let output = run_steward(&[
        "verify",
        "--all",
        "-o",
        "json",
        "--store-provider=Local",
        "--store-container",
        &store,
    ])?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The watch of a client that has seen lost revisions ends with an error. The client can list the
/// keys, and watch again from the raised revision.
async fn watches_end_after_a_restore(etcd: &'static str) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        etcd,
        ..Setup::single()
    })
    .await?;
    let stored = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(stored).await?;
    let (_, before) = content(&mut rig.client().await?).await?;
    rig.block_store()?;
    let seen = rig.put("/lost/", 20).await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.kill_all();
    rig.unblock_store()?;
    rig.lose_all_volumes().await?;

    ensure!(
        rig.members[0].cluster_id().await? != cluster,
        "it is the same cluster"
    );
    let mut client = rig.client().await?;
    let (raised, after) = content(&mut client).await?;
    ensure!(raised >= stored + MIN_RAISE, "revision {raised}");
    ensure!(before == after, "{before:?}\n{after:?}");
    let compacted = watch(&mut client, seen + 1, 1).await?;
    ensure!(
        compacted == Watched::Compacted(raised),
        "a watch from {}: {compacted:?}",
        seen + 1
    );
    let last = rig.put("/new/", 20).await?;
    ensure!(last == raised + 20);
    ensure!(watch(&mut client, raised + 1, 20).await? == Watched::Events(20));

    let reported = rig.members[0].call("GET", "/member").await?.1["lastRestoration"].clone();
    ensure!(
        reported["revision"] == stored && reported["raisedTo"] == raised,
        "{reported}"
    );
    check_backups_go_on(&rig, stored, last).await?;
    check_all_backups_are_usable(&rig, stored, last)?;

    // Once more, from the chain that begins at the raised revision.
    let (_, before) = content(&mut client).await?;
    rig.lose_all_volumes().await?;
    let mut client = rig.client().await?;
    let (again, after) = content(&mut client).await?;
    ensure!(again >= last + MIN_RAISE && before == after, "revision {again}");
    ensure!(watch(&mut client, last + 1, 1).await? == Watched::Compacted(again));
    let last = rig.put("/newer/", 5).await?;
    rig.wait_until_stored(last).await?;
    ensure!(rig.full_snapshots()?.len() == 3, "{:?}", rig.snapshots()?);
    Ok(())
}

/// Backups continue with a full snapshot at the raised revision, and no gap or other history is reported.
async fn check_backups_go_on(rig: &Rig, stored: i64, last: i64) -> anyhow::Result<()> {
    rig.wait_until_stored(last).await?;
    let fulls = rig.full_snapshots()?;
    ensure!(
        fulls.len() == 2 && revisions(&fulls[1]).1 >= stored + MIN_RAISE,
        "{:?}",
        rig.snapshots()?
    );
    let (status, _) = rig.members[0].call("POST", "/snapshot/delta").await?;
    ensure!(status == 200, "{status}");
    rig.wait_until("backups are current", async || {
        let status = rig.members[0].backup_status().await?;
        ensure!(
            status.uncovered_revisions == 0 && status.error.is_none(),
            "{status:?}"
        );
        Ok(())
    })
    .await?;
    let log = rig.members[0].steward_log();
    for unexpected in [
        "HistoryDiffers",
        "StoreAhead",
        "the cluster is only at",
        "match this cluster's data",
        "has compacted revisions",
    ] {
        ensure!(!log.contains(unexpected), "{unexpected}: {log}");
    }
    let output = verify_all(rig)?;
    let chains = output["chains"].as_array().context("chains")?;
    ensure!(
        chains.len() == 2 && output["newest"]["restorable"] == true,
        "{output}"
    );
    ensure!(
        chains.iter().all(|chain| chain["missing"] == json!([])),
        "{output}"
    );
    Ok(())
}

/// Revisions from before the restore can still be restored, and all backups can be copied and compacted.
fn check_all_backups_are_usable(rig: &Rig, stored: i64, last: i64) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (data_dir, copy) = (folder.path().join("restored"), folder.path().join("copy"));
    fs::create_dir(&copy)?;
    let temp = folder.path().to_string_lossy();
    let container = format!("--store-container={}", rig.store().display());
    let copy_container = format!("--store-container={}", copy.display());
    run_steward(&[
        "restore",
        &format!("--data-dir={}", data_dir.display()),
        &format!("--revision={}", stored - 3),
        "--store-provider=Local",
        &container,
    ])?;
    run_steward(&[
        "copy",
        "--store-provider=Local",
        &copy_container,
        "--source-store-provider=Local",
        &format!("--source-store-container={}", rig.store().display()),
    ])?;
    run_steward(&[
        "compact",
        "--temp-dir",
        &temp,
        "--store-provider=Local",
        &copy_container,
    ])?;
    let records = restore_and_dump(&copy)?;
    let reached = last_revision(&records);
    ensure!(reached == Some(last), "the copy reaches {reached:?}");
    Ok(())
}

#[tokio::test]
async fn watches_end_after_a_restore_with_etcd_3_5() -> anyhow::Result<()> {
    watches_end_after_a_restore("3.5").await
}

#[tokio::test]
async fn watches_end_after_a_restore_with_etcd_3_6() -> anyhow::Result<()> {
    watches_end_after_a_restore("3.6").await
}

#[tokio::test]
async fn watches_end_after_a_restore_with_etcd_3_7() -> anyhow::Result<()> {
    watches_end_after_a_restore("3.7").await
}

/// A second restore, before the restored cluster has stored anything, raises the revision further.
#[tokio::test]
async fn a_second_restore_raises_the_revision_further() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let stored = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(stored).await?;
    rig.lose_all_volumes().await?;
    let seen = rig.put("/lost/", 100).await?;
    ensure!(seen > MIN_RAISE, "revision {seen}");
    rig.kill_all();
    // As if nothing had been stored since the restore.
    for name in rig
        .snapshots()?
        .iter()
        .filter(|name| revisions(name).1 > MIN_RAISE)
    {
        fs::remove_file(rig.store().join("v2").join(name))?;
        // The manifest is stored a moment later.
        let _ = fs::remove_file(rig.store().join("v2").join(format!("Manifest-{name}")));
    }
    rig.api.forget_snapshots(&rig.members[0].name);
    rig.lose_all_volumes().await?;
    let (again, _) = content(&mut rig.client().await?).await?;
    ensure!(again > seen, "{again} isn't beyond {seen}");
    let compacted = watch(&mut rig.client().await?, seen + 1, 1).await?;
    ensure!(compacted == Watched::Compacted(again), "{compacted:?}");
    Ok(())
}

/// The members that join a restored cluster have the same hash as the first one, also after
/// compaction and defragmentation.
async fn members_agree(etcd: &'static str) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        etcd,
        ..Setup::default()
    })
    .await?;
    let stored = rig.put("/kept/", 50).await?;
    rig.wait_until_stored(stored).await?;
    for member in &mut rig.members {
        member.wrapper = vec!["env".into(), "ETCD_VERIFY=all".into()];
    }
    rig.lose_all_volumes().await?;
    rig.wait_until_all_vote().await?;
    let last = rig.put("/new/", 50).await?;
    ensure!(last > MIN_RAISE, "revision {last}");
    wait_until_hashes_agree(&rig, last).await?;
    rig.wait_until("a key is deleted", async || {
        Ok(rig.client().await?.delete("/new/1", None).await?)
    })
    .await?;
    rig.compact(last).await?;
    for member in &rig.members {
        member.client().await?.defragment().await?;
    }
    let last = rig.put("/newer/", 5).await?;
    wait_until_hashes_agree(&rig, last).await?;
    rig.kill_all();
    rig.start_all()?;
    rig.wait_until_ready().await?;
    wait_until_hashes_agree(&rig, last).await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/kept/").await? == 50,
            "{} lacks keys",
            member.name
        );
    }
    for member in &mut rig.members {
        member.stop_launcher()?;
        check_verification(&member.launcher_log()).with_context(|| member.log_tail())?;
        bbolt_check(etcd.parse()?, &member.data_dir().join("member/snap/db"))?;
    }
    Ok(())
}

async fn wait_until_hashes_agree(rig: &Rig, revision: i64) -> anyhow::Result<()> {
    rig.wait_until("all members have the same hash", async || {
        let mut found = Vec::new();
        for member in &rig.members {
            let answer = member.client().await?.hash_kv(revision).await?;
            found.push((answer.hash(), answer.compact_version()));
        }
        let Some(first) = found.first() else {
            bail!("no members")
        };
        ensure!(found.iter().all(|one| one == first), "{found:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn members_agree_after_a_raised_revision_with_etcd_3_5() -> anyhow::Result<()> {
    members_agree("3.5").await
}

#[tokio::test]
async fn members_agree_after_a_raised_revision_with_etcd_3_6() -> anyhow::Result<()> {
    members_agree("3.6").await
}

#[tokio::test]
async fn members_agree_after_a_raised_revision_with_etcd_3_7() -> anyhow::Result<()> {
    members_agree("3.7").await
}

/// On request the cluster continues at the revision of the backups, with a new chain.
#[tokio::test]
async fn the_revision_is_kept_on_request() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let stored = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(stored).await?;
    rig.lose_all_volumes_and_keep_revision().await?;
    let (revision, _) = content(&mut rig.client().await?).await?;
    ensure!(revision == stored, "revision {revision}");
    let reported = rig.members[0].call("GET", "/member").await?.1["lastRestoration"].clone();
    ensure!(
        reported["revision"] == stored && reported["raisedTo"].is_null(),
        "{reported}"
    );
    let last = rig.put("/new/", 10).await?;
    rig.wait_until_stored(last).await?;
    ensure!(rig.full_snapshots()?.len() == 2, "{:?}", rig.snapshots()?);
    let log = rig.members[0].steward_log();
    ensure!(
        !log.contains("HistoryDiffers")
            && !log.contains("the cluster is only at")
            && !log.contains("match this cluster's data"),
        "{log}"
    );
    let watched = watch(&mut rig.client().await?, stored + 1, 10).await?;
    ensure!(watched == Watched::Events(10), "{watched:?}");
    Ok(())
}

/// The first full snapshot after a restore has no event by which the next backup owner could recognize it.
#[tokio::test]
async fn the_next_owner_continues_the_chain_of_an_idle_restored_cluster() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.wait_until_stored(rig.put("/a/", 3).await?).await?;
    rig.lose_all_volumes().await?;
    let (raised, _) = content(&mut rig.client().await?).await?;
    rig.wait_until_stored(raised).await?;
    rig.wait_until_backups_work().await?;
    let before = rig.full_snapshots()?;
    rig.restart_stewards()?;
    rig.wait_until_backups_work().await?;
    rig.wait_until_stored(rig.put("/b/", 1).await?).await?;
    ensure!(rig.full_snapshots()? == before, "{:?}", rig.snapshots()?);
    Ok(())
}
