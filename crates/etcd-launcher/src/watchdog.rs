//! Decides whether etcd hangs, as opposed to being busy or lacking a quorum, and has a hung etcd killed.
//!
//! # Invariants
//!
//! - Only work that needs no other member counts as overdue: a local read, or applying committed entries. Otherwise the
//!   loss of the quorum would get the surviving members killed.
//! - etcd is killed only if such work is overdue and its process is idle too. Neither is enough alone: a
//!   defragmentation or a slow disk delays all answers, and an etcd without clients is idle.
//!
//! # Example
//!
//! The timeout is 60 seconds. A member without a quorum fails `/readyz`, but answers `/livez` and has applied all that
//! is committed, so it is left alone. Another member is stuck at the applied index 500 with 510 committed. If its
//! threads wait for the disk, it counts as working. If they all sleep in 60 samples, one per second, it gets SIGQUIT,
//! and SIGKILL ten seconds later.

mod process;

use std::{net::SocketAddr, time::Duration};

use nix::{sys::signal::Signal, unistd::Pid};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tracing::error;

use self::process::Activity;
use crate::{client::get, metrics::Metrics};

/// How often etcd is probed within the timeout.
const PROBES_PER_TIMEOUT: u32 = 6;
/// How often the state of etcd's threads is sampled within the timeout.
const SAMPLES_PER_TIMEOUT: u32 = 60;
/// How long etcd may take to dump its goroutines after SIGQUIT.
const DUMP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Watchdog {
    /// Where etcd serves health and metrics in plain HTTP.
    pub(crate) etcd: SocketAddr,
    /// How long etcd has to hang before it is killed.
    pub(crate) timeout: Duration,
}

impl Watchdog {
    /// Watches etcd until the receiver is dropped. The watchdog sends no signal itself, but passes it to the receiver,
    /// because only the parent process knows whether `pid` is still etcd's.
    pub(crate) fn watch(self, pid: Pid) -> mpsc::UnboundedReceiver<Signal> {
        let (signals, receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            tokio::select! {
                () = self.end_when_hung(pid, &signals) => {}
                () = signals.closed() => {}
            }
        });
        receiver
    }

    async fn end_when_hung(self, pid: Pid, signals: &mpsc::UnboundedSender<Signal>) {
        loop {
            sleep(self.timeout / PROBES_PER_TIMEOUT).await;
            tokio::select! {
                biased;
                () = self.wait_until_responsive(pid) => {}
                () = idle_for(self.timeout, || Activity::of(pid)) => break,
            }
        }
        error!(timeout = ?self.timeout, "etcd hangs: terminating it with a goroutine dump in the log");
        // On SIGQUIT, Go writes all goroutines and exits. A stopped process gets that signal only when it continues.
        let _ = signals.send(Signal::SIGQUIT);
        let _ = signals.send(Signal::SIGCONT);
        sleep(DUMP_TIMEOUT).await;
        let _ = signals.send(Signal::SIGKILL);
    }

    /// Returns once etcd has answered a local read, isn't stuck applying entries, and isn't stopped by a signal. For a
    /// hung etcd it never returns. An error counts as an answer, because etcd doesn't listen while it starts or stops.
    async fn wait_until_responsive(self, pid: Pid) {
        let interval = self.timeout / PROBES_PER_TIMEOUT;
        let ready = timeout(interval, get(self.etcd, "/readyz?exclude=data_corruption")).await;
        if matches!(ready, Ok(Ok((status, _))) if status.is_success()) {
            return;
        }
        // etcd may just lack a quorum. `/livez` reads only the member's own database, so it has to answer anyway.
        let _ = get(self.etcd, "/livez").await;
        if let Some(stalled) = self.stalled_index().await {
            sleep(interval).await;
            while self.stalled_index().await == Some(stalled) {
                sleep(interval).await;
            }
        }
        while Activity::of(pid) == Activity::Stopped {
            sleep(interval).await;
        }
    }

    async fn stalled_index(self) -> Option<u64> {
        applied_index_if_behind(&Metrics::read(self.etcd).await?)
    }
}

/// The index of the last Raft entry that etcd has applied, if later ones are committed. Applying them needs no quorum.
fn applied_index_if_behind(metrics: &Metrics) -> Option<u64> {
    let applied = metrics.sum("etcd_server_proposals_applied_total", "")?;
    (applied < metrics.sum("etcd_server_proposals_committed_total", "")?).then_some(applied)
}

/// Returns when etcd has been idle for `duration` longer than it has worked. A single working sample doesn't reset the
/// count, because a hung etcd still runs its timers, while a busy one works in nearly every sample. Samples are counted
/// instead of time, so that a pause of the whole machine adds nothing.
async fn idle_for(duration: Duration, mut sample: impl FnMut() -> Activity) {
    let mut idle = 0_u32;
    while idle < SAMPLES_PER_TIMEOUT {
        sleep(duration / SAMPLES_PER_TIMEOUT).await;
        idle = match sample() {
            Activity::Idle | Activity::Stopped => idle + 1,
            Activity::Working => idle.saturating_sub(1),
            Activity::Defragmenting => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_etcd_that_is_mostly_idle_hangs() {
        use Activity::{Defragmenting, Idle, Stopped, Working};
        for (pattern, seconds) in [
            (&[Idle][..], Some(60)),
            (&[Stopped], Some(60)),
            (&[Working, Idle, Idle, Idle], Some(119)),
            (&[Working], None),
            (&[Working, Idle], None),
            // A tool that limits the processor time stops and continues it.
            (&[Stopped, Stopped, Stopped, Defragmenting], None),
        ] {
            let (start, mut samples) = (Instant::now(), pattern.iter().copied().cycle());
            let idle = idle_for(Duration::from_mins(1), || samples.next().unwrap());
            let found = timeout(Duration::from_hours(1), idle).await.ok();
            assert_eq!(found.map(|()| start.elapsed().as_secs()), seconds, "{pattern:?}");
        }
    }

    #[test]
    fn entries_that_are_committed_and_not_applied_are_owed() {
        let metrics = |applied: &str, committed: &str| {
            format!(
                "# TYPE etcd_server_proposals_applied_total gauge\n\
                 etcd_server_proposals_applied_total {applied}\n\
                 etcd_server_proposals_committed_total {committed}\n"
            )
        };
        for (text, expected) in [
            (metrics("1.234567e+06", "1.234568e+06"), Some(1_234_567)),
            (metrics("7", "7"), None),
            // After a start, until Raft's state changes.
            (metrics("7", "0"), None),
            ("404 page not found\n".to_owned(), None),
        ] {
            let metrics = Metrics(text);
            assert_eq!(applied_index_if_behind(&metrics), expected, "{metrics:?}");
        }
    }
}
