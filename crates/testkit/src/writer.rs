//! A client that writes to a rig in the background.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use crate::rig::Rig;

/// Writes keys until it is stopped, and measures the longest time between two writes. Like etcd's clients, it
/// turns to another member when one doesn't answer.
pub struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicI64>,
    task: JoinHandle<Duration>,
}

impl Writer {
    pub async fn start(rig: &Rig, pause: Duration) -> anyhow::Result<Self> {
        const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(0)));
        let mut clients = Vec::new();
        for member in &rig.members {
            clients.push(member.client().await?);
        }
        let task = tokio::spawn({
            let (stop, written) = (Arc::clone(&stop), Arc::clone(&written));
            async move {
                let (mut number, mut last, mut longest) = (0_u32, Instant::now(), Duration::ZERO);
                let mut limit = RESPONSE_TIMEOUT;
                while !stop.load(Ordering::Relaxed) {
                    let put = clients[0].put(format!("/writer/{}", number % 100), number.to_string(), None);
                    let outcome = timeout(limit, put).await;
                    // Slow isn't down.
                    limit = if outcome.is_err() {
                        (limit * 2).min(RESPONSE_TIMEOUT * 4)
                    } else {
                        RESPONSE_TIMEOUT
                    };
                    if let Ok(Ok(response)) = outcome {
                        longest = longest.max(last.elapsed());
                        last = Instant::now();
                        number += 1;
                        let revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
                        written.store(revision, Ordering::Relaxed);
                    } else {
                        clients.rotate_left(1);
                    }
                    sleep(pause).await;
                }
                longest
            }
        });
        Ok(Self { stop, written, task })
    }

    /// The last revision that was written.
    pub fn revision(&self) -> i64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Waits until so many more revisions are acknowledged.
    pub async fn wait_for_writes(&self, rig: &Rig, count: i64) -> anyhow::Result<()> {
        let wanted = self.revision() + count;
        rig.wait_until("writes go on", async || {
            anyhow::ensure!(
                self.revision() >= wanted,
                "at revision {} of {wanted}",
                self.revision()
            );
            Ok(())
        })
        .await
    }

    /// Stops, and returns the last revision and the longest time between two writes.
    pub async fn stop(self) -> anyhow::Result<(i64, Duration)> {
        self.stop.store(true, Ordering::Relaxed);
        let longest = self.task.await?;
        Ok((self.written.load(Ordering::Relaxed), longest))
    }
}
