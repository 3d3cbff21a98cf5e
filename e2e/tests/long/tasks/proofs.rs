//! Proofs of backups, as tasks and on a schedule.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{BackupProof, Etcd, ProofVerdict, TaskState};
use e2e::{TestNamespace, namespace::run, store::Store, tasks::config_of};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

async fn wait_for_verdict(ns: &TestNamespace, verdict: ProofVerdict) -> anyhow::Result<BackupProof> {
    let proof = |etcd: &Etcd| etcd.status.as_ref()?.backup_proof.clone();
    let has_verdict = |etcd: &Etcd| proof(etcd).is_some_and(|proof| proof.verdict == verdict);
    let etcd = ns.wait_until("t1", &format!("be {verdict}"), has_verdict).await?;
    proof(&etcd).context("a proof")
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn backups_are_proven_under_writes_and_damaged_ones_fail() -> anyhow::Result<()> {
    run("proofs", |ns| async move {
        let mut manifest = ns
            .start_with_store(1, &ns.store(Store::Local, "backup").await?)
            .await?;
        let verify = config_of("task-verify-backups.yaml")?;
        ns.fill("/kept/", 300, 100).await?;
        let writer = ns.start_writer("t1").await?;
        let result = ns
            .run_task("intact", &verify)
            .await?
            .verify_backups
            .context("a result")?;
        writer.stop_and_check().await?;
        ensure!(
            result.cluster == result.restored && result.cluster.iter().any(|hash| hash.keys > 300),
            "{result:?}"
        );
        let proven = wait_for_verdict(&ns, ProofVerdict::Proven).await?;
        ensure!(
            proven.restore_seconds > Some(0) && proven.last_proven_time.is_some(),
            "{proven:?}"
        );

        // While the Etcd hibernates, no steward can replace a damaged snapshot before the proof reads it.
        manifest["spec"]["replicas"] = json!(0);
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_until_deleted::<Pod>("t1-0").await?;
        let stored = ns.list_store(Store::Local).await?.snapshots;
        let full = stored
            .iter()
            .find(|stored| stored.name.is_final)
            .context("a final snapshot")?
            .name
            .to_string();
        ns.flip_byte(Store::Local, &full)?;
        ns.start_task("damaged", &verify).await?;
        ns.wait_for_task("damaged", TaskState::Failed, &full).await?;
        wait_for_verdict(&ns, ProofVerdict::Damaged).await?;

        ns.flip_byte(Store::Local, &full)?;
        manifest["spec"]["backup"]["proof"] = json!({"schedule": "* * * * *"});
        ns.apply::<Etcd>(&manifest).await?;
        let asleep = wait_for_verdict(&ns, ProofVerdict::NotCompared).await?;
        ensure!(asleep.last_proven_time == proven.last_proven_time, "{asleep:?}");

        manifest["spec"]["backup"]["proof"] = json!({"schedule": "0 0 1 1 *"});
        manifest["spec"]["backup"]["store"]["prefix"] = json!("another");
        ns.apply::<Etcd>(&manifest).await?;
        let has_no_proof = |etcd: &Etcd| etcd.status.iter().all(|status| status.backup_proof.is_none());
        ns.wait_until("t1", "forget the proof of its old store", has_no_proof)
            .await?;
        Ok(())
    })
    .await
}
