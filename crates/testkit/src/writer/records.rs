//! What a writer has seen, and the checks of that.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, bail, ensure};
use etcd_client::Member;

/// How often one write may be refused: enough for repeated elections. Attempts that time out don't count, so members that
/// wait for a processor don't use this up.
const MAX_REFUSALS: u32 = 35;

#[derive(Default)]
pub(super) struct Records {
    pub(super) acknowledged: Vec<Write>,
    /// The voters at the last acknowledged write.
    pub(super) voters: Vec<Member>,
    pub(super) outages: Outages,
}

impl Records {
    pub(super) fn add_write(&mut self, write: Write, gap: Duration) {
        self.acknowledged.push(write);
        self.outages.longest_gap = self.outages.longest_gap.max(gap);
    }

    pub(super) fn add_refusal(&mut self, error: &anyhow::Error, in_a_row: u32) {
        self.outages.most_refusals = self.outages.most_refusals.max(in_a_row);
        self.outages.last_refusal = Some(format!("{error:#}"));
    }
}

/// A write that etcd has acknowledged.
#[derive(Debug, Clone, Default)]
pub struct Write {
    pub key: String,
    pub revision: i64,
    pub cluster_id: u64,
}

#[derive(Debug, Default)]
pub struct Outages {
    /// The longest time between two acknowledged writes.
    pub longest_gap: Duration,
    /// The most refusals of one write.
    pub most_refusals: u32,
    pub last_refusal: Option<String>,
    /// The first majority of the voters that was down.
    pub down_together: Option<Vec<String>>,
}

impl Outages {
    pub(super) fn check(&self, hang_timeout: Duration) -> Result<()> {
        if let Some(voters) = &self.down_together {
            bail!("{voters:?} were down together");
        }
        ensure!(self.longest_gap < hang_timeout, "a write hung: {self:?}");
        ensure!(
            self.most_refusals <= MAX_REFUSALS,
            "a write was refused too often: {self:?}"
        );
        Ok(())
    }
}

/// Fails if a key whose write was acknowledged isn't among the keys of `place`.
pub(super) fn check_writes(acknowledged: &[Write], found: &BTreeSet<String>, place: &str) -> Result<()> {
    ensure!(!acknowledged.is_empty(), "no write was acknowledged");
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|write| !found.contains(&write.key))
        .collect();
    if let Some(first) = lost.first() {
        bail!(
            "{} of {} acknowledged writes aren't in {place}, from {first:?} on",
            lost.len(),
            acknowledged.len()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::expect_error;

    #[test]
    fn each_acknowledged_write_is_found() -> Result<()> {
        let keys = |keys: &str| keys.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
        let writes = ["a", "b"].map(|key| Write {
            key: key.to_owned(),
            ..Write::default()
        });
        check_writes(&writes, &keys("a b unanswered"), "etcd")?;
        expect_error(check_writes(&writes, &keys("b"), "etcd"), "1 of 2 acknowledged")?;
        expect_error(check_writes(&[], &keys("a"), "etcd"), "no write was acknowledged")
    }
}
