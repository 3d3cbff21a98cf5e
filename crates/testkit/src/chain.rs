//! Checks and edits of the snapshots in a store.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::Value;

use crate::rig::{PACKED_SUFFIX, Rig, last_revision, restore_and_dump, revisions};

/// Divides a packed delta into its content and its envelope, by the documented layout.
pub fn unpack(delta: &[u8]) -> anyhow::Result<(&[u8], &[u8])> {
    let (rest, [.., a, b, c, d]) = delta.split_last_chunk::<8>().context("a footer")?;
    let size = usize::try_from(u32::from_le_bytes([*a, *b, *c, *d]))?;
    let start = rest.len().checked_sub(size + 8).context("a trailer")?;
    Ok((&rest[..start], &rest[start + 8..]))
}

pub fn envelope(rig: &Rig, snapshot: &str) -> anyhow::Result<Value> {
    let read = |name: &str| fs::read(rig.store().join("v2").join(name)).with_context(|| name.to_owned());
    if snapshot.ends_with(PACKED_SUFFIX) {
        return Ok(serde_json::from_slice(unpack(&read(snapshot)?)?.1)?);
    }
    Ok(serde_json::from_slice(&read(&format!("Manifest-{snapshot}"))?)?)
}

/// The content of a snapshot's manifest.
pub fn read_manifest(rig: &Rig, snapshot: &str) -> anyhow::Result<Value> {
    let envelope = envelope(rig, snapshot)?;
    let payload = BASE64.decode(envelope["payload"].as_str().context("a payload")?)?;
    Ok(serde_json::from_slice(&payload)?)
}

/// Backups by etcd-backup-restore, which writes no manifests: revisions 1 to 57.
pub const LEGACY_BACKUPS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../etcd-storage/tests/fixtures/gzip-basic/store/v2"
);

pub fn copy_snapshots(
    store: &Path,
    from: &Path,
    wanted: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<String>> {
    let folder = store.join("v2");
    fs::create_dir_all(&folder)?;
    let mut names = Vec::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if wanted(&name) {
            fs::copy(entry.path(), folder.join(&name))?;
            names.push(name);
        }
    }
    Ok(names)
}

/// The keys of a restored cluster with their values' hashes, by key.
pub fn live_keys(records: &[Value]) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    for record in records {
        let key = record["key"].as_str().unwrap_or_default().to_owned();
        if record["tombstone"] == true {
            keys.remove(&key);
        } else {
            keys.insert(
                key,
                record["value_sha256"].as_str().unwrap_or_default().to_owned(),
            );
        }
    }
    keys
}

/// Waits until a revision is stored. Checks that the delta snapshots have neither gaps nor overlaps, and that
/// a restore has all keys.
pub async fn check_chain(rig: &Rig, last: i64) -> anyhow::Result<()> {
    rig.wait_until_stored(last).await?;
    let stored = rig.snapshots()?;
    let mut next = None;
    for (first, end) in stored
        .iter()
        .filter(|name| name.starts_with("Incr-"))
        .map(|name| revisions(name))
    {
        if let Some(next) = next {
            ensure!(
                first == next,
                "revision {next} should come next, not {first}: {stored:?}"
            );
        }
        next = Some(end + 1);
    }
    let records = restore_and_dump(&rig.store())?;
    let reached = last_revision(&records);
    ensure!(
        reached >= Some(last),
        "restored up to {reached:?}, written up to {last}"
    );
    let count = rig.members[0].count_keys("").await?;
    let restored = live_keys(&records).len();
    ensure!(
        i64::try_from(restored)? == count,
        "{restored} keys are restored, the cluster has {count}"
    );
    Ok(())
}

/// Loses all volumes, and checks that the restored cluster has the same revision and hash.
pub async fn check_restore(rig: &mut Rig) -> anyhow::Result<()> {
    let before = rig.hash().await?;
    rig.wait_until_stored(before.0).await?;
    rig.lose_all_volumes_and_keep_revision().await?;
    let after = rig.hash().await?;
    ensure!(
        before == after,
        "revision and hash were {before:?}, and are {after:?}"
    );
    Ok(())
}

/// Changes a field in the manifest of a snapshot.
pub fn change_manifest(store: &Path, full: &str, field: &str, value: Value) -> anyhow::Result<()> {
    let path = store.join("v2").join(format!("Manifest-{full}"));
    let mut envelope: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let payload = BASE64.decode(envelope["payload"].as_str().context("a payload")?)?;
    let mut manifest: Value = serde_json::from_slice(&payload)?;
    manifest[field] = value;
    envelope["payload"] = BASE64.encode(manifest.to_string()).into();
    Ok(fs::write(path, envelope.to_string())?)
}

/// Makes all objects of a Local store so much older. Retention goes by the time at which the store has received them.
pub fn age(store: &Path, age: Duration) -> anyhow::Result<()> {
    for entry in fs::read_dir(store.join("v2"))? {
        let file = fs::File::open(entry?.path())?;
        file.set_modified(file.metadata()?.modified()? - age)?;
    }
    Ok(())
}
