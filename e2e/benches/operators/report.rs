//! The table with the result, in Markdown.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt::{Display, Formatter, Result},
    time::Duration,
};

use e2e::audit::Request;
use jiff::SignedDuration;

/// Displays as the head of the table. Each row is printed when its phase ends, so that a later failure loses none.
pub(crate) struct Report {
    pub(crate) etcds: usize,
}

/// What the controllers did in a phase.
pub(crate) struct Phase {
    pub(crate) name: &'static str,
    /// Until their last request.
    pub(crate) wall: SignedDuration,
    pub(crate) requests: Vec<Request>,
    pub(crate) cpu: Duration,
    /// The peak of each controller since its start, in MiB.
    pub(crate) memory: Vec<u64>,
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        writeln!(
            f,
            "| {} Etcds | requests | per Etcd | CPU | time | peak memory | requests by kind |",
            self.etcds
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|")
    }
}

impl Report {
    pub(crate) fn row(&self, phase: &Phase) -> String {
        let requests = phase.requests.len();
        #[expect(clippy::cast_precision_loss, reason = "these are small numbers")]
        let per_etcd = requests as f64 / self.etcds as f64;
        let (cpu, wall) = (phase.cpu.as_secs_f64(), phase.wall.as_secs_f64());
        let each: Vec<_> = phase.memory.iter().map(u64::to_string).collect();
        format!(
            "| {} | {requests} | {per_etcd:.1} | {cpu:.1} s | {wall:.1} s | {} MiB: {} | {} |",
            phase.name,
            phase.memory.iter().sum::<u64>(),
            each.join(" + "),
            phase.kinds().join(", ")
        )
    }
}

impl Phase {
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
