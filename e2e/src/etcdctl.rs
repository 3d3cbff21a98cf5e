//! Runs etcdctl in the pods of members: etcd's image has it.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use testkit::machine::execute;
use tokio::time::sleep;

use crate::TestNamespace;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

impl TestNamespace {
    /// Runs etcdctl in a member's pod, and returns what it printed. An election may break off the first attempts.
    pub async fn etcdctl(&self, pod: &str, args: &[&str]) -> anyhow::Result<String> {
        let begun = Instant::now();
        loop {
            match self.try_etcdctl(pod, args).await {
                Err(_) if begun.elapsed() < ELECTION_TIMEOUT => sleep(Duration::from_millis(500)).await,
                result => return result,
            }
        }
    }

    async fn try_etcdctl(&self, pod: &str, args: &[&str]) -> anyhow::Result<String> {
        let exec = ["-n", &self.name, "exec", pod, "-c", "etcd", "--", "etcdctl"];
        execute("kubectl", &[&exec, args].concat()).await
    }

    /// Writes `count` keys.
    pub async fn put_keys(&self, pod: &str, prefix: &str, count: u32) -> anyhow::Result<()> {
        for n in 0..count {
            self.etcdctl(pod, &["put", &format!("{prefix}{n}"), &format!("value {n}")])
                .await?;
        }
        Ok(())
    }

    /// Number of keys with a prefix, by a linearizable read.
    pub async fn count_keys(&self, pod: &str, prefix: &str) -> anyhow::Result<u32> {
        let text = self
            .etcdctl(
                pod,
                &["get", prefix, "--prefix", "--count-only", "--write-out=fields"],
            )
            .await?;
        let line = text
            .lines()
            .find(|line| line.contains("\"Count\""))
            .context("no count in the answer")?;
        Ok(line.rsplit(':').next().unwrap_or_default().trim().parse()?)
    }
}
