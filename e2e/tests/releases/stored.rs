//! The backups and volumes that the releases have written.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use etcd_launcher::exit_record::ExitState;
use etcd_steward::volume::{exit_record, identity::Identity};
use etcd_storage::{
    checksum::Sha256Sum,
    validate::{self, Verdict},
};
use serde_json::Value;
use tempfile::TempDir;
use testkit::machine::{built_binary, execute};

use crate::releases;

/// Returns the folder with the files, and etcd's answer to a read of all keys.
async fn unpack(release: &Path) -> Result<(TempDir, Value)> {
    let (folder, archive) = (tempfile::tempdir()?, release.join("stored.tar.gz"));
    execute(
        "tar",
        &[
            "-xzf",
            &archive.to_string_lossy(),
            "-C",
            &folder.path().to_string_lossy(),
        ],
    )
    .await?;
    let answer = serde_json::from_slice(&fs::read(folder.path().join("keys.json"))?)?;
    Ok((folder, answer))
}

async fn steward(args: &[&str]) -> Result<String> {
    execute(built_binary("etcd-steward")?, args).await
}

async fn assert_has_keys(data_dir: &Path, answer: &Value) -> Result<()> {
    let mut found = BTreeMap::new();
    for line in steward(&["dump", "--data-dir", &data_dir.to_string_lossy()])
        .await?
        .lines()
    {
        let record: Value = serde_json::from_str(line)?;
        found.insert(record["key"].to_string(), record);
    }
    found.retain(|_, record| record["tombstone"] == false && record["key"] != "");
    assert_eq!(found.len(), answer["count"], "{found:?}");
    for expected in answer["kvs"].as_array().context("no keys")? {
        let value = STANDARD.decode(expected["value"].as_str().context("no value")?)?;
        let record = &found[&expected["key"].to_string()];
        assert_eq!(record["value_sha256"], Sha256Sum::of(&value).to_string());
        assert_eq!(record["mod_revision"], expected["mod_revision"]);
    }
    Ok(())
}

#[tokio::test]
async fn backups_of_each_release_restore() -> Result<()> {
    for release in releases()? {
        let (folder, answer) = unpack(&release).await?;
        let (backups, data_dir) = (folder.path().join("backups"), folder.path().join("restored"));
        let container = format!("--store-container={}", backups.display());
        let keys = folder.path().join("encryption");
        let with_keys = format!("--encryption-keys={}", keys.display());
        let mut store = vec!["--store-provider=Local", &container];
        store.extend(keys.exists().then_some(with_keys.as_str()));
        steward(&[&["verify"], &store[..]].concat()).await?;
        steward(
            &[
                &["restore", "--data-dir", &*data_dir.to_string_lossy()],
                &store[..],
            ]
            .concat(),
        )
        .await?;
        assert_has_keys(&data_dir, &answer).await?;
    }
    Ok(())
}

#[tokio::test]
async fn volumes_of_each_release_open() -> Result<()> {
    for release in releases()? {
        let (folder, answer) = unpack(&release).await?;
        let volume = folder.path().join("volume");
        let identity: Identity = serde_json::from_slice(&fs::read(volume.join("identity.json"))?)?;
        assert_eq!(identity.recorded(&volume)?.member, "single-0");
        assert_eq!(
            exit_record::read(&volume).map(|record| record.state),
            Some(ExitState::Clean)
        );
        let data_dir = volume.join("new.etcd");
        for check in [validate::sanity, validate::full] {
            match check(&data_dir, Duration::ZERO) {
                Verdict::Valid(found) => assert_eq!(found.revision, answer["header"]["revision"]),
                verdict => bail!("{}: {verdict:?}", release.display()),
            }
        }
        assert_has_keys(&data_dir, &answer).await?;
    }
    Ok(())
}
