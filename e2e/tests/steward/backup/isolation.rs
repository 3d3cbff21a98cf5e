//! etcd serves whatever is wrong with its backups, and `BackupReady` has the cause.

use std::{fs, path::PathBuf};

use anyhow::ensure;
use api::steward::EPHEMERAL_STORAGE_LIMIT_ENV;
use serde_json::json;
use testkit::{
    rig::{Rig, Setup},
    s3_stub::{BUCKET, S3Stub},
};

#[tokio::test]
async fn etcd_starts_with_secrets_that_can_not_be_used() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::single())?;
    let (server, keys) = (S3Stub::start(&rig.store()).await?, tempfile::tempdir()?);
    let endpoint = format!("http://127.0.0.1:{}", server.port);
    let store = json!({"provider": "S3", "container": BUCKET, "prefix": "", "endpointOverride": endpoint});
    rig.change_backup(json!({"store": store, "deltaSnapshotPeriod": "1s"}))?;
    fs::write(keys.path().join("1"), [7; 32])?;
    let credentials = PathBuf::from(server.credentials());
    rig.members[0].set_env("AWS_APPLICATION_CREDENTIALS", credentials.display().to_string());
    rig.members[0].set_env("SNAPSHOT_SIGNING_KEYS", keys.path().display().to_string());
    rig.start_all()?;
    rig.wait_until_backups_work().await?;

    for bad in [credentials.join("trustedCaCert"), keys.path().join("2")] {
        fs::write(&bad, "x")?;
        rig.wait_for_condition("BackupReady", "correct the Secret")
            .await?;
        let (cause, _) = rig.members[0].condition("BackupReady").await?;
        rig.kill_all();
        rig.start_all()?;
        rig.wait_until_ready().await?;
        let revision = rig.put("/key/", 1).await?;
        rig.wait_for_condition("BackupReady", &cause).await?;
        fs::remove_file(&bad)?;
        rig.wait_until_stored(revision).await?;
        rig.wait_until_backups_work().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_full_snapshot_stays_within_the_ephemeral_storage() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    setup.backup["compression"] = json!({"enabled": false});
    let mut rig = Rig::new(setup)?;
    let temp = rig.members[0].temp();
    fs::create_dir_all(&temp)?;
    fs::write(temp.join("full-left"), "by a steward that was killed")?;
    rig.members[0].set_env(EPHEMERAL_STORAGE_LIMIT_ENV, (4 << 20).to_string());
    rig.start_all()?;
    rig.wait_until_backups_work().await?;
    rig.fill("/large/", 4).await?;
    let (status, answer) = rig.members[0].call("POST", "/snapshot/full").await?;
    ensure!(
        status != 200 && answer["reason"] == "ScratchSpace",
        "{status}: {answer}"
    );
    rig.wait_until_stored(rig.put("/after/", 1).await?).await?;
    rig.wait_for_condition("BackupReady", "spec.backup.scratchVolume")
        .await?;
    ensure!(fs::read_dir(temp)?.count() == 0);
    Ok(())
}
