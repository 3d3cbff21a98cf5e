//! Reads the events of etcd's watch into the next delta, and gives each its time.
//!
//! etcd doesn't record when an event was written, so an event gets the time at which it is read. That is too late while
//! the watch catches up, or after a stall. Such events also get a lower bound, so that a point-in-time recovery can tell that their time
//! is uncertain.

use std::collections::{HashMap, HashSet};

use etcd_client::{WatchResponse, proto::PbKeyValue};
use etcd_storage::{
    compression::Compression,
    delta::{Event, EventKind},
};
use futures::{FutureExt as _, StreamExt as _, stream};
use jiff::Timestamp;
use tracing::debug;

use super::{clock::EventClock, next_delta::NextDelta};
use crate::{
    continuous::{delta::Delta, handle::BackupError},
    etcd::{
        CALL_TIMEOUT, EtcdError, call,
        session::Session,
        target::Target,
        watch::{Watch, is_delete},
    },
};

/// After so many responses of the watch, or so many bytes, requests and timers get their turn.
const MAX_BATCH: usize = 128;
const MAX_BATCH_BYTES: u64 = 1 << 20;
/// The size at which the cache of lease TTLs is cleared. Lease IDs don't recur, so old entries only use memory.
const MAX_CACHED_LEASES: usize = 110_000;
/// How many leases are asked for at a time. After as many failures, etcd isn't asked for the rest of a batch.
const MAX_LEASE_REQUESTS: usize = 128;

pub(super) struct Collector {
    session: Session,
    watch: Watch,
    clock: EventClock,
    pub(super) delta: NextDelta,
    lease_ttls: HashMap<i64, Option<i64>>,
}

impl std::fmt::Debug for Collector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Collector")
            .field("delta", &self.delta)
            .finish_non_exhaustive()
    }
}

impl Collector {
    /// Watches all events after revision `base`, which were written after `since`.
    pub(super) async fn watch(
        etcd: &Target,
        base: i64,
        since: Timestamp,
        compression: Compression,
    ) -> Result<Self, BackupError> {
        let session = Session::open(etcd).await?;
        Ok(Self {
            watch: Watch::batched(etcd, base + 1).await?,
            clock: EventClock::start(session.clone(), base, since).await?,
            session,
            delta: NextDelta::new(base, compression),
            lease_ttls: HashMap::new(),
        })
    }

    /// Waits for the next events. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, BackupError> {
        match self.watch.message().await? {
            Some(response) if response.compact_revision() > 0 => {
                Err(BackupError::Compacted(response.compact_revision()))
            }
            Some(response) if response.canceled() => {
                Err(BackupError::WatchEnded(response.cancel_reason().to_owned()))
            }
            Some(response) => Ok(response),
            None => Err(BackupError::WatchEnded("the connection was closed".to_owned())),
        }
    }

    /// `first` and the responses that have already arrived after it, until their keys and values fill `room`. Also returns
    /// the error that has ended the watch after them.
    pub(super) fn batch(
        &mut self,
        first: Result<WatchResponse, BackupError>,
        room: u64,
    ) -> (Vec<WatchResponse>, Result<(), BackupError>) {
        let (mut responses, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some(received) = next {
            let response = match received {
                Ok(response) => response,
                Err(error) => return (responses, Err(error)),
            };
            let values = response.0.events.iter().filter_map(|event| event.kv.as_ref());
            bytes += values
                .map(|kv| (kv.key.len() + kv.value.len()) as u64)
                .sum::<u64>();
            responses.push(response);
            let has_room = responses.len() < MAX_BATCH && bytes < room.min(MAX_BATCH_BYTES);
            next = has_room.then(|| self.next().now_or_never()).flatten();
        }
        (responses, Ok(()))
    }

    /// Adds the events of the responses.
    pub(super) async fn add(&mut self, responses: Vec<WatchResponse>) -> Result<(), BackupError> {
        self.look_up_leases(&responses).await;
        responses
            .into_iter()
            .try_for_each(|response| self.add_response(response))
    }

    /// Completes the next delta. `None` if it has no events.
    pub(super) fn finish_delta(&mut self) -> Result<Option<Delta>, BackupError> {
        // The delta must not seem to cover the time of events that haven't been read yet.
        let closed_at = self
            .clock
            .not_before(self.delta.last() + 1)
            .unwrap_or_else(Timestamp::now);
        self.delta.finish(closed_at)
    }

    /// A delta never ends within a revision, so the last revision of a fragment is added when it is complete.
    fn add_response(&mut self, response: WatchResponse) -> Result<(), BackupError> {
        let is_fragment = response.0.fragment;
        for event in response.0.events {
            let kind = if is_delete(&event) {
                EventKind::Delete
            } else {
                EventKind::Put
            };
            let Some(kv) = event.kv else { continue };
            let lease_ttl = self.lease_ttls.get(&kv.lease).copied().flatten();
            let not_before = self.clock.not_before(kv.mod_revision);
            self.delta.add(Event {
                not_before,
                ..new_event(kind, kv, lease_ttl)
            })?;
        }
        if is_fragment {
            Ok(())
        } else {
            self.delta.close_revision()
        }
    }

    /// Asks etcd for the TTLs of the leases in `responses` that aren't known yet, many at a time.
    async fn look_up_leases(&mut self, responses: &[WatchResponse]) {
        if self.lease_ttls.len() >= MAX_CACHED_LEASES {
            self.lease_ttls.clear();
        }
        let events = responses.iter().flat_map(|response| &response.0.events);
        let unknown: HashSet<i64> = events
            .filter_map(|event| Some(event.kv.as_ref()?.lease))
            .filter(|lease| *lease != 0 && !self.lease_ttls.contains_key(lease))
            .collect();
        let session = &self.session;
        let mut requests = unknown
            .into_iter()
            .map(|lease| async move { (lease, granted_ttl(session, lease).await) });
        // The first request goes alone. If the login has expired, all others would otherwise log in again too.
        let mut answers = stream::iter(requests.next())
            .buffer_unordered(1)
            .chain(stream::iter(requests).buffer_unordered(MAX_LEASE_REQUESTS));
        let mut failures = 0;
        while failures < MAX_LEASE_REQUESTS
            && let Some((lease, answer)) = answers.next().await
        {
            match answer {
                Ok(ttl) => {
                    self.lease_ttls.insert(lease, ttl);
                }
                // The failure isn't cached, so a later key of this lease asks again.
                Err(error) => {
                    debug!(lease, %error, "a lease's time to live isn't known");
                    failures += 1;
                }
            }
        }
    }
}

/// The TTL with which a lease was granted; `None` if the lease has expired.
async fn granted_ttl(session: &Session, lease: i64) -> Result<Option<i64>, EtcdError> {
    let request = session.request(|mut client| async move {
        let request = client.lease_time_to_live(lease, None);
        call("read the time to live of a lease", CALL_TIMEOUT, request).await
    });
    Ok(Some(request.await?.granted_ttl()).filter(|ttl| *ttl > 0))
}

fn new_event(kind: EventKind, kv: PbKeyValue, lease_ttl: Option<i64>) -> Event {
    Event {
        kind,
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        lease_ttl,
        time: Some(Timestamp::now()),
        not_before: None,
    }
}
