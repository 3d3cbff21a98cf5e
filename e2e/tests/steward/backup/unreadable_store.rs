//! What `verify` says about a snapshot that the store lists, but doesn't deliver.

use std::{fs, process::Stdio};

use anyhow::{Context as _, bail, ensure};
use tempfile::TempDir;
use testkit::{
    member::steward_binary,
    rig::WAIT_TIMEOUT,
    s3_stub::{BUCKET, S3Fault, S3Stub},
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

async fn store_with(fault: S3Fault) -> anyhow::Result<(S3Stub, TempDir)> {
    let folder = tempfile::tempdir()?;
    fs::create_dir(folder.path().join("v2"))?;
    fs::write(
        folder.path().join("v2/Full-00000000-00000010-100"),
        vec![0; 32_800],
    )?;
    let store = S3Stub::start(folder.path()).await?;
    store.set(fault);
    Ok((store, folder))
}

fn verify(store: &S3Stub) -> anyhow::Result<Command> {
    let mut command = Command::new(steward_binary()?);
    command
        .args([
            "verify",
            "--store-provider=S3",
            "--allow-http",
            "--store-container",
            BUCKET,
        ])
        .arg(format!("--store-endpoint=http://127.0.0.1:{}", store.port))
        .env_clear()
        .env("AWS_APPLICATION_CREDENTIALS", store.credentials())
        .kill_on_drop(true);
    Ok(command)
}

#[tokio::test]
async fn verify_promises_no_restore_of_what_it_could_not_read() -> anyhow::Result<()> {
    let (store, _folder) = store_with(S3Fault::DeniedDownload).await?;
    let output = verify(&store)?.output().await?;
    let report = String::from_utf8_lossy(&output.stdout);
    let last = report.lines().last().unwrap_or_default();
    ensure!(
        !output.status.success() && last.contains("isn't known"),
        "{output:?}"
    );
    Ok(())
}

#[tokio::test]
async fn a_slow_download_shows_its_progress() -> anyhow::Result<()> {
    let (store, _folder) = store_with(S3Fault::SlowBody).await?;
    let mut verify = verify(&store)?.stderr(Stdio::piped()).spawn()?;
    let mut log = BufReader::new(verify.stderr.take().context("its log")?).lines();
    while let Some(line) = timeout(WAIT_TIMEOUT, log.next_line()).await?? {
        if line.contains("the store is slow") {
            ensure!(line.contains("total") && line.contains("32800"), "{line}");
            return Ok(());
        }
    }
    bail!("it has ended without a word about its progress")
}
