//! Rolls out a changed etcd configuration, or a changed CA, by restarting the etcd
//! process. One member restarts at a time, and only while all others serve: the followers in the order of
//! their ordinals, then the leader, after it has handed over the leadership.
//!
//! The members coordinate through their EtcdMembers. A member first sets its `Restarting` condition, then
//! reads those of the others: since the API server orders the writes, at least one of two members that do so
//! at the same time sees the other one and steps back.

mod drain;
mod peers;
mod recorded_urls;
mod restart_order;

use std::time::Duration;

use api::{
    conditions::member as condition,
    v1alpha1::{ConditionStatus, EtcdMemberStatus, MemberRole, find_condition},
};
use serde_json::{Map, Value};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use self::{
    peers::{RolloutError, configured_hash, query_own, query_peers, read_config, view_of_peers},
    recorded_urls::{recorded_peer_urls, update_peer_urls},
    restart_order::{RestartDecision, decide_drain, decide_restart},
};
use crate::{
    etcd::{CALL_TIMEOUT, Consistency, call, hex_id, list_members},
    etcd_config::{
        self, ConfigHash,
        peer_scheme::{check_peer_scheme, set_peer_scheme},
        scheme_of,
    },
    member::{MemberContext, is_ready, view::successor},
};

/// Pause before a waiting member checks the others again.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Some changes of mounted Secrets cause no file event.
const RECHECK_INTERVAL: Duration = Duration::from_mins(1);
/// A member that hasn't voted for this long restarts without the others' agreement: the cluster doesn't
/// depend on it, and it may need the new configuration to work at all.
const RESTART_ALONE_AFTER: Duration = Duration::from_mins(1);
/// Added per ordinal, so that such members don't all restart at the same time.
const RESTART_ALONE_STAGGER: Duration = Duration::from_secs(20);
const OUTDATED_CONFIG: &str = "the mounted configuration is outdated";

/// Why etcd is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Configuration,
    /// Its clients are to move to other members.
    Drain,
}

/// Restarts this member's etcd.
#[derive(Debug)]
pub struct Rollout {
    pub context: MemberContext,
}

impl Rollout {
    /// Runs until `shutdown`. `file_changes` is notified when a configuration or certificate may have
    /// changed.
    pub async fn run(self, file_changes: watch::Receiver<()>, shutdown: CancellationToken) {
        tokio::select! {
            () = self.follow_config(file_changes) => {}
            () = shutdown.cancelled() => {}
        }
    }

    async fn follow_config(&self, mut file_changes: watch::Receiver<()>) {
        let mut running = self.context.etcd.running();
        let mut without_vote_since = None;
        loop {
            self.follow_drain_request().await;
            let config = running.borrow_and_update().clone();
            self.report_certificates();
            let pause = match self.check(config, &mut without_vote_since).await {
                Ok(pause) => pause,
                Err(error) => {
                    self.report_waiting(&service::error_chain(&error));
                    POLL_INTERVAL
                }
            };
            self.context.etcd.drain.admit();
            tokio::select! {
                () = sleep(pause) => {}
                () = self.context.etcd.drain.pending() => {}
                Ok(()) = file_changes.changed() => {}
                Ok(()) = running.changed() => {}
            }
        }
    }

    /// Tells the etcd-controller when this member has its new certificates, so that the CA of the old ones can be
    /// dropped.
    fn report_certificates(&self) {
        let hash = self.context.connector.certificates_hash();
        self.context
            .status
            .update(|status| status.observed_certificates_hash = hash);
    }

    /// Compares the running configuration with the current one, and restarts etcd if they differ and it may.
    /// Returns the pause before the next check.
    async fn check(
        &self,
        running: Option<ConfigHash>,
        without_vote_since: &mut Option<Instant>,
    ) -> Result<Duration, RolloutError> {
        let Some(running) = running else {
            // Its next start uses the current configuration.
            return Ok(RECHECK_INTERVAL);
        };
        let context = &self.context;
        let configured = configured_hash(context, &context.member.name)?;
        if running == configured {
            *without_vote_since = None;
            return Ok(if self.finish() {
                RECHECK_INTERVAL
            } else {
                POLL_INTERVAL
            });
        }
        let config = read_config(context, &context.member.name)?;
        let recorded = recorded_peer_urls(context).await;
        let old_scheme = match check_peer_scheme(&recorded, etcd_config::peer_scheme(&config)) {
            Ok(()) => None,
            Err(_) if context.cluster.mixed_peer_schemes => recorded.iter().find_map(|url| scheme_of(url)),
            Err(mismatch) => {
                self.refuse(&mismatch.to_string()).await;
                return Ok(POLL_INTERVAL);
            }
        };
        let ordinal = u32::try_from(context.ordinal()).unwrap_or(0);
        let limit = RESTART_ALONE_AFTER + RESTART_ALONE_STAGGER * ordinal;
        // An etcd that refuses the new certificate of its steward refuses those of all clients.
        let serves = context.status.read(votes)
            && (running.trusted_cas == configured.trusted_cas || self.accepts_connections().await);
        let may_restart = if has_no_vote_for(limit, without_vote_since, serves) {
            self.may_restart_alone(&running, config, old_scheme)?
        } else if old_scheme.is_some() {
            self.switch_scheme(&configured).await?
        } else {
            self.coordinate(Cause::Configuration).await?
        };
        if may_restart {
            info!(%running, %configured, "restarting etcd with the new configuration");
            *without_vote_since = None;
            context.etcd.request_restart();
            self.wait_for_restart().await;
        }
        Ok(POLL_INTERVAL)
    }

    /// Has the cluster record the configured scheme, if this member may restart now. The mounted files lag, and the switch may
    /// have been taken back. The second check follows the announcement of the restart: either it finds the etcd-controller's
    /// newer hash, or the etcd-controller finds the announcement, and leaves the others their certificates.
    async fn switch_scheme(&self, configured: &ConfigHash) -> Result<bool, RolloutError> {
        let may_switch = self.is_wanted(configured).await?
            && self.coordinate(Cause::Configuration).await?
            && self.is_wanted(configured).await?;
        if may_switch {
            update_peer_urls(&self.context).await?;
        }
        Ok(may_switch)
    }

    async fn is_wanted(&self, configured: &ConfigHash) -> Result<bool, RolloutError> {
        let Some(kubernetes) = &self.context.kubernetes else {
            return Ok(true);
        };
        let own = kubernetes.own_member().await?;
        let is_wanted = own.is_none_or(|own| own.wants_config(&configured.options));
        if !is_wanted {
            self.report_waiting(OUTDATED_CONFIG);
        }
        Ok(is_wanted)
    }

    /// Whether a member that has had no vote for long gets another configuration by a restart.
    fn may_restart_alone(
        &self,
        running: &ConfigHash,
        mut config: Map<String, Value>,
        old_scheme: Option<&str>,
    ) -> Result<bool, RolloutError> {
        if let Some(old_scheme) = old_scheme {
            // The cluster's record can't be changed now, so etcd would be started with the old scheme.
            set_peer_scheme(&mut config, old_scheme);
            if *running == ConfigHash::of(&config)? {
                return Ok(false);
            }
        }
        info!("the member has had no vote for long: its restart needs nobody's agreement");
        self.report_restarting(Cause::Configuration);
        Ok(true)
    }

    async fn accepts_connections(&self) -> bool {
        let query = async {
            let mut client = self.context.connector.local().await?;
            list_members(&mut client, Consistency::Local).await
        };
        query.await.is_ok()
    }

    /// Whether the other members let this one restart now.
    async fn coordinate(&self, cause: Cause) -> Result<bool, RolloutError> {
        match self.decide(cause).await? {
            RestartDecision::Restart => return self.claim_restart(cause).await,
            RestartDecision::Wait(why) if cause == Cause::Drain => debug!(why, "a drain waits for its turn"),
            RestartDecision::Wait(why) => self.report_waiting(&why),
            // This member restarts when the successor leads.
            RestartDecision::HandOver => self.hand_over().await?,
        }
        Ok(false)
    }

    async fn decide(&self, cause: Cause) -> Result<RestartDecision, RolloutError> {
        let context = &self.context;
        if let Some(kubernetes) = &context.kubernetes
            && let Some(own) = kubernetes.own_member().await?
            && kubernetes.lacks_members(&own)
        {
            // The members that it lacks can't be asked.
            return Ok(RestartDecision::Wait(OUTDATED_CONFIG.to_owned()));
        }
        if context.cluster.members.len() <= 1 {
            return Ok(RestartDecision::Restart);
        }
        let (own, (peers, listed)) = tokio::try_join!(query_own(context), query_peers(context))?;
        Ok(match cause {
            Cause::Configuration => decide_restart(own, &peers),
            Cause::Drain => decide_drain(own, peers, listed),
        })
    }

    /// Returns false if another member was faster, or has failed meanwhile.
    async fn claim_restart(&self, cause: Cause) -> Result<bool, RolloutError> {
        self.report_restarting(cause);
        let is_claimed = self.announce_and_withdraw(cause).await;
        if let Ok(true) = is_claimed {
            return is_claimed;
        }
        self.context.etcd.drain.admit();
        match cause {
            Cause::Configuration => self.report_waiting("another member is restarting"),
            Cause::Drain => self.end_drain(),
        }
        sleep(POLL_INTERVAL.mul_f64(rand::random())).await;
        is_claimed
    }

    /// Announces the restart, and leaves the client Service. After each step, it checks the others again.
    async fn announce_and_withdraw(&self, cause: Cause) -> Result<bool, RolloutError> {
        if let Some(kubernetes) = &self.context.kubernetes {
            kubernetes.report_now(&self.context.status).await?;
            if self.decide(cause).await? != RestartDecision::Restart {
                return Ok(false);
            }
        }
        Ok(
            !self.context.etcd.drain.withdraw().await
                || self.decide(cause).await? == RestartDecision::Restart,
        )
    }

    async fn hand_over(&self) -> Result<(), RolloutError> {
        let mut client = self.context.connector.local().await?;
        let listed = list_members(&mut client, Consistency::Local).await?;
        let view = view_of_peers(&self.context, &listed).await;
        let Some(successor) = successor(view.serving()) else {
            return Ok(());
        };
        info!(
            to = successor.name,
            id = hex_id(successor.id),
            "handing over the leadership before the restart"
        );
        let moving = client.move_leader(successor.id);
        call("move the leadership", CALL_TIMEOUT, moving).await?;
        Ok(())
    }

    /// Returns when etcd runs with another configuration, or after [`RECHECK_INTERVAL`].
    async fn wait_for_restart(&self) {
        let mut running = self.context.etcd.running();
        let before = running.borrow_and_update().clone();
        let restarted = running.wait_for(|now| now.is_some() && *now != before);
        if timeout(RECHECK_INTERVAL, restarted).await.is_err() {
            warn!("etcd doesn't run with the new configuration yet");
        }
    }

    /// Removes the `Restarting` condition when etcd serves with the current configuration. Returns false if
    /// it doesn't yet.
    fn finish(&self) -> bool {
        let serves = self.context.status.read(is_ready);
        if serves {
            self.context.status.remove_condition(condition::RESTARTING);
        }
        serves
    }

    fn report_restarting(&self, cause: Cause) {
        let (reason, message) = match cause {
            Cause::Configuration => (
                condition::CONFIGURATION_CHANGED,
                "etcd is restarted with its new configuration",
            ),
            Cause::Drain => (
                condition::DRAINED,
                "clients use the other members while this one is defragmented or removed",
            ),
        };
        let status = &self.context.status;
        status.set_condition(condition::RESTARTING, ConditionStatus::True, reason, message);
    }

    fn report_waiting(&self, why: &str) {
        if self.set_not_restarting(condition::WAITING_FOR_TURN, why) {
            info!(why, "a new configuration waits for its turn");
        }
    }

    /// Reports a configuration that etcd must not be started with.
    async fn refuse(&self, why: &str) {
        if self.set_not_restarting(condition::PEER_TLS_MISMATCH, why) {
            warn!(why, "the new configuration is refused");
            self.context
                .warning_event("Restart", condition::PEER_TLS_MISMATCH, why)
                .await;
        }
    }

    /// Returns whether the message is new.
    fn set_not_restarting(&self, reason: &str, message: &str) -> bool {
        let is_new = self.context.status.read(|status| {
            let current = find_condition(&status.conditions, condition::RESTARTING);
            current.is_none_or(|current| current.message != message)
        });
        self.context
            .status
            .set_condition(condition::RESTARTING, ConditionStatus::False, reason, message);
        is_new
    }
}

/// Whether etcd has answered lately as a voter that knows its leader.
fn votes(status: &EtcdMemberStatus) -> bool {
    matches!(status.role, Some(MemberRole::Leader | MemberRole::Follower))
}

/// Whether the member hasn't voted for `limit`. `since` is kept from one check to the next.
fn has_no_vote_for(limit: Duration, since: &mut Option<Instant>, votes: bool) -> bool {
    if votes {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= limit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An etcd that starts or takes part in an election has no vote for a short time.
    #[tokio::test(start_paused = true)]
    async fn only_a_long_time_without_vote_counts() {
        let mut since = None;
        let mut check = |votes| has_no_vote_for(RESTART_ALONE_AFTER, &mut since, votes);
        let advance = |seconds| tokio::time::advance(Duration::from_secs(seconds));
        assert!(!check(true));
        assert!(!check(false));
        advance(59).await;
        assert!(!check(false));
        assert!(!check(true), "it votes again");
        advance(60).await;
        assert!(!check(false), "the time starts again");
        advance(60).await;
        assert!(check(false));
    }

    #[test]
    fn leaders_and_followers_vote() {
        for (role, expected) in [
            (None, false),
            (Some(MemberRole::Learner), false),
            (Some(MemberRole::Follower), true),
            (Some(MemberRole::Leader), true),
        ] {
            let status = EtcdMemberStatus {
                role,
                ..EtcdMemberStatus::default()
            };
            assert_eq!(votes(&status), expected, "{:?}", status.role);
        }
    }
}
