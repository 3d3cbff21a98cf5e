//! Reads the events of etcd's watch into the next delta, and gives each its time.
//!
//! etcd doesn't record when an event was written, so an event gets the time at which it is read. That is too late while
//! the watch catches up, or after a stall. Such events also get a lower bound, so that a point-in-time recovery can tell that their time
//! is uncertain.

use std::collections::HashMap;

use etcd_client::{WatchResponse, proto::PbKeyValue};
use etcd_storage::{
    compression::Compression,
    delta::{Event, EventKind},
};
use jiff::Timestamp;
use tracing::debug;

use super::{clock::EventClock, next_delta::NextDelta};
use crate::{
    backup::delta::Delta,
    backup_handle::BackupError,
    etcd::{
        CALL_TIMEOUT, call,
        session::Session,
        target::Target,
        watch::{Watch, is_delete},
    },
};

/// The size at which the cache of lease TTLs is cleared. Lease IDs don't recur, so old entries only use memory.
const MAX_CACHED_LEASES: usize = 10_000;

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

    /// Completes the next delta. `None` if it has no events.
    pub(super) fn finish_delta(&mut self) -> Result<Option<Delta>, BackupError> {
        // The delta must not seem to cover the time of events that haven't been read yet.
        let closed_at = self
            .clock
            .not_before(self.delta.last() + 1)
            .unwrap_or_else(Timestamp::now);
        self.delta.finish(closed_at)
    }

    /// Adds the events of a response. A delta never ends within a revision, so the last revision of a
    /// fragment is added when it is complete.
    pub(super) async fn add(&mut self, response: WatchResponse) -> Result<(), BackupError> {
        let is_fragment = response.0.fragment;
        for event in response.0.events {
            let kind = if is_delete(&event) {
                EventKind::Delete
            } else {
                EventKind::Put
            };
            let Some(kv) = event.kv else { continue };
            let lease_ttl = self.lease_ttl(kv.lease).await;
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

    /// The TTL with which a lease was granted; `None` if the lease has expired, or if etcd fails.
    async fn lease_ttl(&mut self, lease: i64) -> Option<i64> {
        if lease == 0 {
            return None;
        }
        if let Some(ttl) = self.lease_ttls.get(&lease) {
            return *ttl;
        }
        let request = self.session.request(|mut client| async move {
            call(
                "read the time to live of a lease",
                CALL_TIMEOUT,
                client.lease_time_to_live(lease, None),
            )
            .await
        });
        let ttl = match request.await {
            Ok(response) => Some(response.granted_ttl()).filter(|ttl| *ttl > 0),
            Err(error) => {
                // The failure isn't cached, so the next key of this lease asks again.
                debug!(lease, %error, "a lease's time to live isn't known");
                return None;
            }
        };
        if self.lease_ttls.len() >= MAX_CACHED_LEASES {
            self.lease_ttls.clear();
        }
        self.lease_ttls.insert(lease, ttl);
        ttl
    }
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
