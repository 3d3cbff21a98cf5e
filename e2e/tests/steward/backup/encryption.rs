//! Encrypted snapshots: what the store shows of them, and what happens when keys come and go.

use std::{fs, path::Path};

use anyhow::{Context as _, ensure};
use api::{
    backup_access::{SecretData, SecretRole},
    v1alpha1::BackupSecrets,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};
use steward_proto::v1::{CreateSnapshotRequest, SnapshotType};
use testkit::{
    age,
    chain::read_manifest,
    rig::{Rig, Setup, snapshots_in},
};

const MISSING: &str = "EncryptionKeyMissing";

/// Without compression, which would hide plain text too.
fn backup() -> Value {
    json!({
        "deltaSnapshotPeriod": "1s", "fullSnapshotSchedule": "0 0 1 1 *", "compression": {"enabled": false},
        "garbageCollectionPeriod": "1h", "deltaSnapshotRetentionPeriod": "1h",
        "encryption": {"secretRef": {"name": "keys"}},
    })
}

fn start_with_keys(rig: &mut Rig, keys: &Path) -> anyhow::Result<()> {
    rig.members[0].set_env("SNAPSHOT_ENCRYPTION_KEYS", keys.display().to_string());
    rig.restart_stewards()
}

async fn encrypted_cluster(keys: &Path) -> anyhow::Result<Rig> {
    let mut rig = Rig::new(Setup {
        backup: backup(),
        ..Setup::single()
    })?;
    start_with_keys(&mut rig, keys)?;
    rig.wait_until_reported(1).await?;
    Ok(rig)
}

fn shows_data(bytes: &[u8]) -> bool {
    let has = |text: &str| memchr::memmem::find(bytes, text.as_bytes()).is_some();
    ["/private/", "value "]
        .iter()
        .any(|text| has(text) || has(&BASE64.encode(text)))
}

async fn wait_for_full_with(rig: &Rig, key: &str) -> anyhow::Result<()> {
    rig.wait_until(&format!("{key} encrypts a full snapshot"), async || {
        let manifest = read_manifest(rig, rig.full_snapshots()?.last().context("a full snapshot")?)?;
        ensure!(manifest["encryption"]["key"] == key, "{manifest}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn backups_show_no_data_open_with_age_and_restore_after_a_rotation() -> anyhow::Result<()> {
    let (keys, first) = (tempfile::tempdir()?, age::new_key()?);
    fs::write(keys.path().join("k1"), &first)?;
    let mut rig = encrypted_cluster(keys.path()).await?;
    rig.wait_until_reported(rig.put("/private/a", 5).await?).await?;
    rig.take_full_snapshot().await?;
    // The next owner continues the chain only if it can read the event in the manifest.
    rig.restart_stewards()?;
    rig.wait_until_backups_work().await?;
    fs::write(keys.path().join("k2"), age::new_key()?)?;
    rig.wait_until_reported(rig.put("/private/b", 5).await?).await?;
    rig.kill_all();
    ensure!(rig.full_snapshots()?.len() == 2, "{:?}", rig.snapshots()?);

    let mut key = String::new();
    // The first snapshot is that of the empty cluster.
    for name in rig.snapshots()?.iter().skip(1) {
        let (file, manifest) = (rig.store().join("v2").join(name), read_manifest(&rig, name)?);
        ensure!(
            !shows_data(&fs::read(&file)?) && !shows_data(manifest.to_string().as_bytes()),
            "{name}"
        );
        manifest["encryption"]["key"]
            .as_str()
            .context("a key")?
            .clone_into(&mut key);
        ensure!(
            shows_data(&age::decrypt(&file, &keys.path().join(&key))?),
            "{name}"
        );
    }
    ensure!(key == "k2");

    fs::remove_file(keys.path().join("k1"))?;
    rig.members[0].wipe_volume()?;
    rig.start_all()?;
    rig.wait_for_condition("Initialized", MISSING).await?;
    rig.wait_for_condition("Initialized", "\"k1\"").await?;
    fs::write(keys.path().join("renamed"), first)?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].count_keys("/private/").await? == 10);
    Ok(())
}

#[tokio::test]
async fn encryption_is_switched_on_and_its_only_key_is_replaced() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.wait_until_reported(1).await?;
    let plain = rig.snapshots()?;
    rig.members[0].kill_steward();
    let mut with_second_store = backup();
    with_second_store["secondary"] = json!({"syncPeriod": "1s"});
    fs::create_dir(rig.secondary_store())?;
    rig.change_backup(with_second_store)?;
    rig.start_all()?;
    rig.put("/private/", 5).await?;
    rig.wait_for_condition("BackupReady", MISSING).await?;
    rig.wait_until("an upload has failed", async || {
        rig.members[0]
            .metric(&format!("etcdbr_snapshotter_failure{{error=\"{MISSING}\"}}"))
            .await
    })
    .await?;
    ensure!(
        rig.snapshots()? == plain,
        "a pod without the keys has stored a snapshot"
    );

    let keys = tempfile::tempdir()?;
    fs::write(keys.path().join("k1"), age::new_key()?)?;
    start_with_keys(&mut rig, keys.path())?;
    wait_for_full_with(&rig, "k1").await?;
    let copies = rig
        .wait_until("the second store has the new chain", async || {
            let copies = snapshots_in(&rig.secondary_store())?;
            ensure!(
                rig.full_snapshots()?
                    .last()
                    .is_some_and(|full| copies.contains(full))
            );
            Ok(copies)
        })
        .await?;
    for name in copies {
        age::decrypt(
            &rig.secondary_store().join("v2").join(&name),
            &keys.path().join("k1"),
        )
        .context(name)?;
    }
    fs::write(keys.path().join("k2"), age::new_key()?)?;
    fs::remove_file(keys.path().join("k1"))?;
    wait_for_full_with(&rig, "k2").await?;
    rig.lose_all_volumes().await?;
    ensure!(rig.members[0].count_keys("/private/").await? == 5);
    Ok(())
}

/// The Secret has a new key in place of the old one, and the kubelet hasn't updated the pod's files yet.
#[tokio::test]
async fn a_snapshot_waits_until_the_callers_key_has_reached_the_pod() -> anyhow::Result<()> {
    let (keys, new) = (tempfile::tempdir()?, age::new_key()?);
    fs::write(keys.path().join("key"), age::new_key()?)?;
    let mut rig = encrypted_cluster(keys.path()).await?;
    rig.wait_until_reported(rig.put("/private/", 5).await?).await?;
    let secrets = BackupSecrets::new(&serde_json::from_value(backup())?, |role| match role {
        SecretRole::Encryption => SecretData::from([("key".to_owned(), new.clone().into())]),
        _ => SecretData::new(),
    });
    let request = CreateSnapshotRequest {
        r#type: SnapshotType::Delta.into(),
        secrets: secrets.fingerprint(),
        ..CreateSnapshotRequest::default()
    };
    let mut snapshots = rig.members[0].snapshots_client().await?;
    let refusal = snapshots
        .create_snapshot(request.clone())
        .await
        .err()
        .context("it was taken")?;
    ensure!(refusal.message().contains("don't use the keys"), "{refusal:?}");

    // Even a delta succeeds only when the new key alone restores all.
    fs::write(keys.path().join("key"), new)?;
    snapshots.create_snapshot(request).await?;
    rig.lose_all_volumes().await?;
    ensure!(rig.members[0].count_keys("/private/").await? == 5);
    Ok(())
}
