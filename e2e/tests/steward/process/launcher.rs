//! The launcher: how it starts etcd, records its exit and restarts it.

use std::{
    fs,
    path::Path,
    process::Output,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdMemberStatus, find_condition};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;
use testkit::{
    machine::{built_binary, free_port, tool, write_kubeconfig},
    member::Member,
    rig::{Rig, Setup},
    steps::{install_fake_etcd, status},
};
use tokio::process::Command;

/// How long a validation waits for another process that has the database open.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

fn single() -> Setup {
    Setup {
        size: 1,
        backup: json!(null),
        ..Setup::default()
    }
}

/// A killed etcd is recorded as such, and restarted with all data after a full validation.
#[tokio::test]
async fn launch_a_killed_etcd_is_restarted() -> anyhow::Result<()> {
    let mut rig = Rig::start(single()).await?;
    rig.put("/kept/", 10).await?;
    let running = rig.members[0].exit_record()?;
    ensure!(running["state"] == "Running", "{running}");
    // Without a steward etcd isn't restarted, so that the record can be read.
    rig.members[0].kill_steward();
    let first = rig.members[0].etcd_pid().context("an etcd")?;
    rig.members[0].kill_etcd()?;
    rig.wait_until("the exit is recorded", async || {
        let record = rig.members[0].exit_record()?;
        ensure!(record["state"] == "Unclean" && record["signal"] == 9, "{record}");
        Ok(())
    })
    .await?;
    rig.members[0].start_steward()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].etcd_pid() != Some(first), "it is the same process");
    let log = rig.members[0].steward_log();
    ensure!(
        log.contains("DetectedPreviousUncleanExit"),
        "no full validation: {log}"
    );
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    // With a steward etcd is restarted.
    rig.members[0].kill_etcd()?;
    rig.wait_until("the steward logs the signal", async || {
        ensure!(rig.members[0].steward_log().contains("signal=9"), "not yet");
        Ok(())
    })
    .await?;
    rig.wait_until_ready().await
}

/// A launcher that gets `SIGTERM` stops etcd gracefully, and exits with 0.
#[tokio::test]
async fn launch_a_graceful_exit_is_recorded_as_clean() -> anyhow::Result<()> {
    let mut rig = Rig::start(single()).await?;
    rig.put("/kept/", 10).await?;
    let code = rig.members[0].stop_launcher()?;
    ensure!(code == Some(0), "the launcher exited with {code:?}");
    let record = rig.members[0].exit_record()?;
    ensure!(record["state"] == "Clean", "{record}");
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let log = rig.members[0].steward_log();
    ensure!(
        log.contains("DetectedPreviousCleanExit"),
        "no quick validation: {log}"
    );
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// An etcd that can't start is restarted with backoff. The logs have its exit code and its own output. A
/// corrected configuration ends the loop.
#[tokio::test]
async fn launch_a_crash_loop_backs_off_and_is_reported() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        options: json!({"auto-compaction-mode": "nonsense"}),
        ..single()
    })?;
    rig.start_all()?;
    rig.wait_until("the backoff grows", async || {
        let log = rig.members[0].steward_log();
        for pause in ["backoff=0ns", "backoff=1s", "backoff=2s"] {
            ensure!(log.contains(pause), "no {pause}");
        }
        ensure!(log.contains("exit_code=1"), "the exit code isn't logged: {log}");
        let (reason, message) = rig.members[0].condition("Ready").await?;
        ensure!(
            reason == "NotServing" && message.contains("exit code 1") && message.contains("nonsense"),
            "{reason}: {message}"
        );
        // Each start replaces it.
        let record = rig.members[0].exit_record()?;
        ensure!(
            record["state"] == "Unclean" && record["exitCode"] == 1,
            "{record}"
        );
        Ok(())
    })
    .await?;
    let log = rig.members[0].launcher_log();
    ensure!(log.contains("nonsense"), "etcd's output isn't logged: {log}");
    rig.change_options(json!({}))?;
    rig.wait_until_ready().await
}

/// The launcher is the init process of its container, and reaps orphans.
#[tokio::test]
async fn launch_orphans_are_reaped() -> anyhow::Result<()> {
    let mut rig = Rig::new(single())?;
    let folder = tempfile::tempdir()?;
    let run_etcd = "PATH=${PATH#*:} exec etcd \"$@\"";
    // Two processes whose parent exits at once, and which exit soon after.
    let list = folder.path().join("orphans");
    let orphans = format!(
        "for i in 1 2; do (sleep 0.$i & echo $! >>{}); done",
        list.display()
    );
    install_fake_etcd(
        folder.path(),
        &format!("[ \"$1\" = --version ] || {{ {orphans}; }}\n{run_etcd}"),
    )?;
    rig.members[0].path_prefix = Some(folder.path().to_owned());
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let orphans = fs::read_to_string(list)?;
    let orphans: Vec<&str> = orphans.lines().collect();
    ensure!(orphans.len() >= 2, "{orphans:?}");
    rig.wait_until("no orphan is left", async || {
        let children = rig.members[0].children()?;
        ensure!(children.len() == 1, "{children:?}");
        let left: Vec<_> = orphans
            .iter()
            .filter(|pid| Path::new(&format!("/proc/{pid}")).exists())
            .collect();
        ensure!(left.is_empty(), "{left:?} are still there");
        Ok(())
    })
    .await?;
    // It still watches etcd.
    rig.members[0].kill_etcd()?;
    rig.wait_until("the exit of etcd is logged", async || {
        ensure!(rig.members[0].steward_log().contains("signal=9"), "not yet");
        Ok(())
    })
    .await?;
    rig.wait_until_ready().await
}

/// The API server is down, perhaps because it needs this very etcd. With intact data etcd starts all the
/// same.
#[tokio::test]
async fn intact_data_starts_without_the_api_server() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.put("/kept/", 5).await?;
    rig.kill_all();
    let kubeconfig = rig.members[0].temp().join("kubeconfig");
    let unused_url = format!("https://127.0.0.1:{}", free_port()?);
    write_kubeconfig(&unused_url, &kubeconfig)?;
    rig.members[0].kubeconfig = kubeconfig;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].count_keys("/kept/").await? == 5);
    // Without data the EtcdMembers decide whether etcd may start, and they can't be read.
    rig.kill_all();
    rig.members[0].delete_data_dir()?;
    rig.start_all()?;
    rig.wait_until("it waits for the EtcdMembers", async || {
        ensure!(rig.members[0].steward_log().contains("Wait(RecordUnreadable)"));
        Ok(())
    })
    .await
}

/// Members whose etcds run, but have never served, get a corrected configuration without the
/// agreement of the others, which can't give it. They wait first, because they might still begin to serve.
#[tokio::test]
async fn launch_a_new_configuration_reaches_members_that_never_served() -> anyhow::Result<()> {
    const PATIENCE: Duration = Duration::from_secs(20);
    let mut rig = Rig::new(Setup {
        backup: json!(null),
        steward: json!({"restartAloneAfter": format!("{PATIENCE:?}")}),
        // Each listens on a peer port that the others don't know.
        options: json!({"listen-peer-urls": "http://127.0.0.1:0"}),
        ..Setup::default()
    })?;
    rig.start_all()?;
    rig.wait_until("all etcds run", async || {
        for member in &rig.members {
            ensure!(member.etcd_pid().is_some(), "{} doesn't run", member.name);
        }
        Ok(())
    })
    .await?;
    let etcds = |rig: &Rig| rig.members.iter().map(Member::etcd_pid).collect::<Vec<_>>();
    let (before, changed) = (etcds(&rig), Instant::now());
    rig.change_options(json!({}))?;
    rig.wait_until("the members wait", async || {
        // `GetMember` asks the three silent etcds first, which takes as long as the wait that it should see.
        let own: EtcdMemberStatus = serde_json::from_value(status(&rig).await?)?;
        let restarting = find_condition(&own.conditions, "Restarting").context("no condition Restarting")?;
        ensure!(restarting.reason == "WaitingForTurn", "{restarting:?}");
        Ok(())
    })
    .await?;
    rig.wait_until("an etcd restarts", async || {
        ensure!(etcds(&rig) != before);
        Ok(())
    })
    .await?;
    let waited = changed.elapsed();
    ensure!(waited >= PATIENCE, "an etcd has restarted after {waited:?}");
    rig.wait_until_ready().await
}

/// A steward exits on `SIGTERM` even during a validation of the data directory, which can't be canceled.
#[tokio::test]
async fn launch_validation_does_not_delay_the_shutdown() -> anyhow::Result<()> {
    let mut rig = Rig::start(single()).await?;
    rig.members[0].kill();
    // The validation waits some seconds for the lock of the database.
    let db = fs::File::open(rig.members[0].data_dir().join("member/snap/db"))?;
    db.lock()?;
    rig.members[0].start()?;
    rig.wait_until("the validation has begun", async || {
        let (reason, message) = rig.members[0].condition("Initialized").await?;
        ensure!(reason == "Validating", "{reason}: {message}");
        Ok(())
    })
    .await?;
    let pid = i32::try_from(rig.members[0].steward_pid().context("a steward")?)?;
    let signaled = Instant::now();
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    rig.wait_until("the steward exits", async || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        ensure!(stat.contains(") Z "), "{stat}");
        Ok(())
    })
    .await?;
    let took = signaled.elapsed();
    ensure!(took < LOCK_TIMEOUT * 4 / 5, "it exited only after {took:?}");
    let code = rig.members[0].wait_for_steward_exit()?;
    ensure!(code == Some(0), "it exited with {code:?}");
    Ok(())
}

/// An etcd that exited before it stored anything has damaged nothing. It is started as if for the first time.
#[tokio::test]
async fn an_interrupted_first_start_is_not_damage() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        backup: json!(null),
        ..Setup::single()
    })?;
    // At the first start etcd tries to join a cluster, reaches no member, and exits.
    let folder = tempfile::tempdir()?;
    let failed = folder.path().join("failed");
    let script = format!(
        "if [ \"$1\" = --config-file ] && [ ! -e {0} ]; then touch {0}; \
         sed -i 's#^initial-cluster-state:.*#initial-cluster-state: existing#; s#t1-0=http#t1-9=http://127.0.0.1:1,&#' \
         \"$2\"; fi\nPATH=${{PATH#*:}} exec etcd \"$@\"",
        failed.display()
    );
    install_fake_etcd(folder.path(), &script)?;
    rig.members[0].path_prefix = Some(folder.path().to_owned());
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(failed.exists(), "no start failed");
    let log = rig.members[0].launcher_log();
    ensure!(log.contains("cannot fetch cluster info"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_preflight_fails_with_the_error_of_etcd_about_an_option() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let preflight = async |token: &str| -> anyhow::Result<Output> {
        let url = || free_port().map(|port| format!("http://127.0.0.1:{port}"));
        let client_url = url()?;
        let options = json!({
            "listen-peer-urls": url()?,
            "listen-client-urls": client_url,
            "advertise-client-urls": client_url,
            "auth-token": token,
        });
        let output = Command::new(built_binary("etcd-launcher")?)
            .args(["preflight", "--options", &options.to_string(), "--folder"])
            .arg(folder.path())
            .arg(format!("--etcd-health=127.0.0.1:{}", free_port()?))
            .env("PATH", tool("etcd-3.6")?)
            .output();
        Ok(output.await?)
    };

    let accepted = preflight("simple").await?;
    ensure!(accepted.status.success(), "{accepted:?}");
    let refused = preflight("jwt,sign-method=HS256,priv-key=/missing").await?;
    let errors = String::from_utf8_lossy(&refused.stderr);
    let verdict = errors.lines().last().unwrap_or_default();
    ensure!(
        !refused.status.success() && verdict.contains("etcd doesn't start with the configured options"),
        "{errors}"
    );
    ensure!(fs::read_dir(folder.path())?.count() == 0, "its data is left");
    Ok(())
}
