//! Deltas in the binary format, and their indexes.

use std::{fs, path::Path};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use testkit::{
    age,
    chain::{live_keys, read_manifest},
    member::run_steward,
    rig::{PACKED_SUFFIX, Rig, Setup, restore_and_dump, restore_and_dump_with},
};

fn indexes(store: &Path) -> anyhow::Result<usize> {
    let names = fs::read_dir(store.join("v2"))?
        .flatten()
        .map(|entry| entry.file_name());
    Ok(names
        .filter(|name| name.to_string_lossy().starts_with("Index-"))
        .count())
}

/// Stores a delta with one key, and returns its name.
async fn store_delta(rig: &Rig, prefix: &str) -> anyhow::Result<String> {
    rig.wait_until_stored(rig.put(prefix, 1).await?).await?;
    rig.snapshots()?.pop().context("a delta")
}

#[tokio::test]
async fn signed_and_encrypted_deltas_are_restored_printed_and_skipped_by_a_log() -> anyhow::Result<()> {
    let (encryption, signing) = (tempfile::tempdir()?, tempfile::tempdir()?);
    fs::write(encryption.path().join("k1"), age::new_key()?)?;
    fs::write(
        signing.path().join("s1"),
        "a signing key of at least thirty-two bytes",
    )?;
    let mut setup = Setup::single();
    setup.backup["encryption"] = json!({"secretRef": {"name": "keys"}});
    let mut rig = Rig::new(setup)?;
    rig.members[0].set_env(
        "SNAPSHOT_ENCRYPTION_KEYS",
        encryption.path().display().to_string(),
    );
    rig.members[0].set_env("SNAPSHOT_SIGNING_KEYS", signing.path().display().to_string());
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    let mut deltas = Vec::new();
    for number in 0..10 {
        deltas.push(store_delta(&rig, &format!("/app-{number}/")).await?);
    }
    ensure!(
        deltas.iter().all(|name| name.ends_with(PACKED_SUFFIX)),
        "{deltas:?}"
    );
    ensure!(read_manifest(&rig, &deltas[0])?["encryption"]["key"] == "k1");

    let decrypting = format!("--encryption-keys={}", encryption.path().display());
    let verifying = format!("--signing-keys={}", signing.path().display());
    let restored = restore_and_dump_with(&rig.store(), &[&decrypting, &verifying])?;
    ensure!(live_keys(&restored).len() == 10, "{restored:?}");
    let file = format!("--delta={}", rig.store().join("v2").join(&deltas[3]).display());
    let printed: Value = serde_json::from_slice(&run_steward(&["dump", &file, &decrypting])?.stdout)?;
    ensure!(
        printed["key"] == restored[3]["key"] && printed["time"].is_string(),
        "{printed}"
    );

    rig.take_full_snapshot().await?;
    rig.wait_until("the index is stored", async || {
        ensure!(indexes(&rig.store())? == 1);
        Ok(())
    })
    .await?;
    rig.kill_all();
    let container = format!("--store-container={}", rig.store().display());
    let command = [
        "keys",
        "log",
        "/app-3/",
        "--store-provider=Local",
        &container,
        &decrypting,
        &verifying,
    ];
    let before = run_steward(&command)?;
    // A log would report this delta as unusable if it read it.
    let other = rig.store().join("v2").join(&deltas[6]);
    fs::write(&other, vec![0; fs::read(&other)?.len()])?;
    let after = run_steward(&command)?;
    ensure!(
        String::from_utf8_lossy(&before.stdout).contains("/app-3/") && before == after,
        "{after:?}"
    );
    let listed = run_steward(&[
        "list",
        "-o=json",
        "--store-provider=Local",
        &container,
        &decrypting,
        &verifying,
    ])?;
    let listed: Value = serde_json::from_slice(&listed.stdout)?;
    let mut snapshots = listed["snapshots"].as_array().context("no snapshots")?.iter();
    ensure!(
        snapshots
            .all(|snapshot| snapshot["encryptionKey"]["name"] == "k1" && snapshot["timeline"].is_string()),
        "{listed}"
    );
    Ok(())
}

#[tokio::test]
async fn deltas_are_packed_only_once_all_stewards_read_them() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::default())?;
    rig.api.interfere(|object| {
        if let Some(Value::Array(capabilities)) = object.pointer_mut("/status/capabilities") {
            capabilities.retain(|name| name != "ReadPackedDeltas");
        }
    });
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until_stored(1).await?;
    for prefix in ["/first/", "/second/"] {
        let delta = store_delta(&rig, prefix).await?;
        ensure!(
            delta.starts_with("Incr-") && !delta.ends_with(PACKED_SUFFIX),
            "{delta}"
        );
    }

    rig.api.interfere(|_| {});
    rig.restart_stewards()?;
    rig.wait_until("a delta is packed", async || {
        let delta = store_delta(&rig, "/later/").await?;
        ensure!(delta.ends_with(PACKED_SUFFIX), "{delta}");
        Ok(())
    })
    .await?;
    ensure!(live_keys(&restore_and_dump(&rig.store())?).len() == 3);
    Ok(())
}
