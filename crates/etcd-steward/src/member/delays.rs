//! Finds a slow disk and slow links to peers in etcd's own metrics, and records them in the member's status.
//!
//! # Invariants
//!
//! - A delay is reported only if two measurements in a row show it. One alone may be a restart or a defragmentation.
//! - The limits follow etcd's `heartbeat-interval`, which is raised for members that are far apart.
//!
//! # Example
//!
//! With the default heartbeat of 100 ms, the disk is slow if a sync of the log has taken that long on average, for half a
//! minute. etcd measures the round trip to each peer twice a minute, so a link that loses packets is reported within two.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use api::v1alpha1::MemberDelays;
use etcd_launcher::client::get;
use tokio::time::{sleep, timeout};

use super::context::MemberContext;
use crate::etcd::CALL_TIMEOUT;

const INTERVAL: Duration = Duration::from_secs(15);
const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(100);
/// Measurements expire after this many intervals without a new one. An idle member syncs nothing, and neither does a
/// stalled disk.
const MAX_IDLE_INTERVALS: u32 = 4;
const LOG_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";

pub async fn keep_recorded(context: MemberContext) -> Infallible {
    let mut history = History::default();
    loop {
        sleep(INTERVAL).await;
        let delays = if let Some((totals, heartbeat)) = measure(&context).await {
            history.add(&totals, heartbeat)
        } else {
            history = History::default();
            MemberDelays::default()
        };
        let delays = (delays != MemberDelays::default()).then_some(delays);
        context.status.update(|status| status.delays = delays);
    }
}

/// `None` if etcd doesn't answer, which other tasks report.
async fn measure(context: &MemberContext) -> Option<(Totals, Duration)> {
    let config = context.connector.running.as_ref()?;
    let answer = timeout(CALL_TIMEOUT, get(config.metrics_address()?, "/metrics")).await;
    let (_, body) = answer.ok()?.ok()?;
    let heartbeat = config
        .option("heartbeat-interval")
        .and_then(|millis| millis.as_u64());
    Some((
        Totals::parse(str::from_utf8(&body).ok()?),
        heartbeat.map_or(DEFAULT_HEARTBEAT, Duration::from_millis),
    ))
}

/// The sum and the count of a histogram, since etcd has started.
#[derive(Debug, Clone, Copy, Default)]
struct Total {
    seconds: f64,
    count: f64,
}

#[derive(Debug, Default)]
struct Totals {
    log_syncs: Total,
    /// By the ID of the peer.
    round_trips: BTreeMap<String, Total>,
}

impl Totals {
    fn parse(metrics: &str) -> Self {
        let mut totals = Self::default();
        for line in metrics.lines() {
            totals.add(line);
        }
        totals
    }

    /// A line is like `name_sum{To="8e9e05c52164694d"} 0.25`. Returns `None` for one that doesn't matter.
    fn add(&mut self, line: &str) -> Option<()> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let (histogram, part) = name.rsplit_once('_')?;
        let total = match histogram {
            LOG_SYNCS => &mut self.log_syncs,
            ROUND_TRIPS => {
                let peer = labels.split_once("To=\"")?.1.split('"').next()?;
                self.round_trips.entry(peer.to_owned()).or_default()
            }
            _ => return None,
        };
        match part {
            "sum" => total.seconds += value.parse::<f64>().ok()?,
            "count" => total.count += value.parse::<f64>().ok()?,
            _ => {}
        }
        Some(())
    }
}

/// The last two means of one histogram, in seconds.
#[derive(Debug, Default)]
struct Means {
    total: Total,
    earlier: f64,
    latest: f64,
    /// The intervals since the last measurement.
    idle: u32,
}

impl Means {
    fn add(&mut self, total: Total) {
        let before = std::mem::replace(&mut self.total, total);
        let count = total.count - before.count;
        if count > 0.0 {
            (self.earlier, self.latest) = (self.latest, (total.seconds - before.seconds) / count);
            self.idle = 0;
            return;
        }
        self.idle = self.idle.saturating_add(1);
        let has_restarted = count < 0.0;
        if has_restarted || self.idle >= MAX_IDLE_INTERVALS {
            (self.earlier, self.latest) = (0.0, 0.0);
        }
    }

    fn stay_above(&self, limit: Duration) -> bool {
        self.earlier.min(self.latest) >= limit.as_secs_f64()
    }

    /// etcd smooths its round trips, so a single slow one still shows in the next measurement, at about a third.
    fn decay(&self) -> bool {
        self.latest < self.earlier / 2.0
    }
}

#[derive(Debug, Default)]
struct History {
    log_syncs: Means,
    round_trips: BTreeMap<String, Means>,
}

impl History {
    fn add(&mut self, totals: &Totals, heartbeat: Duration) -> MemberDelays {
        self.log_syncs.add(totals.log_syncs);
        self.round_trips
            .retain(|peer, _| totals.round_trips.contains_key(peer));
        for (peer, total) in &totals.round_trips {
            self.round_trips.entry(peer.clone()).or_default().add(*total);
        }
        let slow = self
            .round_trips
            .iter()
            .filter(|(_, means)| means.stay_above(heartbeat * 3 / 2) && !means.decay());
        MemberDelays {
            slow_disk: self.log_syncs.stay_above(heartbeat),
            slow_peers: slow
                .map(|(peer, _)| peer.clone())
                .take(MemberDelays::MAX_PEERS)
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_delay_that_lasts_is_reported() {
        let mut history = History::default();
        // The sums and the counts of the syncs, and of the round trips to `a`.
        for ((synced, syncs), (travelled, trips), slow_disk, slow_link) in [
            ((0.1, 100), (0.001, 1), false, false),
            // The peer has restarted, and etcd's smoothed time decays.
            ((2.1, 110), (0.601, 2), false, false),
            ((4.1, 120), (0.821, 3), true, false),
            ((4.1, 120), (0.901, 4), true, false),
            // The link loses packets.
            ((4.2, 220), (1.301, 5), false, false),
            ((4.3, 320), (1.801, 6), false, true),
            ((4.4, 420), (1.801, 6), false, true),
            // etcd has restarted.
            ((0.1, 10), (0.001, 1), false, false),
        ] {
            let metrics = format!(
                "# TYPE {LOG_SYNCS} histogram\n{LOG_SYNCS}_bucket{{le=\"1\"}} 7\n{LOG_SYNCS}_sum {synced}\n{LOG_SYNCS}_count {syncs}\n\
                 {ROUND_TRIPS}_sum{{To=\"a\"}} {travelled}\n{ROUND_TRIPS}_count{{To=\"a\"}} {trips}\n"
            );
            let delays = history.add(&Totals::parse(&metrics), DEFAULT_HEARTBEAT);
            assert_eq!(
                (delays.slow_disk, delays.slow_peers == ["a"]),
                (slow_disk, slow_link),
                "{metrics}"
            );
        }
    }
}
