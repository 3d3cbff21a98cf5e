//! Reads and defragmentations while leaders change, and a defragmentation while a member's data may be corrupt.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use etcd_backup::etcd::{Consistency, list_members, revision};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client};
use futures::future::try_join_all;
use serde_json::{Value, json};
use testkit::rig::{Rig, Setup};
use tokio::{task::JoinSet, time::timeout};

const DEFRAGMENT: &str = "/maintenance/defrag";
const CALLS: &str = "etcd_disk_backend_defrag_duration_seconds_count";
/// Defragmentations are repeated until an election has fallen within one, but at most so often.
const MAX_ROUNDS: usize = 20;

/// Moves the leadership again and again until the returned task is dropped. Also returns the number of
/// moves.
async fn move_leader_repeatedly(rig: &Rig) -> anyhow::Result<(Arc<AtomicUsize>, JoinSet<()>)> {
    let mut clients = Vec::new();
    for member in &rig.members {
        clients.push((member.id().await?, member.client().await?));
    }
    let moves = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&moves);
    // Aborted when it is dropped.
    let mut task = JoinSet::new();
    task.spawn(async move {
        for round in 0..=usize::MAX {
            // The long pauses let a busy steward see who leads.
            let pause = if round % 2 == 1 { 1000 } else { 150 };
            tokio::time::sleep(Duration::from_millis(pause)).await;
            // A member that is being defragmented doesn't answer.
            let moved = timeout(Duration::from_millis(500), move_leader_on(&mut clients, round)).await;
            if matches!(moved, Ok(Ok(()))) {
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    Ok((moves, task))
}

async fn move_leader_on(clients: &mut [(u64, Client)], round: usize) -> anyhow::Result<()> {
    let leader = clients[round % clients.len()].1.status().await?.leader();
    let others: Vec<_> = clients
        .iter()
        .map(|(id, _)| *id)
        .filter(|id| *id != leader)
        .collect();
    let next = others[round % others.len()];
    let leading = clients.iter_mut().find(|(id, _)| *id == leader);
    leading.context("a leader")?.1.move_leader(next).await?;
    Ok(())
}

async fn defragmentation_counts(rig: &Rig) -> anyhow::Result<Vec<f64>> {
    let mut all = Vec::new();
    for member in &rig.members {
        all.push(member.etcd_metric(CALLS).await?);
    }
    Ok(all)
}

/// The fence of the backups and the checks before a stop rely on these reads, and would report a failed one as a fault.
#[tokio::test]
async fn linearizable_reads_outlast_leadership_transfers() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: Value::Null,
        ..Setup::default()
    })
    .await?;
    let (moves, _task) = move_leader_repeatedly(&rig).await?;
    let readers = rig.members.iter().map(async |member| {
        let mut client = member.client().await?;
        while moves.load(Ordering::Relaxed) < 6 {
            revision(&mut client).await?;
            list_members(&mut client, Consistency::Quorum).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(readers).await?;
    Ok(())
}

/// There are elections during a defragmentation: each member is still defragmented exactly once.
#[tokio::test]
async fn defragmentation_goes_on_after_elections() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: Value::Null,
        ..Setup::default()
    })
    .await?;
    rig.fill("/large/", 48).await?;
    let (moves, _task) = move_leader_repeatedly(&rig).await?;
    let mut elections_during_defragmentation = 0;
    for round in 1..=MAX_ROUNDS {
        let before = moves.load(Ordering::Relaxed);
        let (status, answer) = rig.members[round % 3].call("POST", DEFRAGMENT).await?;
        elections_during_defragmentation += moves.load(Ordering::Relaxed) - before;
        ensure!(
            status == 200 && answer["state"] == "Succeeded",
            "round {round}: {status}: {answer}"
        );
        let members = answer["result"]["members"].as_array().context("members")?;
        ensure!(members.len() == 3, "{answer}");
        let calls = defragmentation_counts(&rig).await?;
        #[expect(clippy::cast_precision_loss, reason = "a small number")]
        let expected = round as f64;
        ensure!(
            calls.iter().all(|calls| (calls - expected).abs() < 0.1),
            "{calls:?}"
        );
        if round >= 3 && elections_during_defragmentation > 0 {
            return Ok(());
        }
    }
    anyhow::bail!("no election fell within any of {MAX_ROUNDS} defragmentations")
}

/// While there is a `CORRUPT` alarm, defragmentation is refused with the reason.
#[tokio::test]
async fn defragmentation_is_refused_while_data_is_in_doubt() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: Value::Null,
        steward: json!({"comparisonPeriod": "0s"}),
        ..Setup::default()
    })
    .await?;
    let mut alarmed = AlarmOptions::new();
    alarmed.with_member(rig.members[1].id().await?);
    let client = rig.client().await?;
    let change_alarm = async |action: AlarmAction| {
        rig.wait_until("the alarm has changed", async || {
            let mut client = client.clone();
            client
                .alarm(action, AlarmType::Corrupt, Some(alarmed.clone()))
                .await?;
            Ok(())
        })
        .await
    };
    change_alarm(AlarmAction::Activate).await?;
    let (status, answer) = rig.members[0].call("POST", DEFRAGMENT).await?;
    ensure!(
        status == 503 && answer["reason"] == "AlarmCorrupt",
        "{status}: {answer}"
    );
    let detail = answer["detail"].as_str().unwrap_or_default();
    ensure!(detail.contains(&rig.members[1].name), "{answer}");
    ensure!(
        defragmentation_counts(&rig)
            .await?
            .iter()
            .all(|calls| *calls < 0.1)
    );
    change_alarm(AlarmAction::Deactivate).await?;
    let (status, again) = rig.members[0].call("POST", DEFRAGMENT).await?;
    ensure!(
        status == 200 && again["state"] == "Succeeded",
        "{status}: {again}"
    );
    println!("refused: {detail}");
    Ok(())
}
