//! The state of a drain, which makes this member's clients go to the other members. The API takes the requests,
//! `rollout` carries them out, and the session with the launcher takes the pod out of the client Service. See
//! docs/design/0048-draining.md.
//!
//! # Invariants
//!
//! - A request expires unless its caller repeats it. Otherwise a caller that dies would keep the pod unready for ever.
//! - A caller that keeps asking gets `Drained`, or `Skipped` after five minutes at the latest. A drain only spares
//!   clients, and must not block the work itself.
//! - A pod that isn't in the client Service, or whose clients no other member could serve, isn't drained.
//!
//! # Example
//!
//! Before main-1 is defragmented, the caller requests a drain, and repeats the request while the answer is `Draining`.
//! `rollout` withdraws the pod from the Service, restarts etcd so that the clients reconnect elsewhere, and answers
//! `Drained`. If the caller then dies, the request expires after 30 s, and the pod may become ready again.

use std::time::Duration;

use steward_proto::v1::DrainState;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::warn;

/// With fewer voters, the quorum depends on each of them, so no other member serves while one restarts.
pub const MIN_VOTERS: usize = 3;
/// A request ends after this time unless it is repeated: its caller may be gone.
const REQUEST_TTL: Duration = Duration::from_secs(30);
/// A drain that isn't complete after this time is answered with `Skipped`.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(5);
/// Limits the wait for the pod to leave the Service. The kubelet needs six seconds to find a pod unready.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(15);
/// The wait after the pod has become unready, because of a race with evictions. Until the disruption budget has seen
/// the unready pod, another pod may be evicted, and its etcd answers for one more second. After this wait, a check of
/// the other members shows that eviction.
const EVICTION_DELAY: Duration = Duration::from_secs(2);

/// The drain of this member. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    request: watch::Sender<Option<Request>>,
    /// Whether the steward wants the pod out of the client Service.
    withdrawn: watch::Sender<bool>,
    /// Whether the launcher reports that the pod is in the client Service, with other members that could take over.
    in_service: watch::Sender<bool>,
}

#[derive(Debug, Clone, Copy)]
struct Request {
    /// When the drain was first requested. This also tells one request from the next.
    since: Instant,
    /// When the request expires unless it is repeated.
    until: Instant,
    state: DrainState,
}

impl Request {
    fn is_current(&self) -> bool {
        Instant::now() < self.until
    }

    fn is_pending(&self) -> bool {
        self.is_current() && self.state == DrainState::Draining
    }
}

impl Drain {
    /// Requests a drain or renews the request, and returns its state. With `release`, ends the request instead, so that
    /// clients may come back.
    pub fn change_request(&self, release: bool) -> DrainState {
        if release {
            self.request.send_replace(None);
            return DrainState::Unspecified;
        }
        self.request()
    }

    fn request(&self) -> DrainState {
        let now = Instant::now();
        let mut answer = DrainState::Skipped;
        self.request.send_modify(|request| {
            let (since, state) = match request.filter(Request::is_current) {
                Some(old) if old.is_pending() && now - old.since > DRAIN_TIMEOUT => {
                    (old.since, DrainState::Skipped)
                }
                Some(old) => (old.since, old.state),
                None if *self.in_service.borrow() => (now, DrainState::Draining),
                None => return,
            };
            let until = now + REQUEST_TTL;
            (*request, answer) = (Some(Request { since, until, state }), state);
        });
        answer
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.request.borrow().is_some_and(|request| request.is_pending())
    }

    /// Waits for a request that has no answer yet.
    pub(crate) async fn pending(&self) {
        let mut changes = self.request.subscribe();
        while !self.is_pending() && changes.changed().await.is_ok() {}
    }

    /// Sets the state that the caller gets when it repeats its request.
    pub(crate) fn answer(&self, state: DrainState) {
        self.request.send_modify(|request| {
            if let Some(request) = request {
                request.state = state;
            }
        });
    }

    /// Waits until the current request has expired, or is released, skipped or replaced by a new one.
    pub(crate) async fn request_ended(&self) {
        let mut changes = self.request.subscribe();
        let since = changes.borrow().map(|request| request.since);
        let lasts = |request: &Request| Some(request.since) == since && request.state != DrainState::Skipped;
        loop {
            let Some(request) = changes.borrow_and_update().filter(lasts) else {
                return;
            };
            if timeout_at(request.until, changes.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Has the pod leave the client Service until [`Self::admit`], so that clients don't come back when etcd restarts.
    /// Returns false at once if no Service leads here, or no other member could take the clients.
    pub(crate) async fn withdraw(&self) -> bool {
        let mut in_service = self.in_service.subscribe();
        if !*in_service.borrow_and_update() {
            return false;
        }
        self.withdrawn.send_replace(true);
        let left = in_service.wait_for(|in_service| !in_service);
        if timeout(WITHDRAWAL_TIMEOUT, left).await.is_err() {
            warn!(
                "the kubelet hasn't noticed in time that the pod isn't ready, so the client Service may \
                 still send clients to this pod"
            );
        }
        sleep(EVICTION_DELAY).await;
        true
    }

    /// Ends the withdrawal. The pod returns to the Service when its readiness probe succeeds, so once etcd has caught
    /// up.
    pub(crate) fn admit(&self) {
        self.withdrawn.send_if_modified(std::mem::take);
    }

    pub(crate) fn withdrawn(&self) -> watch::Receiver<bool> {
        self.withdrawn.subscribe()
    }

    pub(crate) fn set_in_service(&self, in_service: bool) {
        self.in_service.send_replace(in_service);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn in_service() -> Drain {
        let drain = Drain::default();
        drain.set_in_service(true);
        drain
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_without_clients_of_a_service_is_left_alone() {
        let drain = Drain::default();
        assert_eq!(drain.request(), DrainState::Skipped);
        assert!(!drain.is_pending() && !drain.withdraw().await && !*drain.withdrawn().borrow());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_unless_it_is_repeated() {
        let (drain, start) = (in_service(), Instant::now());
        assert_eq!(drain.request(), DrainState::Draining);
        drain.answer(DrainState::Drained);
        tokio::join!(drain.request_ended(), async {
            sleep(REQUEST_TTL / 2).await;
            assert_eq!(drain.request(), DrainState::Drained);
        });
        assert_eq!(start.elapsed(), REQUEST_TTL / 2 + REQUEST_TTL);
        assert_eq!(drain.request(), DrainState::Draining, "a new one begins");
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_doesnt_wait_for_ever() {
        let (drain, start) = (in_service(), Instant::now());
        while drain.request() == DrainState::Draining {
            advance(Duration::from_secs(1)).await;
        }
        assert_eq!(start.elapsed(), DRAIN_TIMEOUT + Duration::from_secs(1));
        drain.request_ended().await;
        assert_eq!(drain.request(), DrainState::Skipped, "it doesn't begin again");
    }
}
