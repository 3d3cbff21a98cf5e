//! Measures programs with `getrusage`.

use std::{
    env,
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeVal,
};
use serde::{Deserialize, Serialize};

/// The first argument of this program when it runs another one.
pub(crate) const SUBCOMMAND: &str = "measure";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) wall_s: f64,
    pub(crate) cpu_s: f64,
    /// The most memory of a single process.
    pub(crate) rss_mib: f64,
    /// To a remote store.
    pub(crate) requests: Option<usize>,
    /// Of the store afterwards.
    pub(crate) stored_bytes: Option<u64>,
}

impl Usage {
    /// The faster of this run and an earlier one, with the peak memory of both.
    pub(crate) fn best(self, earlier: Option<Self>) -> Self {
        let other = earlier.unwrap_or(self);
        let faster = if other.wall_s < self.wall_s { other } else { self };
        Self {
            rss_mib: self.rss_mib.max(other.rss_mib),
            ..faster
        }
    }
}

/// Runs a program through a new process: `getrusage` counts all children of a process together, and the
/// memory of the parent as the child's.
pub(crate) fn measure<'a>(program: &str, args: impl IntoIterator<Item = &'a str>) -> Result<Usage> {
    let output = Command::new(env::current_exe()?)
        .args([SUBCOMMAND, program])
        .args(args)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "{program} failed");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Runs a program, and prints its usage as JSON.
pub(crate) fn run(program: &[String]) -> Result<()> {
    let (program, args) = program.split_first().context("no program")?;
    let start = Instant::now();
    let output = Command::new(program)
        .args(args)
        .output()
        .with_context(|| format!("run {program}"))?;
    let wall = start.elapsed();
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program}: {text}");
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    #[expect(clippy::cast_precision_loss, reason = "far from the limit")]
    let usage = Usage {
        wall_s: wall.as_secs_f64(),
        cpu_s: seconds(usage.user_time()) + seconds(usage.system_time()),
        rss_mib: usage.max_rss() as f64 / 1024.0,
        requests: None,
        stored_bytes: None,
    };
    println!("{}", serde_json::to_string(&usage)?);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "far from the limit")]
fn seconds(time: TimeVal) -> f64 {
    time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6
}
