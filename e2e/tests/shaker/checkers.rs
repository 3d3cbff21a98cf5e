//! Checks after a run.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use etcd_client::GetOptions;
use testkit::{
    machine::tool,
    rig::{restore_and_dump_with, revisions},
};

use crate::{
    history::{LOG, Loss, Records, RegisterOperation, Response},
    run::Run,
    schedule::FaultSchedule,
};

/// Keys of the log with the revisions at which they were written.
type Log = BTreeMap<String, i64>;

pub(crate) async fn check(run: &Run, schedule: &FaultSchedule) -> anyhow::Result<()> {
    check_single_cluster(&run.history.records().responses)?;
    let registers = run.history.records().registers.clone();
    check_registers(registers, &run.losses)?;
    // A member may be restarting with changed options.
    let (cluster, log) = run.rig.wait_until("the keys are read", || final_log(run)).await?;
    check_no_lost_writes(&run.history.records(), &run.losses, cluster, &log)?;
    check_watch(&run.history.records(), &log)?;
    check_backups(run, &log).await?;
    check_earlier_states(run, &log)?;
    check_no_panic(run, schedule)
}

/// Checks that no cluster responds any more after another one has begun to.
fn check_single_cluster(responses: &[Response]) -> anyhow::Result<()> {
    let clusters: BTreeSet<_> = responses.iter().map(|response| response.cluster).collect();
    let mut spans: Vec<_> = clusters
        .into_iter()
        .map(|cluster| {
            let of = || {
                responses
                    .iter()
                    .filter(move |response| response.cluster == cluster)
            };
            let first = of().map(|response| response.returned).min();
            let last = of().map(|response| response.call).max();
            (first, last, cluster)
        })
        .collect();
    spans.sort_unstable();
    for pair in spans.windows(2) {
        let ((_, last, earlier), (first, _, later)) = (pair[0], pair[1]);
        ensure!(
            last < first,
            "cluster {earlier:x} served a request that was sent after {later:x} had responded: two clusters served"
        );
    }
    Ok(())
}

/// Checks that each register is linearizable. After a loss of all volumes a new history begins.
fn check_registers(mut operations: Vec<RegisterOperation>, losses: &[Loss]) -> anyhow::Result<()> {
    operations.sort_by_key(|operation| operation.call);
    let mut rest = &operations[..];
    for loss in losses {
        let end = rest.partition_point(|operation| operation.call < loss.since);
        check_linearizable(&rest[..end])?;
        rest = &rest[end..];
    }
    check_linearizable(rest)
}

fn check_linearizable(operations: &[RegisterOperation]) -> anyhow::Result<()> {
    let mut checker = Command::new(tool("linearizable")?)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = checker.stdin.take().context("the checker's input")?;
    for operation in operations {
        serde_json::to_writer(&mut input, operation)?;
        input.write_all(b"\n")?;
    }
    drop(input);
    let output = checker.wait_with_output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{}: {stdout}", output.status);
    Ok(())
}

/// The cluster's ID, and the keys of the log that it has at the end of the run.
async fn final_log(run: &Run) -> anyhow::Result<(u64, Log)> {
    let mut client = run.rig.client().await?;
    let options = GetOptions::new().with_prefix();
    let response = client.get(LOG, Some(options)).await?;
    let cluster = response.header().context("a header")?.cluster_id();
    let log = response
        .kvs()
        .iter()
        .map(|pair| Ok((pair.key_str()?.to_owned(), pair.mod_revision())))
        .collect::<anyhow::Result<_>>()?;
    Ok((cluster, log))
}

/// Checks that no acknowledged write is lost. After a loss of all volumes only the stored ones have to be
/// there.
fn check_no_lost_writes(records: &Records, losses: &[Loss], cluster: u64, log: &Log) -> anyhow::Result<()> {
    let mut clusters: Vec<u64> = records.appends.iter().map(|append| append.cluster).collect();
    clusters.dedup();
    ensure!(
        clusters.len() <= losses.len() + 1,
        "the clusters {clusters:x?} acknowledged writes, one after the other, and all volumes were lost {} times",
        losses.len()
    );
    let lost: Vec<_> = records
        .appends
        .iter()
        .filter(|append| {
            let order = clusters.iter().position(|one| *one == append.cluster);
            let covered = order.and_then(|order| losses.get(order)).map(|loss| loss.covered);
            let expected =
                append.cluster == cluster || covered.is_none_or(|covered| append.revision <= covered);
            expected && !log.contains_key(&append.key)
        })
        .collect();
    ensure!(
        lost.is_empty(),
        "{} acknowledged writes are lost, among them {:?}",
        lost.len(),
        lost.first()
    );
    Ok(())
}

/// Checks that the watch has seen every key of the log, except those that the client has listed.
fn check_watch(records: &Records, log: &Log) -> anyhow::Result<()> {
    let relisted = records.relisted.iter().copied().max().unwrap_or(0);
    let unseen: Vec<_> = log
        .iter()
        .filter(|(key, revision)| {
            **revision > relisted && **revision <= records.watched_to && !records.watched.contains_key(*key)
        })
        .collect();
    ensure!(
        unseen.is_empty(),
        "the watch is at {} and was silent about {} keys, among them {:?}",
        records.watched_to,
        unseen.len(),
        unseen.first()
    );
    Ok(())
}

/// Waits until everything is stored, and a restore has the keys of the cluster.
async fn check_backups(run: &Run, log: &Log) -> anyhow::Result<()> {
    let (revision, _) = run
        .rig
        .wait_until("the revision is read", || run.rig.hash())
        .await?;
    run.rig.wait_until_stored(revision).await?;
    // A name may belong to a partial object, which is stored again.
    let what = "a restore has the keys of the cluster";
    run.rig
        .wait_until(what, async || compare(&restored_log(run, &[])?, log))
        .await
}

/// At the end of so many delta snapshots, the state is restored.
const MAX_DELTAS: usize = 5;

/// Restores earlier states, at the end of each full snapshot and of some delta snapshots, and compares them with
/// the log.
fn check_earlier_states(run: &Run, log: &Log) -> anyhow::Result<()> {
    let mut stored = run.rig.snapshots()?;
    stored.retain(|name| !run.other_snapshots.contains(name) && !run.store.is_partial(name));
    let (fulls, deltas): (Vec<_>, Vec<_>) = stored.iter().partition(|name| name.starts_with("Full-"));
    let step = deltas.len().div_ceil(MAX_DELTAS).max(1);
    for name in fulls.into_iter().chain(deltas.into_iter().step_by(step)) {
        let revision = revisions(name).1;
        let then = log.iter().filter(|(_, written)| **written <= revision);
        let then = then.map(|(key, written)| (key.clone(), *written)).collect();
        restored_log(run, &["--snapshot", name])
            .and_then(|restored| compare(&restored, &then))
            .with_context(|| format!("{name} of {stored:?}"))?;
    }
    Ok(())
}

fn restored_log(run: &Run, more: &[&str]) -> anyhow::Result<Log> {
    let mut restored = Log::new();
    for record in restore_and_dump_with(&run.rig.store(), more)? {
        let key = BASE64_STANDARD.decode(record["key"].as_str().unwrap_or_default())?;
        let key = String::from_utf8_lossy(&key).into_owned();
        if key.starts_with(LOG) {
            restored.insert(key, record["mod_revision"].as_i64().unwrap_or_default());
        }
    }
    Ok(restored)
}

fn compare(restored: &Log, log: &Log) -> anyhow::Result<()> {
    let missing: Vec<_> = log.keys().filter(|key| !restored.contains_key(*key)).collect();
    let surplus: Vec<_> = restored.keys().filter(|key| !log.contains_key(*key)).collect();
    ensure!(
        restored == log,
        "a restore has other keys than the cluster: {} keys missing ({:?}…), {} that aren't in the cluster ({:?}…), or revisions differ",
        missing.len(),
        missing.first(),
        surplus.len(),
        surplus.first()
    );
    Ok(())
}

/// The launcher's log has etcd's output too.
fn check_no_panic(run: &Run, schedule: &FaultSchedule) -> anyhow::Result<()> {
    for (ordinal, member) in run.rig.members.iter().enumerate() {
        let etcd_may_panic = schedule.damages_volume_of(ordinal);
        let is_panic =
            |line: &&str| line.contains("panicked at") || !etcd_may_panic && line.starts_with("panic: ");
        for log in [member.steward_log(), member.launcher_log()] {
            let panicked = log.lines().find(is_panic);
            ensure!(panicked.is_none(), "{}: {panicked:?}", member.name);
        }
    }
    Ok(())
}
