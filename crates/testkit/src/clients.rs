//! Clients that keep their connections, as a kube-apiserver does. They run in `e2e/cluster/tools/clients`, because it is
//! etcd's client in Go that decides which request is repeated.

use std::{collections::BTreeMap, process::Stdio};

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

use crate::machine::tool;

const CONNECTIONS: u64 = 8;
/// Raft drops the proposals that reach a leader while it hands over. Its own clients are told so, and the others wait in vain.
const LOST_IN_HANDOVER: [&str; 2] = ["raft proposal dropped", "context deadline exceeded"];

pub struct Clients {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

/// What the clients have seen.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    pub written: u64,
    /// How many writes have failed with each error.
    pub failures: BTreeMap<String, u64>,
    pub slowest_millis: u64,
}

impl Clients {
    /// Returns when each connection has written. `flags` are further flags of the program.
    pub async fn start(url: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let mut process = Command::new(tool("clients")?)
            .args([format!("-url={url}"), format!("-connections={CONNECTIONS}")])
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("run the clients: e2e/cluster/build.sh builds them")?;
        let mut output = BufReader::new(process.stdout.take().context("an output")?).lines();
        output
            .next_line()
            .await?
            .context("the clients haven't connected")?;
        Ok(Self { process, output })
    }

    pub async fn stop(mut self) -> anyhow::Result<Outcome> {
        drop(self.process.stdin.take());
        let line = self
            .output
            .next_line()
            .await?
            .context("the clients have crashed")?;
        Ok(serde_json::from_str(&line)?)
    }
}

impl Outcome {
    pub fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// No write has failed, but for those that were under way in one of so many handovers of the leadership.
    pub fn check(&self, handovers: u64) -> anyhow::Result<()> {
        let is_lost = |error: &String| LOST_IN_HANDOVER.iter().any(|lost| error.ends_with(lost));
        ensure!(self.written > CONNECTIONS, "{self:?}");
        ensure!(
            self.failed() <= handovers * CONNECTIONS && self.failures.keys().all(is_lost),
            "with {handovers} handovers: {self:?}"
        );
        Ok(())
    }
}
