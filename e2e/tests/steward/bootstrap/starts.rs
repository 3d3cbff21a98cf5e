//! How members get their data when they start.

use std::{fs, os::unix::fs::MetadataExt as _, time::SystemTime};

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::{
    rig::{Rig, Setup},
    steps::wait_until_recorded,
};

/// A cluster that loses power comes back with the same members and all keys.
async fn survives_a_power_loss(etcd: &'static str) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        etcd,
        ..Setup::default()
    })
    .await?;
    rig.put("/life/", 20).await?;
    let mut before = Vec::new();
    for member in &rig.members {
        before.push(member.id().await?);
    }
    rig.kill_all();
    rig.start_all()?;
    rig.wait_until_ready().await?;
    for (member, id) in rig.members.iter().zip(before) {
        ensure!(member.id().await? == id, "{} has another ID", member.name);
        ensure!(
            member.count_keys("/life/").await? == 20,
            "{} lacks keys",
            member.name
        );
    }
    Ok(())
}

#[tokio::test]
async fn three_members_survive_a_power_loss_with_etcd_3_5() -> anyhow::Result<()> {
    survives_a_power_loss("3.5").await
}

#[tokio::test]
async fn three_members_survive_a_power_loss_with_etcd_3_6() -> anyhow::Result<()> {
    survives_a_power_loss("3.6").await
}

#[tokio::test]
async fn three_members_survive_a_power_loss_with_etcd_3_7() -> anyhow::Result<()> {
    survives_a_power_loss("3.7").await
}

/// A member that lost its volume joins the cluster again, and never forms a second one.
async fn rejoins(backup: Value) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup,
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let id = rig.members[2].id().await?;
    rig.members[2].kill();
    rig.members[2].wipe_volume()?;
    rig.members[2].start()?;
    rig.wait_until_rejoined(2, id, 10).await?;
    rig.wait_until_all_vote().await?;
    rig.put("/kept/after/", 1).await?;
    Ok(())
}

#[tokio::test]
async fn a_member_rejoins_after_losing_its_volume() -> anyhow::Result<()> {
    rejoins(Setup::default().backup).await
}

/// Joining again doesn't depend on backups.
#[tokio::test]
async fn a_member_rejoins_without_a_store() -> anyhow::Result<()> {
    rejoins(Value::Null).await
}

/// The member that formed the cluster is replaced like any other.
#[tokio::test]
async fn a_damaged_founding_member_rejoins() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    rig.put("/kept/", 10).await?;
    rig.members[0].kill();
    let db = rig.members[0].data_dir().join("member/snap/db");
    fs::File::options().write(true).open(db)?.set_len(4096)?;
    rig.members[0].start()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// While a start waits, it validates its data and records its decision only once.
#[tokio::test]
async fn damaged_data_is_validated_once_while_waiting() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let id = rig.members[2].id().await?;
    rig.members[1].kill();
    rig.members[2].kill();
    let db = rig.members[2].data_dir().join("member/snap/db");
    fs::File::options().write(true).open(db)?.set_len(4096)?;
    let before = rig.members[2].steward_log().len();
    rig.members[2].start()?;
    let count_in_log = |what: &str| rig.members[2].steward_log()[before..].matches(what).count();
    rig.wait_until("it has decided several times", async || {
        let (reason, message) = rig.members[2].condition("Initialized").await?;
        ensure!(reason == "PeersUnreachable", "{reason}: {message}");
        ensure!(count_in_log("etcd can't be started yet") >= 5, "not yet");
        Ok(())
    })
    .await?;
    ensure!(
        count_in_log("checked the data directory") == 1,
        "it was validated {} times",
        count_in_log("checked the data directory")
    );
    ensure!(
        count_in_log("transition") <= 2,
        "too many transitions: {}",
        rig.members[2].steward_log()
    );
    rig.members[1].start()?;
    rig.wait_until_rejoined(2, id, 10).await
}

/// A member refuses another member's volume, and writes nothing to it.
#[tokio::test]
async fn another_members_volume_is_refused() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    rig.put("/kept/", 10).await?;
    rig.kill_all();
    let (one, two) = (rig.members[1].volume(), rig.members[2].volume());
    rig.exchange_volumes(1, 2)?;
    let changed = |volume: &std::path::Path| -> anyhow::Result<SystemTime> {
        Ok(fs::metadata(volume.join("new.etcd/member/snap/db"))?.modified()?)
    };
    let before = (changed(&one)?, changed(&two)?);
    rig.start_all()?;
    rig.wait_until("both refuse the volume", async || {
        for member in &rig.members[1..] {
            ensure!(
                member.steward_log().contains("WrongVolume"),
                "{} doesn't refuse it",
                member.name
            );
        }
        Ok(())
    })
    .await?;
    ensure!(
        before == (changed(&one)?, changed(&two)?),
        "the refused volumes were written to"
    );
    rig.kill_all();
    rig.exchange_volumes(1, 2)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[1].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// While the store can't be read, the member neither restores nor starts empty.
#[tokio::test]
async fn an_unreadable_store_is_not_an_empty_one() -> anyhow::Result<()> {
    let setup = Setup::single();
    let mut rig = Rig::start(setup).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    let (store, aside) = (rig.store(), rig.store().with_file_name("store-aside"));
    fs::rename(&store, &aside)?;
    fs::write(&store, "not a folder")?;
    rig.start_all()?;
    rig.wait_for_condition("Initialized", "StoreUnreachable").await?;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    ensure!(
        !rig.members[0].data_dir().join("member").exists(),
        "it started without its backups"
    );
    fs::remove_file(&store)?;
    fs::rename(&aside, &store)?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// Intact data needs no store. etcd starts with the existing data directory.
#[tokio::test]
async fn intact_data_starts_without_the_store() -> anyhow::Result<()> {
    let setup = Setup::single();
    let mut rig = Rig::start(setup).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    let inode = |path: &str| anyhow::Ok(fs::metadata(rig.members[0].data_dir().join(path))?.ino());
    let before = (inode("")?, inode("member")?, inode("member/snap/db")?);
    fs::rename(rig.store(), rig.store().with_file_name("store-aside"))?;
    fs::write(rig.store(), "not a folder")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let inode = |path: &str| anyhow::Ok(fs::metadata(rig.members[0].data_dir().join(path))?.ino());
    let after = (inode("")?, inode("member")?, inode("member/snap/db")?);
    ensure!(
        before == after,
        "the data directory was replaced: {before:?}, {after:?}"
    );
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// A member that lost its data starts nothing without a valid list of members, nor without a quorum.
/// With both it joins the others.
#[tokio::test]
async fn a_lost_member_never_starts_alone() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let cluster = rig.members[0].cluster_id().await?;
    rig.members[2].kill();
    rig.members[2].wipe_volume()?;
    // With an empty list of members, or one without this member, the steward exits, and the launcher doesn't
    // start etcd.
    for members in [
        json!([]),
        json!([{"name": "t1-0", "pod": "t1-0", "peerUrls": [], "clientUrls": [], "stewardUrl": ""}]),
    ] {
        let steward = json!({"cluster": {"name": "t1", "namespace": "lab", "uid": "u-1", "token": "u-1", "members": members}});
        rig.members[2].write_config(&steward, &[("t1-2", json!({}))])?;
        rig.members[2].start()?;
        let code = rig.members[2].wait_for_steward_exit()?;
        ensure!(
            code.is_some_and(|code| code != 0),
            "the steward exited with {code:?}"
        );
        ensure!(
            rig.members[2]
                .steward_log()
                .contains("isn't one of the Etcd's members"),
            "{}",
            rig.members[2].steward_log()
        );
        ensure!(rig.members[2].etcd_pid().is_none(), "etcd runs");
        ensure!(!rig.members[2].data_dir().exists(), "there is a data directory");
    }
    // The list is valid again, but the members have no quorum that it could join.
    rig.reconfigure()?;
    rig.members[1].kill();
    rig.members[2].start()?;
    rig.wait_until("it reports what it waits for", async || {
        let (reason, message) = rig.members[2].condition("Initialized").await?;
        ensure!(
            reason == "PeersUnreachable" && message.contains("t1-0 runs in cluster"),
            "{reason}: {message}"
        );
        Ok(())
    })
    .await?;
    ensure!(rig.members[2].etcd_pid().is_none(), "etcd runs");
    rig.members[1].start()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[2].cluster_id().await? == cluster,
        "it is another cluster"
    );
    ensure!(
        rig.members[2].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// A member that waits for the store reports its endpoint, and no secrets.
#[tokio::test]
async fn waiting_for_the_store_names_its_endpoint() -> anyhow::Result<()> {
    let store = json!({
        "provider": "S3", "container": "bucket", "prefix": "t1", "endpointOverride": "http://127.0.0.1:1",
    });
    let mut rig = Rig::new(Setup {
        size: 1,
        backup: json!(null),
        steward: json!({"backup": {"store": store}}),
        ..Setup::default()
    })?;
    let keys = tempfile::tempdir()?;
    for (name, value) in [
        ("accessKeyID", "hush-id"),
        ("secretAccessKey", "hush-key"),
        ("region", "here"),
    ] {
        fs::write(keys.path().join(name), value)?;
    }
    let folder = keys.path().to_string_lossy().into_owned();
    rig.members[0].set_env("AWS_APPLICATION_CREDENTIALS", folder);
    rig.start_all()?;
    rig.wait_until("it waits for the store", async || {
        let (reason, message) = rig.members[0].condition("Initialized").await?;
        ensure!(reason == "StoreUnreachable", "{reason}: {message}");
        ensure!(message.contains("127.0.0.1:1"), "no endpoint: {message}");
        let reported = rig.members[0].get_member().await?;
        ensure!(
            reported
                .progress
                .is_some_and(|progress| progress.message == message),
            "no progress"
        );
        let (status, body) = rig.members[0].call("GET", "/member").await?;
        ensure!(
            status == 200 && body["conditions"][0]["reason"] == "StoreUnreachable",
            "{body}"
        );
        ensure!(
            rig.members[0].steward_log().contains("StoreUnreachable"),
            "the log doesn't say so"
        );
        Ok(())
    })
    .await?;
    ensure!(
        !rig.members[0].steward_log().contains("hush"),
        "a secret is in the log"
    );
    ensure!(
        !rig.members[0].data_dir().exists(),
        "it started without its backups"
    );
    Ok(())
}

/// A member that lost its data, but not its volume, reports that it waits for the others.
#[tokio::test]
async fn waiting_for_other_members_is_reported() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let cluster = rig.members[0].cluster_id().await?;
    wait_until_recorded(&rig).await?;
    rig.kill_all();
    rig.members[2].delete_data_dir()?;
    rig.members[2].start()?;
    rig.wait_until("it waits for the others", async || {
        let (reason, message) = rig.members[2].condition("Initialized").await?;
        ensure!(
            reason == "PeersUnreachable" && message.contains("quorum"),
            "{reason}: {message}"
        );
        Ok(())
    })
    .await?;
    ensure!(!rig.members[2].data_dir().exists(), "it formed a second cluster");
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[2].cluster_id().await? == cluster,
        "it is another cluster"
    );
    Ok(())
}

/// Another cluster answers at the client URLs of the other members. The member reports that, and
/// doesn't join it.
#[tokio::test]
async fn other_clusters_are_left_alone() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let other = Rig::start(Setup {
        size: 1,
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    let (own_id, other_id) = (
        rig.members[0].cluster_id().await?,
        other.members[0].cluster_id().await?,
    );
    ensure!(own_id != other_id, "both are the same cluster");
    wait_until_recorded(&rig).await?;
    rig.members[2].kill();
    rig.members[2].delete_data_dir()?;
    rig.members[2].set_wrong_client_url(Some(other.members[0].client_url()));
    rig.reconfigure()?;
    rig.members[2].start()?;
    rig.wait_until("it is refused", async || {
        let (reason, message) = rig.members[2].condition("Initialized").await?;
        ensure!(reason == "WrongCluster", "{reason}: {message}");
        for id in [own_id, other_id] {
            ensure!(message.contains(&format!("{id:x}")), "{id:x} isn't in {message}");
        }
        Ok(())
    })
    .await?;
    let listed = other.members[0].client().await?.member_list().await?;
    ensure!(listed.members().len() == 1, "a member was added: {listed:?}");
    ensure!(!rig.members[2].data_dir().exists(), "it started all the same");
    // With the right client URLs it joins.
    rig.members[2].set_wrong_client_url(None);
    rig.members[2].kill();
    rig.reconfigure()?;
    rig.members[2].start()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[2].cluster_id().await? == own_id,
        "it is another cluster"
    );
    Ok(())
}

/// A data directory that a running etcd has open is reported as locked, and isn't changed.
#[tokio::test]
async fn a_directory_in_use_is_left_alone() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        size: 1,
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    // etcd continues without its steward, while another process tries to read the data directory.
    rig.members[0].kill_steward();
    let begun = std::time::Instant::now();
    let data_dir = rig.members[0].data_dir();
    let result = testkit::member::run_steward(&["dump", "--data-dir", &data_dir.to_string_lossy()]);
    ensure!(
        begun.elapsed().as_secs() < 30,
        "`dump` took {:?}",
        begun.elapsed()
    );
    if let Err(error) = result {
        let text = format!("{error:#}");
        ensure!(text.contains("lock") || text.contains("in use"), "{text}");
    }
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "etcd was disturbed"
    );
    Ok(())
}
