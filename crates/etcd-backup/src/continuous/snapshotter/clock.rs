//! Tells whether an event is read so late that the time of reading isn't that of the write.
//!
//! etcd doesn't record when an event was written. So the steward asks for the revision each second, and each answer shows
//! that all later revisions were written after the question. If the last such bound is old when an event arrives, then the
//! watch has paused, or the steward or its connection has stalled.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::etcd::{EtcdError, revision, session::Session};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// An event that is read within this delay gets no lower bound for its time.
const TOLERANCE: SignedDuration = SignedDuration::from_secs(3);

#[derive(Debug)]
pub(super) struct EventClock {
    bounds: Arc<Mutex<Bounds>>,
    _probes: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Bounds {
    /// For each revision, the last time at which etcd had no later one.
    newest_until: BTreeMap<i64, Timestamp>,
    /// The events up to this revision were written before the watch began.
    backlog_end: i64,
}

impl EventClock {
    /// For a watch of the events after revision `base`, which were written after `since`.
    pub(super) async fn start(session: Session, base: i64, since: Timestamp) -> Result<Self, EtcdError> {
        let (current, asked_at) = probe(&session).await?;
        let bounds = Arc::new(Mutex::new(Bounds {
            newest_until: [(base, since), (current, asked_at)].into(),
            backlog_end: current,
        }));
        let shared = Arc::clone(&bounds);
        let probes = tokio::spawn(async move {
            loop {
                sleep(PROBE_INTERVAL).await;
                match probe(&session).await {
                    Ok((current, asked_at)) => drop(shared.lock().newest_until.insert(current, asked_at)),
                    Err(error) => debug!(%error, "the times of the next events may be uncertain"),
                }
            }
        });
        Ok(Self {
            bounds,
            _probes: AbortOnDropHandle::new(probes),
        })
    }

    /// The earliest time at which `revision` can have been written, or `None` if it isn't late. Revisions must not decrease
    /// from call to call.
    pub(super) fn not_before(&self, revision: i64) -> Option<Timestamp> {
        self.bounds.lock().not_before(revision, Timestamp::now())
    }
}

impl Bounds {
    fn not_before(&mut self, revision: i64, now: Timestamp) -> Option<Timestamp> {
        let bound = self.newest_until.range(..revision).next_back();
        let (previous, since) = bound.map_or((i64::MIN, Timestamp::UNIX_EPOCH), |(previous, since)| {
            (*previous, *since)
        });
        while let Some(oldest) = self
            .newest_until
            .first_entry()
            .filter(|oldest| *oldest.key() < previous)
        {
            oldest.remove();
        }
        (revision <= self.backlog_end || now.duration_since(since) > TOLERANCE).then_some(since)
    }
}

async fn probe(session: &Session) -> Result<(i64, Timestamp), EtcdError> {
    let asked_at = Timestamp::now();
    let current = session
        .request(|mut client| async move { revision(&mut client).await })
        .await?;
    Ok((current, asked_at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::testing::second;

    /// Otherwise a restore to a time during an outage of the store, or during a stall, would return an older state.
    #[test]
    fn an_event_that_is_read_late_gets_the_last_time_at_which_it_was_not_written_yet() {
        let mut bounds = Bounds {
            newest_until: [
                (10, second(99)),
                (12, second(100)),
                (20, second(101)),
                (30, second(140)),
            ]
            .into(),
            backlog_end: 12,
        };
        for (what, revision, now, expected) in [
            ("written before the watch", 12, 100, Some(99)),
            ("read at once", 13, 101, None),
            ("written during a stall", 21, 140, Some(101)),
            (
                "written during that stall, and seen by the next probe",
                30,
                141,
                Some(101),
            ),
            ("written after it", 31, 141, None),
        ] {
            assert_eq!(
                bounds.not_before(revision, second(now)),
                expected.map(second),
                "{what}"
            );
        }
        assert_eq!(bounds.newest_until.len(), 1);
    }
}
