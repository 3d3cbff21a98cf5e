//! Recoveries from the loss of the quorum.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdMember, RecoveryOption, TaskState::Failed, find_condition};
use e2e::{
    TestNamespace,
    namespace::{WAIT_TIMEOUT, run},
    quorum_loss::{QuorumLoss, recovery},
    store::Store,
    task_flows::recovery::{recover_from_backups, wait_for_member},
};
use serde_json::json;
use testkit::machine::execute;
use tokio::time::{Instant, sleep};

/// Runs and deletes tasks without a source until none lists a silent member: DNS caches hide new pods for a while.
async fn options_once_all_answer(ns: &TestNamespace) -> anyhow::Result<Vec<RecoveryOption>> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let result = ns.run_task("look", &json!({"quorumLossRecovery": {}})).await?;
        ns.delete_task("look").await?;
        let options = result.quorum_loss_recovery.context("a result")?.options;
        let mut messages = options.iter().filter_map(|option| option.message.as_deref());
        if !messages.any(|message| message.contains("doesn't answer")) {
            return Ok(options);
        }
        ensure!(Instant::now() < deadline, "members stay silent: {options:?}");
        sleep(Duration::from_secs(5)).await;
    }
}

/// A task without a source lists both, and one that wants more than its source has fails. Neither stops the survivor.
async fn nothing_happens_without_consent(ns: &TestNamespace, loss: &QuorumLoss) -> anyhow::Result<()> {
    let last_start = async || {
        let status = ns
            .api::<EtcdMember>()
            .get(&loss.survivor)
            .await?
            .status
            .unwrap_or_default();
        anyhow::Ok((
            status.cluster_id,
            find_condition(&status.conditions, "Initialized").cloned(),
        ))
    };
    let before = last_start().await?;
    let options = options_once_all_answer(ns).await?;
    let found: Vec<_> = options
        .iter()
        .map(|option| (option.member.as_ref(), option.revision))
        .collect();
    ensure!(
        found
            == [
                (Some(&loss.survivor), Some(loss.last_revision)),
                (None, Some(loss.stored_revision))
            ],
        "{options:?}"
    );
    ensure!(
        options.iter().all(|option| option.timestamp.is_some()),
        "{options:?}"
    );
    ns.start_task(
        "demanding",
        &json!({"quorumLossRecovery": {"source": "Backup", "minRevision": loss.last_revision}}),
    )
    .await?;
    ns.wait_for_task("demanding", Failed, "RevisionNotReached")
        .await?;
    let etcd = ns.wait_for_reason("Ready", "QuorumLost").await?;
    ensure!(
        json!(etcd.status)["knownRevisions"][0]["revision"] == loss.last_revision,
        "a deleted or failed task has erased what was shown: {etcd:?}"
    );
    ensure!(
        etcd.recovery().is_none() && last_start().await? == before,
        "something has happened: {etcd:?}"
    );
    Ok(())
}

/// The survivor isn't the first member. A damaged backup fails, and leaves it as it was.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_etcd_is_recovered_from_its_survivor() -> anyhow::Result<()> {
    run("survivor", |ns| async move {
        ns.start_with_store(3, &ns.store(Store::Local, "backup").await?)
            .await?;
        let loss = QuorumLoss::prepare(&ns, "late", 1).await?;
        loss.lose_others().await?;
        for lost in ["t1-0", "t1-2"] {
            wait_for_member(&ns, lost, "PeersUnreachable").await?;
        }
        Box::pin(nothing_happens_without_consent(&ns, &loss)).await?;
        let delta = ns
            .list_store(Store::Local)
            .await?
            .snapshots
            .pop()
            .context("a delta")?;
        ns.flip_byte(Store::Local, &delta.name.to_string())?;
        ns.start_task("damaged", &recovery("Backup")).await?;
        ns.wait_for_task("damaged", Failed, "ChainDamaged").await?;
        wait_for_member(&ns, "t1-1", "Done").await?;

        let result = ns.run_task("recover", &recovery("Survivor")).await?;
        loss.check(
            "Survivor",
            Store::Local,
            &result.quorum_loss_recovery.context("a result")?,
        )
        .await?;
        let description = execute("kubectl", &["-n", &ns.name, "describe", "eot", "recover"]).await?;
        eprintln!("{description}");
        let events = description.split("Events:").last().unwrap_or_default();
        ensure!(
            ["Inspect:", "Stop:", "Restore:", "Join:", "Snapshot:"]
                .iter()
                .all(|step| events.contains(step)),
            "{description}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_etcd_is_recovered_from_its_backups() -> anyhow::Result<()> {
    recover_from_backups(Store::S3).await
}
