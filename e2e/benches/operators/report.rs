//! The table with the result, in Markdown.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt::{Display, Formatter, Result},
    time::Duration,
};

use e2e::audit::Request;
use jiff::SignedDuration;

pub(crate) struct Report {
    pub(crate) etcds: usize,
    pub(crate) phases: Vec<Phase>,
}

/// What the controllers did in a phase.
pub(crate) struct Phase {
    pub(crate) name: &'static str,
    /// Until their last request.
    pub(crate) wall: SignedDuration,
    pub(crate) requests: Vec<Request>,
    pub(crate) cpu: Duration,
    /// Of each controller at the end, in MiB.
    pub(crate) memory: Vec<u64>,
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        writeln!(
            f,
            "| {} Etcds | requests | per Etcd | CPU | time | memory | requests by kind |",
            self.etcds
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|")?;
        for phase in &self.phases {
            phase.write_row(f, self.etcds)?;
        }
        Ok(())
    }
}

impl Phase {
    fn write_row(&self, f: &mut Formatter<'_>, etcds: usize) -> Result {
        let requests = self.requests.len();
        #[expect(clippy::cast_precision_loss, reason = "these are small numbers")]
        let per_etcd = requests as f64 / etcds as f64;
        let (cpu, wall) = (self.cpu.as_secs_f64(), self.wall.as_secs_f64());
        write!(
            f,
            "| {} | {requests} | {per_etcd:.1} | {cpu:.1} s | {wall:.1} s |",
            self.name
        )?;
        let each: Vec<_> = self.memory.iter().map(u64::to_string).collect();
        write!(
            f,
            " {} MiB: {} |",
            self.memory.iter().sum::<u64>(),
            each.join(" + ")
        )?;
        writeln!(f, " {} |", self.kinds().join(", "))
    }

    /// The kinds of requests with their numbers, the most frequent first.
    fn kinds(&self) -> Vec<String> {
        let mut kinds = BTreeMap::<_, u32>::new();
        for request in &self.requests {
            *kinds.entry(request.kind.as_str()).or_default() += 1;
        }
        let mut kinds: Vec<_> = kinds.into_iter().collect();
        kinds.sort_by_key(|(_, number)| Reverse(*number));
        kinds
            .into_iter()
            .map(|(kind, number)| format!("{number} {kind}"))
            .collect()
    }
}
