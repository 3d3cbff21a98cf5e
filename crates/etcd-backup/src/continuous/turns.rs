//! Decides which steward is the backup owner of a cluster that Druid doesn't run.
//!
//! The leadership can't decide it: the leader's steward may die while its etcd lives, and nothing may be written to etcd or
//! moved in it. So the store decides. The owner is whoever extends the chain, and the others stand by while the chain keeps up.
//!
//! # Invariants
//!
//! - An owner steps back when it finds a delta that is ahead of its own ([`rivals`]). Of two owners, exactly one is ahead.
//! - A steward takes over when etcd has had something to store for a while, and the store hasn't got it. It watches etcd from
//!   where the chain ends, so no write is lost unless etcd has compacted it.
//! - Two owners are harmless for as long as they last: both store intact snapshots of committed revisions, and overwrite nothing.
//!
//! # Example
//!
//! Three stewards start, one beside each member, with deltas of 20 s. That of the leader begins at once, and the others see new
//! deltas each time they look. Then it is killed. Within two minutes, another has seen etcd at revision 150 and the store at 140
//! for 50 s, and stores 141-160. The first is restarted, and is about to store 141-155. It finds 141-160, and stands by.
//!
//! See docs/design/0013-timelines.md#stewards-that-run-alone.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use process_basics::{Backoff, backoff::jitter, error_chain};
use snapstore::{
    SnapshotName,
    timeline::{Owner, Record},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::{
    chain::{
        generations::{self, Search},
        origin::{self, Watched},
        rivals,
    },
    context::BackupContext,
};
use crate::{
    continuous::handle::{BackupError, NewestChain},
    etcd::{
        Consistency, EtcdError, answer::Answer, endpoints::Endpoints, hex_id, list_members, session::Session,
    },
};

/// A steward waits for the owner for two delta periods, and this time for an upload.
const UPLOAD_TIME: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the owner asks whether users or roles have changed. The question passes through the Raft log.
const AUTH_INTERVAL: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Turns {
    context: BackupContext,
    endpoints: Arc<Endpoints>,
    /// Whether this steward stores without waiting for another. `None` until etcd has first answered.
    has_turn: Option<bool>,
    /// The Raft index after the question for users with which the turn began.
    asked_index: u64,
    /// The timeline that etcd was last found in.
    followed: Option<String>,
    /// The timeline that etcd was in before that one.
    watched: Watched,
    /// Whether etcd's keys were compared with the backups, and etcd has been reachable ever since.
    has_compared_keys: bool,
}

impl Turns {
    pub(super) fn new(context: BackupContext, endpoints: Arc<Endpoints>) -> Self {
        Self {
            context,
            endpoints,
            has_turn: None,
            asked_index: 0,
            followed: None,
            watched: None,
            has_compared_keys: false,
        }
    }

    pub(super) fn has_turn(&self) -> bool {
        self.has_turn == Some(true)
    }

    /// Learns from the error with which the backup tasks have ended.
    pub(super) fn note(&mut self, error: &BackupError) {
        if matches!(error, BackupError::Overtaken(_)) {
            info!(%error, "this steward isn't the backup owner any more");
            self.has_turn = Some(false);
        }
        // After a refusal by the store, a comparison for each retry would read the backups again and again.
        self.has_compared_keys = matches!(error, BackupError::Store { .. } | BackupError::PrefixInUse { .. });
    }

    /// Waits until etcd answers, its timeline is known, and no other steward stores it.
    pub(super) async fn win(&mut self) {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            match Box::pin(self.try_to_win()).await {
                Ok(()) => return,
                Err(error) => self.context.report_failure(&error).await,
            }
            sleep(backoff.next_wait()).await;
        }
    }

    async fn try_to_win(&mut self) -> Result<(), BackupError> {
        let has_compared_keys = std::mem::take(&mut self.has_compared_keys);
        let answer = self.endpoints.choose().await?;
        // If each member has a steward, and all start together, this lets only one of them begin.
        if !*self.has_turn.get_or_insert(answer.is_leader) {
            info!("standing by while another steward keeps the store up to date");
            let mut chain = self.look(false).await?;
            loop {
                let seen = chain;
                let (stored, is_full_late) = self.stall(&seen).await?;
                chain = self.look(false).await?;
                let name = |chain: &NewestChain| chain.full.as_ref().map(|full| full.name.clone());
                let has_new_full = name(&chain) != name(&seen);
                if chain.last_revision() <= stored && !(is_full_late && has_new_full) {
                    break;
                }
            }
            self.has_turn = Some(true);
        }
        self.look(!has_compared_keys).await?;
        self.asked_index = self.ask_for_auth(&Session::new(&self.context.etcd)).await?;
        Ok(())
    }

    /// Finds the timeline that etcd is in, and returns its newest chain.
    async fn look(&mut self, compares_keys: bool) -> Result<NewestChain, BackupError> {
        let (context, answer) = (&self.context, self.endpoints.choose().await?);
        let search = Search {
            cluster: answer.cluster,
            followed: self.followed.as_deref(),
            compares_keys,
        };
        let chain = Box::pin(generations::enter(context, search)).await?;
        let former = std::mem::replace(&mut self.followed, context.cluster_id());
        if former != self.followed {
            self.watched = former.zip(context.state().covered_until);
        }
        let list = |mut client| async move { list_members(&mut client, Consistency::Quorum).await };
        let listed = Session::new(&context.etcd).request(list).await?;
        let members = Owner {
            cluster_id: Some(hex_id(answer.cluster)),
            peer_urls: listed
                .members()
                .iter()
                .flat_map(etcd_client::Member::peer_urls)
                .cloned()
                .collect(),
            ..Owner::default()
        };
        // A retry after a refusal by the store needn't read the replaced timeline again.
        let known = context.state().origin;
        let origin = if compares_keys || (self.has_turn() && self.followed.as_ref() != Some(&known.id)) {
            Box::pin(origin::find(context, &answer, members, &self.watched)).await?
        } else {
            Record {
                owner: members,
                ..known
            }
        };
        context.update_state(|state| {
            state.origin = origin;
            state.found.etcd_version = Some(answer.version);
        });
        Ok(chain)
    }

    /// Returns once the chain has lacked something for a whole round: the revision at which it ends, and whether that is only a
    /// scheduled full snapshot. While etcd isn't written, a round makes no request to the store.
    async fn stall(&self, chain: &NewestChain) -> Result<(i64, bool), BackupError> {
        let (context, settings) = (&self.context, &self.context.settings);
        let (session, since) = (Session::new(&context.etcd), Timestamp::now());
        let mut newest: Option<SnapshotName> = chain.newest().map(|newest| newest.name.clone());
        let next_full = chain
            .full
            .as_ref()
            .and_then(|full| settings.schedule.next_after(full.name.created_on));
        let late_from = next_full.and_then(|due| due.checked_add(settings.timeout).ok());
        let mut current = session.request(Answer::ask).await?.revision;
        loop {
            let stored = newest.as_ref().map_or(0, |newest| newest.last_revision);
            let was_behind = current != stored;
            // Nobody takes over from a dead owner while there is nothing to store, and that must not look like stale backups.
            context
                .metrics
                .set_uncovered(0, (!was_behind).then(Timestamp::now));
            sleep(jitter(2 * settings.assumed_delta_period() + UPLOAD_TIME)).await;
            current = session.request(Answer::ask).await?.revision;
            if !was_behind {
                if current == stored && late_from.is_some_and(|late| late < Timestamp::now()) {
                    return Ok((stored, true));
                }
                continue;
            }
            let Some(known) = &newest else {
                return Ok((stored, false));
            };
            newest = rivals::newest_ahead_of(context, known, since, current).await?;
            if newest.is_none() {
                return Ok((stored, false));
            }
        }
    }

    /// Follows etcd while this steward has the turn. Returns when its member has lost the quorum, and another has it.
    pub(super) async fn lose(&self) {
        let session = Session::new(&self.context.etcd);
        let (mut asked_at, mut asked_index) = (Instant::now(), self.asked_index);
        loop {
            sleep(PROBE_INTERVAL).await;
            let followed = async {
                let index = session.request(Answer::ask).await?.raft_index;
                // A change of users makes an entry in the Raft log, so a cluster without new entries is left in peace.
                if index != asked_index && asked_at.elapsed() >= AUTH_INTERVAL {
                    (asked_at, asked_index) = (Instant::now(), self.ask_for_auth(&session).await?);
                }
                Ok::<_, EtcdError>(())
            };
            if let Err(error) = followed.await {
                debug!(error = error_chain(&error), "the chosen member doesn't answer");
                if self.endpoints.has_better().await {
                    info!(
                        url = self.endpoints.chosen().url,
                        "backing up from another etcd member, because the current member doesn't answer"
                    );
                    return;
                }
            }
        }
    }

    /// Returns the Raft index after the question.
    async fn ask_for_auth(&self, session: &Session) -> Result<u64, EtcdError> {
        let auth = Box::pin(self.endpoints.chosen().auth_state()).await?;
        self.context.update_state(|state| state.told_auth = Some(auth));
        Ok(session.request(Answer::ask).await?.raft_index)
    }
}
