//! Both sides of a proof: the steward's hash of the cluster, and the hash of an etcd that starts on the backups.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, bail, ensure};
use etcd_client::{PutOptions, Txn, TxnOp};
use serde_json::{Value, json};
use steward_proto::v1::{
    HashKeyspaceRequest, HashKeyspaceResult, maintenance_service_client::MaintenanceServiceClient, operation,
};
use testkit::{
    age,
    machine::tool,
    member::{run_steward, steward_binary},
    rig::{Rig, Setup, put_key, restore_and_dump},
    writer::Writer,
};
use tokio::process::Command;

async fn cluster_hash(rig: &Rig) -> anyhow::Result<HashKeyspaceResult> {
    let mut steward = MaintenanceServiceClient::connect(rig.members[0].api_url()).await?;
    let response = steward.hash_keyspace(HashKeyspaceRequest::default()).await?;
    match response
        .into_inner()
        .operation
        .and_then(|operation| operation.result)
    {
        Some(operation::Result::HashKeyspace(hash)) => Ok(hash),
        other => bail!("{other:?}"),
    }
}

/// What `prove` prints: its result or its error.
async fn prove(rig: &Rig, version: &str, revision: i64) -> anyhow::Result<Value> {
    prove_with(
        rig,
        &tool(&format!("etcd-{version}"))?.join("etcd").to_string_lossy(),
        revision,
        &[],
    )
    .await
}

async fn prove_with(rig: &Rig, etcd: &str, revision: i64, env: &[(&str, &Path)]) -> anyhow::Result<Value> {
    let output = Command::new(steward_binary()?)
        .args([
            "prove",
            "--output=json",
            "--store-provider=Local",
            "--etcd-uid=u-1",
            "--etcd",
            etcd,
        ])
        .arg(format!("--store-container={}", rig.store().display()))
        .arg(format!("--revision={revision}"))
        .envs(env.iter().copied())
        .output()
        .await?;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

async fn check_proven(rig: &Rig, version: &str) -> anyhow::Result<HashKeyspaceResult> {
    let hash = cluster_hash(rig).await?;
    rig.wait_until_stored(hash.revision).await?;
    let restored = prove(rig, version, hash.revision).await?;
    ensure!(
        restored["sha256"] == hash.sha256 && restored["revision"] == hash.revision,
        "etcd {version}: {restored} instead of {hash:?}"
    );
    Ok(hash)
}

#[tokio::test]
async fn backups_have_the_hash_of_the_cluster_whichever_is_compacted() -> anyhow::Result<()> {
    for etcd in ["3.5", "3.6", "3.7"] {
        let rig = Rig::start(Setup {
            etcd,
            ..Setup::single()
        })
        .await?;
        ensure!(check_proven(&rig, etcd).await?.keys == 0);
        rig.put("/a/", 20).await?;
        let mut client = rig.client().await?;
        let lease = client.lease_grant(600, None).await?.id();
        client
            .put("/leased", "x", Some(PutOptions::new().with_lease(lease)))
            .await?;
        client.delete("/a/3", None).await?;
        let writer = Writer::start(&rig, Duration::from_millis(20)).await?;
        let earlier = check_proven(&rig, etcd).await?;
        writer.stop().await?;

        let last = rig.put("/a/", 2).await?;
        rig.wait_until_stored(last).await?;
        rig.compact(last - 1).await?;
        let hash = check_proven(&rig, etcd).await?;

        let scratch = tempfile::tempdir()?;
        run_steward(&[
            "compact",
            "--store-provider=Local",
            &format!("--store-container={}", rig.store().display()),
            &format!("--temp-dir={}", scratch.path().display()),
        ])?;
        // The backups have lost the earlier revision, so their last one is hashed.
        let restored = prove(&rig, etcd, earlier.revision).await?;
        ensure!(
            restored["revision"] == last && restored["sha256"] == hash.sha256,
            "{restored}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn large_values_and_a_raised_revision_are_proven() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    // After these, a page has 64 keys, and is too large.
    rig.put("/a/", 63).await?;
    rig.fill("/b/", 9).await?;
    let before = check_proven(&rig, "3.6").await?;
    ensure!(before.keys == 63 + 36, "{before:?}");
    rig.lose_all_volumes().await?;
    let after = check_proven(&rig, "3.6").await?;
    ensure!(
        after.revision > before.revision && after.sha256 == before.sha256,
        "{after:?}"
    );
    Ok(())
}

#[tokio::test]
async fn many_keys_are_proven_after_their_lease_has_ended() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    rig.wait_until_reported(1).await?;
    let mut client = rig.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    for folder in 0..50 {
        let put = |n| {
            TxnOp::put(
                format!("/{folder}/key-{n}"),
                "x",
                Some(PutOptions::new().with_lease(lease)),
            )
        };
        client
            .txn(Txn::new().and_then((0..100).map(put).collect::<Vec<_>>()))
            .await?;
    }
    let hash = cluster_hash(&rig).await?;
    ensure!(hash.keys == 5000, "{hash:?}");
    client.lease_revoke(lease).await?;
    rig.wait_until_stored(hash.revision + 1).await?;
    let restored = prove(&rig, "3.6", hash.revision).await?;
    ensure!(restored["sha256"] == hash.sha256, "{restored}");
    Ok(())
}

#[tokio::test]
async fn signed_and_encrypted_backups_are_proven_only_with_their_keys() -> anyhow::Result<()> {
    let (signing, encryption) = (tempfile::tempdir()?, tempfile::tempdir()?);
    fs::write(signing.path().join("k1"), "a".repeat(32))?;
    fs::write(encryption.path().join("k1"), age::new_key()?)?;
    let env = [
        ("SNAPSHOT_SIGNING_KEYS", signing.path()),
        ("SNAPSHOT_ENCRYPTION_KEYS", encryption.path()),
    ];
    let mut setup = Setup::single();
    setup.backup["encryption"] = json!({"secretRef": {"name": "keys"}});
    let mut rig = Rig::new(setup)?;
    for (name, folder) in env {
        rig.members[0].set_env(name, folder.display().to_string());
    }
    rig.restart_stewards()?;
    rig.wait_until_reported(1).await?;
    rig.wait_until_reported(rig.put("/a/", 5).await?).await?;
    let hash = cluster_hash(&rig).await?;
    rig.kill_all();

    let etcd = tool("etcd-3.6")?.join("etcd").display().to_string();
    let restored = prove_with(&rig, &etcd, hash.revision, &env).await?;
    ensure!(restored["sha256"] == hash.sha256, "{restored}");
    let locked = prove_with(&rig, &etcd, hash.revision, &env[..1]).await?;
    ensure!(locked["error"]["reason"] == "EncryptionKeyMissing", "{locked}");
    fs::write(signing.path().join("k1"), "b".repeat(32))?;
    let forged = prove_with(&rig, &etcd, hash.revision, &env).await?;
    ensure!(forged["error"]["reason"] == "Damaged", "{forged}");
    Ok(())
}

#[tokio::test]
async fn a_proof_needs_no_password() -> anyhow::Result<()> {
    let rig = Rig::start_with_authentication(Setup::single()).await?;
    rig.take_full_snapshot().await?;
    check_proven(&rig, "3.6").await.map(drop)
}

#[tokio::test]
async fn what_is_proven_restores_and_what_a_restore_refuses_is_not_proven() -> anyhow::Result<()> {
    let etcd = tool("etcd-3.6")?.join("etcd").display().to_string();
    let password = [("RESTORE_CREDENTIALS", Path::new("password"))];
    let mut rig = Rig::new(Setup::single())?;
    rig.members[0].set_etcd_user("root", "secret")?;
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    let revision = rig.put("/a/", 5).await?;
    rig.wait_until_reported(revision).await?;
    for (limit, reason) in [
        ("RESTORE_QUOTA", "QuotaTooSmall"),
        ("RESTORE_VOLUME_SIZE", "VolumeTooSmall"),
    ] {
        let refused = prove_with(&rig, &etcd, revision, &[(limit, Path::new("4096"))]).await?;
        ensure!(refused["error"]["reason"] == reason, "{refused}");
        ensure!(
            refused["error"]["message"].to_string().contains(" 1 MiB, "),
            "{refused}"
        );
    }
    let proven = prove_with(&rig, &etcd, revision, &password).await?;
    rig.lose_all_volumes().await?;
    ensure!(proven["sha256"] == cluster_hash(&rig).await?.sha256, "{proven}");

    // With a user, authentication may be enabled at any moment.
    rig.client().await?.user_add("root", "secret", None).await?;
    rig.wait_until_reported(rig.put("/b/", 1).await?).await?;
    rig.take_full_snapshot().await?;
    let refused = prove_with(&rig, &etcd, revision, &password).await?;
    ensure!(refused["error"]["reason"] == "AuthenticationLost", "{refused}");
    rig.wait_for_condition("BackupVerified", "AuthenticationLost")
        .await?;
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    rig.start_all()?;
    rig.wait_for_condition("Initialized", "AuthenticationLost").await
}

#[tokio::test]
async fn another_value_gives_another_hash() -> anyhow::Result<()> {
    let mut hashes = Vec::new();
    for value in ["a", "b"] {
        let rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
        put_key(&mut rig.client().await?, "/key", value).await?;
        hashes.push(cluster_hash(&rig).await?);
    }
    ensure!(
        hashes[0].revision == hashes[1].revision && hashes[0].sha256 != hashes[1].sha256,
        "{hashes:?}"
    );
    Ok(())
}

#[tokio::test]
async fn an_older_chain_hides_no_damage_and_a_failing_etcd_is_none() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    setup.backup["deltaSnapshotRetentionPeriod"] = json!("1h");
    let mut rig = Rig::start(setup).await?;
    rig.wait_until_reported(1).await?;
    let last = rig.put("/a/", 5).await?;
    rig.wait_until_stored(last).await?;
    rig.take_full_snapshot().await?;
    rig.kill_all();

    let failed = prove_with(&rig, "false", last, &[]).await?;
    ensure!(failed["error"]["reason"] == "EtcdNotStarted", "{failed}");
    let short = prove(&rig, "3.6", last + 1).await?;
    ensure!(short["error"]["reason"] == "Damaged", "{short}");

    let newest = rig.full_snapshots()?.pop().context("a snapshot")?;
    let path = rig.store().join("v2").join(&newest);
    let mut flipped = fs::read(&path)?;
    let middle = flipped.len() / 2;
    flipped[middle] ^= 0xff;
    for damaged in [&flipped[..], &flipped[..middle]] {
        fs::write(&path, damaged)?;
        restore_and_dump(&rig.store()).context("the older chain restores")?;
        let error = prove(&rig, "3.6", last).await?["error"].take();
        ensure!(
            error["reason"] == "Damaged" && error.to_string().contains(&newest),
            "{error}"
        );
    }
    Ok(())
}
