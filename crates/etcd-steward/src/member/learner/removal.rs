//! Decides when the leader's steward removes a learner that has never started. By default, etcd accepts only one
//! learner at a time, so such a learner keeps all other members from joining.
//!
//! # Invariants
//!
//! - Only a learner that has never started is removed. It has no vote, so the removal can't cost the quorum.
//! - Nothing may have listened at its peer URLs at any check during the timeout. A learner whose etcd runs may only be
//!   slow, and a removal would make it start over.
//!
//! # Example
//!
//! main-3 adds itself as a learner, and its node fails before etcd starts. main-4 can't join. After the timeout, the
//! leader's steward removes the learner, and main-4 joins. When the pod of main-3 runs again, it joins anew.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use api::v1alpha1::{EtcdMemberStatus, MemberRole};
use etcd_backup::etcd::session::Session;
use etcd_client::Member;
use futures::future::join_all;
use reason_codes::Reason;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::{
    etcd::{CALL_TIMEOUT, Consistency, EtcdError, call, hex_id, is_unstarted_learner, list_members},
    member::context::MemberContext,
};

/// Bounds for how often the member list is read; etcd has no watch for it.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Removes unreachable learners while this member is the leader.
#[derive(Debug)]
pub struct LearnerRemoval {
    pub context: MemberContext,
    /// How long a learner may be unreachable before it is removed.
    pub timeout: Duration,
}

/// Since when each learner, by ID, has been unreachable.
type UnreachableSince = HashMap<u64, Instant>;

impl LearnerRemoval {
    /// Runs until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        tokio::select! {
            () = self.run_while_leader() => {}
            () = shutdown.cancelled() => {}
        }
    }

    async fn run_while_leader(&self) {
        let is_leader = |status: &EtcdMemberStatus| status.role == Some(MemberRole::Leader);
        let interval = (self.timeout / 4).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        let mut changes = self.context.status.subscribe();
        loop {
            if changes.wait_for(is_leader).await.is_err() {
                return;
            }
            // The timeout starts over with each leadership, since this steward hasn't checked in between.
            let mut unreachable = UnreachableSince::new();
            let session = Session::new(&self.context.connector);
            while self.context.status.read(is_leader) {
                if let Err(error) = self.remove_overdue(&session, &mut unreachable).await {
                    debug!(%error, "failed to check for unreachable learners");
                }
                sleep(interval).await;
            }
        }
    }

    /// Dials each learner that has never started, and removes those that have been unreachable for the timeout.
    async fn remove_overdue(
        &self,
        session: &Session,
        unreachable: &mut UnreachableSince,
    ) -> Result<(), EtcdError> {
        let list = |mut client| async move { list_members(&mut client, Consistency::Quorum).await };
        let listed = session.request(list).await?;
        let unstarted = listed
            .members()
            .iter()
            .filter(|member| is_unstarted_learner(member));
        let dials = unstarted.map(|member| self.if_unreachable(member));
        let found: Vec<&Member> = join_all(dials).await.into_iter().flatten().collect();
        let ids = found.iter().map(|member| member.id()).collect();
        let overdue = update_overdue(unreachable, &ids, Instant::now(), self.timeout);
        for learner in found.iter().filter(|member| overdue.contains(&member.id())) {
            let mut client = self.context.connector.local().await?;
            let removing = client.member_remove(learner.id());
            call("remove a learner that never started", CALL_TIMEOUT, removing).await?;
            unreachable.remove(&learner.id());
            self.publish_removal(learner).await;
        }
        Ok(())
    }

    /// Returns the learner if nothing listens at any of its peer URLs.
    async fn if_unreachable<'a>(&self, learner: &'a Member) -> Option<&'a Member> {
        let connector = &self.context.connector;
        let dials = learner.peer_urls().iter().map(|url| connector.is_listening(url));
        (!join_all(dials).await.contains(&true)).then_some(learner)
    }

    async fn publish_removal(&self, learner: &Member) {
        let id = hex_id(learner.id());
        let note = format!(
            "learner {id} at {} never started, and nothing answered there for {:?}: the learner was removed, \
             so that other members can join",
            learner.peer_urls().join(", "),
            self.timeout
        );
        warn!(
            id,
            peer_urls = ?learner.peer_urls(),
            timeout = ?self.timeout,
            "removed a learner that never started"
        );
        self.context
            .kubernetes
            .warning_event("RemoveLearner", Reason::LearnerTimedOut, &note)
            .await;
    }
}

/// Starts or continues the timer of each learner that is `unreachable`, and drops all other timers. Returns the IDs of
/// the learners that have been unreachable for `timeout`.
fn update_overdue(
    since: &mut UnreachableSince,
    unreachable: &HashSet<u64>,
    now: Instant,
    timeout: Duration,
) -> HashSet<u64> {
    since.retain(|id, _| unreachable.contains(id));
    for id in unreachable {
        since.entry(*id).or_insert_with(|| {
            info!(
                id = hex_id(*id),
                ?timeout,
                "a learner hasn't started yet, and nothing answers at its address"
            );
            now
        });
    }
    let overdue = since
        .iter()
        .filter(|(_, since)| now.duration_since(**since) >= timeout);
    overdue.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_that_was_reachable_gets_the_whole_timeout_again() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut since = UnreachableSince::new();
        let mut overdue = |at: u32, unreachable: &[u64]| {
            let unreachable = unreachable.iter().copied().collect();
            let overdue = update_overdue(&mut since, &unreachable, start + second * at, second * 10);
            let mut overdue: Vec<_> = overdue.into_iter().collect();
            overdue.sort_unstable();
            overdue
        };
        let none: [u64; 0] = [];
        assert_eq!(overdue(0, &[1, 2]), none);
        assert_eq!(overdue(9, &[2]), none);
        assert_eq!(overdue(10, &[1, 2]), [2]);
        assert_eq!(overdue(19, &[1]), none);
        assert_eq!(overdue(20, &[1]), [1]);
    }
}
