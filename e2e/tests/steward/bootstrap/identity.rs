//! Members that lost their data, or have that of another cluster, join the one cluster of their Etcd. They
//! never form or serve a second one.

use std::{collections::BTreeSet, fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use testkit::{
    machine::free_port,
    member::Member,
    proxy::Proxy,
    rig::{Rig, Setup},
    steps::wait_until_recorded,
};
use tokio::time::{sleep, timeout};

/// In this time a member that doesn't wait would have started.
const START_TIME: Duration = Duration::from_secs(8);

/// IDs of the clusters that members serve at this moment.
async fn served(rig: &Rig) -> BTreeSet<String> {
    let mut clusters = BTreeSet::new();
    for member in &rig.members {
        if let Ok(Ok(cluster)) = timeout(Duration::from_millis(500), member.cluster_id()).await {
            clusters.insert(format!("{cluster:x}"));
        }
    }
    clusters
}

/// Waits until all members serve a cluster. Fails if one of them serves another cluster meanwhile.
async fn wait_until_all_serve(rig: &Rig, cluster: u64) -> anyhow::Result<()> {
    let only = BTreeSet::from([format!("{cluster:x}")]);
    rig.wait_until("all members serve the cluster", async || {
        let now = served(rig).await;
        if now.iter().any(|served| !only.contains(served)) {
            return Ok(Err(now));
        }
        for member in &rig.members {
            ensure!(
                member.cluster_id().await? == cluster,
                "{} isn't a member of it",
                member.name
            );
        }
        Ok(Ok(()))
    })
    .await?
    .map_err(|two| anyhow::anyhow!("clusters {two:?} were served, and not only {cluster:x}"))
}

/// Waits until a member reports that it waits, with this reason and this part of the message.
async fn wait_until_waiting(
    rig: &Rig,
    member: usize,
    reason: &str,
    message_part: &str,
) -> anyhow::Result<()> {
    rig.wait_until(&format!("it reports {reason}"), async || {
        let (_, status) = rig.members[member].call("GET", "/member").await?;
        let initialized = condition(&status, "Initialized")?;
        let message = initialized["message"].as_str().context("a message")?;
        ensure!(
            initialized["reason"] == reason && message.contains(message_part),
            "{initialized}"
        );
        // The other fields agree, whatever its state was before.
        ensure!(condition(&status, "Ready")?["reason"] == reason, "{status}");
        ensure!(status["state"] != "Started", "{status}");
        Ok(())
    })
    .await
}

/// A condition in a response of `GET /member`.
fn condition<'a>(status: &'a Value, type_: &str) -> anyhow::Result<&'a Value> {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let found = conditions.find(|condition| condition["type"] == type_);
    found.with_context(|| format!("no condition {type_} in {status}"))
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "copy {} to {}", from.display(), to.display());
    Ok(())
}

/// Starts three members with ten keys that are stored, and five more that aren't.
async fn with_unstored_keys() -> anyhow::Result<Rig> {
    let rig = Rig::start(Setup::default()).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    wait_until_recorded(&rig).await?;
    rig.block_store()?;
    rig.put("/kept/later/", 5).await?;
    Ok(rig)
}

/// The other members answer too slowly. That doesn't mean that they have no data.
#[tokio::test]
async fn members_that_answer_slowly_have_not_lost_their_data() -> anyhow::Result<()> {
    let mut rig = with_unstored_keys().await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.unblock_store()?;
    rig.members[0].kill();
    rig.members[0].wipe_volume()?;
    let mut proxies = Vec::new();
    for member in &mut rig.members[1..] {
        let (client, api) = (free_port()?, free_port()?);
        let etcd = member.set_client_proxy(client);
        proxies.push(Proxy::start(client, etcd).await?);
        proxies.push(Proxy::start(api, member.api_port()).await?);
        member.set_api_proxy(api);
    }
    for proxy in &proxies {
        proxy.limit_download(2);
    }
    rig.reconfigure()?;
    // Stewards start again when their configuration changes. This is faster.
    rig.restart_stewards()?;
    wait_until_waiting(
        &rig,
        0,
        "PeersUnreachable",
        "t1-1 hasn't reported what is on its volume",
    )
    .await?;
    sleep(START_TIME).await;
    ensure!(!rig.members[0].data_dir().exists(), "it started alone");
    for proxy in &proxies {
        proxy.limit_download(u64::MAX);
    }
    wait_until_all_serve(&rig, cluster).await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 15,
        "keys are missing"
    );
    Ok(())
}

/// The other members start later.
#[tokio::test]
async fn members_that_start_late_have_not_lost_their_data() -> anyhow::Result<()> {
    let mut rig = with_unstored_keys().await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.kill_all();
    rig.unblock_store()?;
    rig.members[0].wipe_volume()?;
    rig.members[0].start()?;
    wait_until_waiting(
        &rig,
        0,
        "PeersUnreachable",
        "t1-2 hasn't reported what is on its volume",
    )
    .await?;
    // One of them is no quorum, but it has data.
    rig.members[1].start()?;
    wait_until_waiting(&rig, 0, "PeersUnreachable", &format!("cluster {cluster:x}")).await?;
    ensure!(!rig.members[0].data_dir().exists(), "it started alone");
    rig.members[2].start()?;
    wait_until_all_serve(&rig, cluster).await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 15,
        "keys are missing"
    );
    Ok(())
}

/// The Etcd is deleted and created again, and its volume claims are kept: the members return with
/// their data.
#[tokio::test]
async fn a_recreated_etcd_keeps_its_data() -> anyhow::Result<()> {
    let mut rig = with_unstored_keys().await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.kill_all();
    rig.unblock_store()?;
    rig.recreate_etcd("u-2")?;
    rig.start_all()?;
    wait_until_all_serve(&rig, cluster).await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 15,
        "keys are missing"
    );
    Ok(())
}

/// One of the volume claims is lost. Its member joins the other two, instead of restoring a backup.
#[tokio::test]
async fn a_recreated_etcd_without_its_first_claim() -> anyhow::Result<()> {
    let mut rig = with_unstored_keys().await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.kill_all();
    rig.unblock_store()?;
    rig.recreate_etcd("u-2")?;
    rig.members[0].wipe_volume()?;
    // It starts first.
    rig.members[0].start()?;
    wait_until_waiting(&rig, 0, "MembersUnknown", "hasn't reported").await?;
    rig.start_all()?;
    wait_until_all_serve(&rig, cluster).await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 15,
        "keys are missing"
    );
    rig.wait_until_all_vote().await
}

/// An Etcd with one new member is scaled out over two old volumes. These have a majority of the former
/// cluster, but join the new one. Their old data is set aside until they are voters.
#[tokio::test]
async fn old_volumes_rejoin_the_recreated_cluster() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/old/", 10).await?;
    let old = rig.members[0].cluster_id().await?;
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    let rest = rig.members.split_off(1);
    rig.recreate_etcd("u-2")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/new/", 7).await?;
    let new = rig.members[0].cluster_id().await?;
    ensure!(old != new, "it is the old cluster");
    rig.members.extend(rest);
    rig.configure_new_members(1)?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    wait_until_all_serve(&rig, new).await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/new/").await? == 7,
            "{} lacks keys",
            member.name
        );
        ensure!(
            member.count_keys("/old/").await? == 0,
            "{} has keys of the old cluster",
            member.name
        );
    }
    for member in &rig.members[1..] {
        let kept = member.set_aside()?;
        ensure!(kept.len() == 1, "{}: {kept:?}", member.name);
        ensure!(kept[0].join("member/snap/db").exists(), "{kept:?}");
    }
    rig.wait_until_all_vote().await
}

/// A member gets back the volume of an earlier cluster in which it was alone, so that it could serve without
/// the others. It waits for them instead.
#[tokio::test]
async fn data_of_an_earlier_cluster_is_not_started() -> anyhow::Result<()> {
    earlier_data_waits(|_| Ok(()), "DataOfOtherCluster").await
}

/// No record says which cluster is the current one.
#[tokio::test]
async fn without_records_data_of_an_earlier_cluster_is_not_started() -> anyhow::Result<()> {
    earlier_data_waits(Rig::recreate_etcd_members, "DataUnconfirmed").await
}

async fn earlier_data_waits(
    while_down: fn(&mut Rig) -> anyhow::Result<()>,
    reason: &str,
) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    rig.put("/old/", 3).await?;
    let old = rig.members[0].cluster_id().await?;
    rig.kill_all();
    let aside = rig.members[0].volume().with_file_name("older");
    fs::rename(rig.members[0].volume(), &aside)?;
    fs::create_dir(rig.members[0].volume())?;
    rig.recreate_etcd("u-2")?;
    rig.resize(3)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/kept/", 10).await?;
    let cluster = rig.members[1].cluster_id().await?;
    ensure!(old != cluster, "it is the old cluster");
    wait_until_recorded(&rig).await?;
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    fs::remove_dir(rig.members[0].volume())?;
    copy(&aside, &rig.members[0].volume())?;
    while_down(&mut rig)?;
    rig.members[0].start()?;
    wait_until_waiting(&rig, 0, reason, &format!("cluster {old:x}")).await?;
    ensure!(rig.members[0].etcd_pid().is_none(), "etcd runs");
    rig.start_all()?;
    wait_until_all_serve(&rig, cluster).await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    let kept = rig.members[0].set_aside()?;
    ensure!(kept.len() == 1, "{kept:?}");
    Ok(())
}

/// The data directory of a single member is replaced by that of another cluster. It isn't started, since the
/// volume records the expected cluster.
#[tokio::test]
async fn another_clusters_data_is_refused_by_a_single_member() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::single()
    })
    .await?;
    rig.put("/kept/", 3).await?;
    let mut other = Rig::start(Setup {
        backup: json!(null),
        ..Setup::single()
    })
    .await?;
    let (own_id, other_id) = (
        rig.members[0].cluster_id().await?,
        other.members[0].cluster_id().await?,
    );
    rig.wait_until("the cluster is recorded", async || {
        let identity = fs::read_to_string(rig.members[0].volume().join("identity.json"))?;
        ensure!(identity.contains(&format!("{own_id:x}")), "{identity}");
        Ok(())
    })
    .await?;
    rig.kill_all();
    other.kill_all();
    let data = rig.members[0].data_dir();
    let aside = data.with_file_name("own");
    fs::rename(&data, &aside)?;
    copy(&other.members[0].data_dir(), &data)?;
    rig.start_all()?;
    wait_until_waiting(&rig, 0, "DataOfOtherCluster", &format!("cluster {other_id:x}")).await?;
    ensure!(rig.members[0].etcd_pid().is_none(), "etcd runs");
    fs::remove_dir_all(&data)?;
    fs::rename(&aside, &data)?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 3,
        "keys are missing"
    );
    Ok(())
}

/// All members report that they have no data. The cluster is restored automatically, and the loss is
/// reported.
#[tokio::test]
async fn a_cluster_without_data_is_restored_automatically() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    wait_until_recorded(&rig).await?;
    rig.kill_all();
    rig.members.iter().try_for_each(Member::delete_data_dir)?;
    // As long as t1-2 doesn't answer, it may have the data.
    rig.members[0].start()?;
    rig.members[1].start()?;
    wait_until_waiting(&rig, 0, "PeersUnreachable", "t1-2 hasn't reported").await?;
    wait_until_waiting(&rig, 0, "PeersUnreachable", "t1-1 has no data").await?;
    sleep(START_TIME).await;
    ensure!(!rig.members[0].data_dir().exists(), "it started without t1-2");
    // As long as the store doesn't answer, it may have backups.
    rig.block_store()?;
    rig.members[2].start()?;
    wait_until_waiting(&rig, 0, "StoreUnreachable", "").await?;
    rig.unblock_store()?;
    rig.wait_until_ready().await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/kept/").await? == 10,
            "{} lacks keys",
            member.name
        );
    }
    let (_, status) = rig.members[0].call("GET", "/member").await?;
    let restoration = &status["lastRestoration"];
    ensure!(restoration["reason"] == "AllDataLost", "{restoration}");
    let message = restoration["message"].as_str().context("a message")?;
    ensure!(
        message.contains("no member of this cluster has data left"),
        "{message}"
    );
    rig.wait_until_all_vote().await
}

/// Without backups nothing starts, until somebody confirms that the cluster may begin empty.
#[tokio::test]
async fn without_data_and_backups_nothing_starts() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    wait_until_recorded(&rig).await?;
    rig.kill_all();
    rig.members.iter().try_for_each(Member::delete_data_dir)?;
    rig.start_all()?;
    for member in 0..3 {
        wait_until_waiting(&rig, member, "DataLost", "delete the EtcdMembers").await?;
    }
    rig.recreate_etcd_members()?;
    rig.wait_until_ready().await
}
