//! The steward alone, beside stock etcds that Druid doesn't run.

mod full_disks;
mod start;
mod timelines;
mod turns;
mod way_back;

use std::{thread::sleep, time::Duration};

use anyhow::{Result, ensure};
use etcd_storage::schema::MinorVersion;
use jiff::Timestamp;
use serde_json::json;
use testkit::{
    etcd_server::{binaries, number},
    standalone::{StockCluster, wait_for},
};

const OWNER: &str = "etcdbr_backup_owner";
const VERIFIED: &str = "etcdbr_backup_chain_verified";

/// A time that is later than all writes so far, and earlier than the next, in whole seconds too.
fn moment() -> String {
    sleep(Duration::from_millis(1500));
    let now = Timestamp::now().to_string();
    sleep(Duration::from_millis(1500));
    now
}

/// The names of the keys that a restore with these flags has.
fn restored_keys(cluster: &StockCluster, flags: &[&str]) -> Result<Vec<String>> {
    Ok(cluster.restored(flags)?.into_keys().collect())
}

fn goes_back_to_any_second(minor: MinorVersion) -> Result<()> {
    let mut cluster = StockCluster::start(minor, 1)?;
    cluster.etcd().put("/a", b"1", 0);
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(2)?;
    cluster.etcd().put("/b", b"2", 0);
    let before = moment();
    let last = cluster.etcd().delete("/", "0");
    cluster.wait_until_stored(last)?;
    steward.wait_until(VERIFIED)?;

    assert_eq!(restored_keys(&cluster, &["--at", &before])?, ["/a", "/b"]);
    assert_eq!(restored_keys(&cluster, &[])?, [""; 0]);
    let log = cluster.run(&["keys", "log", "/", "--deleted"])?;
    ensure!(log.contains("/b"), "{log}");
    assert_eq!(
        cluster.etcd().put("/c", b"3", 0),
        last + 1,
        "the steward has raised the revision"
    );
    // No delta is due yet, so only the stop stores the last write.
    steward.stop()?;
    let etcd = binaries(minor).join("etcd");
    let proof = cluster.run(&["prove", "--etcd", &etcd.to_string_lossy()])?;
    ensure!(
        proof.contains(&format!("1 key at revision {}", last + 1)),
        "{proof}"
    );
    Ok(())
}

#[test]
fn etcd_3_5_goes_back_to_any_second() -> Result<()> {
    goes_back_to_any_second(MinorVersion::V3_5)
}

#[test]
fn etcd_3_6_goes_back_to_any_second() -> Result<()> {
    goes_back_to_any_second(MinorVersion::V3_6)
}

#[test]
fn etcd_3_7_goes_back_to_any_second() -> Result<()> {
    goes_back_to_any_second(MinorVersion::V3_7)
}

#[test]
fn a_compaction_during_the_absence_begins_a_chain_in_the_same_timeline() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_6, 1)?;
    let steward = cluster.start_steward(&[])?;
    let first = cluster.etcd().put("/a", b"1", 0);
    cluster.wait_until_stored(first)?;
    drop(steward);
    cluster.etcd().put("/b", b"2", 0);
    let compacted = cluster.etcd().put("/c", b"3", 0);
    cluster.etcd().compact(compacted);

    let steward = cluster.start_steward(&[])?;
    let last = cluster.etcd().put("/d", b"4", 0);
    cluster.wait_until_stored(last)?;
    assert_eq!(restored_keys(&cluster, &[])?, ["/a", "/b", "/c", "/d"]);
    ensure!(
        !steward.log().contains("restored or replaced"),
        "{}",
        steward.log()
    );
    Ok(())
}

/// Deltas lack users, so their changes need a full snapshot. The steward has no data directory in which it could see them.
#[test]
fn authentication_that_is_switched_on_is_stored_and_then_needs_a_login() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_6, 1)?;
    cluster.env.push(("ETCDCTL_USER", "root:secret".to_owned()));
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(1)?;
    let etcd = cluster.etcd();
    for command in [
        "user add root:secret",
        "user add app:other",
        "user grant-role root root",
        "auth enable",
    ] {
        etcd.etcdctl(&command.split(' ').collect::<Vec<_>>());
    }
    etcd.user = Some("root:secret");
    etcd.etcdctl(&["put", "/a", "1"]);
    wait_for(|| {
        let report = cluster.run(&["restore", "--to-snapshot=new.db", "-o", "json"])?;
        std::fs::remove_file(cluster.path("new.db"))?;
        let report: serde_json::Value = serde_json::from_str(&report)?;
        ensure!(
            report["authentication"] == "Current" && report["baseRevision"] == 2,
            "{report}: {}",
            steward.log()
        );
        Ok(())
    })?;

    for login in ["root:wrong", "app:other"] {
        let refusal = cluster.refusal(&["snapshot", "--user", login])?;
        ensure!(
            refusal.contains("refuses the login") && !refusal.contains(login),
            "{refusal}"
        );
    }
    Ok(())
}

#[test]
fn an_idle_etcd_gets_no_entries_in_its_log() -> Result<()> {
    let mut cluster = StockCluster::start(MinorVersion::V3_6, 1)?;
    let steward = cluster.start_steward(&[])?;
    steward.wait_until(VERIFIED)?;
    let mut index = || number(&cluster.etcd().post("/v3/maintenance/status", &json!({}))["raftIndex"]);
    let before = index();
    // Longer than the interval of the question for users.
    sleep(Duration::from_secs(40));
    assert_eq!(index(), before);
    Ok(())
}
