//! The programs that scenarios run.

use std::{
    env,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use anyhow::ensure;

use crate::machine::{built_binary, tool};

pub fn steward_binary() -> anyhow::Result<PathBuf> {
    built_binary("etcd-steward")
}

/// Runs a command of `etcd-steward`, which has to succeed.
pub fn run_steward(args: &[&str]) -> anyhow::Result<Output> {
    let output = Command::new(steward_binary()?)
        .args(args)
        .stdin(Stdio::null())
        .output()?;
    ensure!(
        output.status.success(),
        "{args:?}: {}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output)
}

/// A `PATH` that begins with the programs of an etcd version.
pub(super) fn path_with_etcd(version: &str) -> anyhow::Result<String> {
    let folder = tool(&format!("etcd-{version}"))?;
    ensure!(
        folder.join("etcd").exists(),
        "there is no etcd in {}",
        folder.display()
    );
    Ok(format!(
        "{}:{}",
        folder.display(),
        env::var("PATH").unwrap_or_default()
    ))
}
