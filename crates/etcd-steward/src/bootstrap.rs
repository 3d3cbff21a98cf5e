//! Prepares a member until etcd can be started: observes, decides and acts. Every start of etcd goes through
//! here.

pub mod backup_source;
mod crash_backoff;
mod decision_record;
mod error;
mod join;
pub mod launcher_service;
mod observation;
mod restore;
pub mod restore_source;
pub mod source_check;

use std::time::Duration;

use api::{
    conditions::member as condition,
    startup::StartupReason,
    v1alpha1::{
        BootstrapDecision, ConditionStatus, EtcdMemberStatus, MemberState, MemberSubState,
        transition_reason as reason,
    },
};
use bootstrap_decision::{
    decision::{
        Decision, WaitReason,
        input::{ClusterFormation, DataState, Intent},
        restores_source,
    },
    facts::VolumeContents,
};
use etcd_storage::validate::DataDir;
use service::error_chain;
use snapstore::lineage::Lineage;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::{
    backup_source::BackupSource,
    decision_record::{record_decision, record_empty_start},
    error::{BootstrapError, MAX_PAUSE},
    observation::{
        Observation, Setbacks, own_peer_urls, recovery::RecoveryWatch, validation_cache::ValidationCache,
    },
    restore::Occasion,
    restore_source::RestoreSource,
};
pub use self::{observation::recovery::stop_lost_cluster, restore::rewind::remove_rehearsal};
use crate::{
    etcd::hex_id,
    etcd_config::{
        self, InitialCluster, StartConfig,
        peer_scheme::{check_peer_scheme, other_recorded_scheme},
        scheme_of,
    },
    member::MemberContext,
    volume::{self, recovery_mark},
};

/// Doubles with each attempt, up to a limit that depends on the reason.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Waits that end by the work of another member. Nothing tells this one when they do.
const WAITS_FOR_PEERS: [&str; 5] = [
    condition::FIRST_MEMBER_RESTORING,
    condition::MEMBERS_UNKNOWN,
    condition::NO_CLUSTER_TO_JOIN,
    condition::PEERS_UNREACHABLE,
    condition::WAITING_TO_JOIN,
];
/// After this time without progress, an Event says what the member waits for.
const PUBLISH_AFTER: Duration = Duration::from_secs(20);
/// What a member waits for in a planned change. If that is stuck, the etcd-controller reports the cause within a minute.
const USUAL_WAITS: [&str; 7] = [
    condition::CONFIG_OUTDATED,
    condition::DATA_UNCONFIRMED,
    condition::FIRST_MEMBER_RESTORING,
    condition::MEMBERS_UNKNOWN,
    condition::RECOVERING,
    condition::SCALED_IN,
    condition::WAITING_TO_JOIN,
];
/// When a usual wait becomes a Warning. It may include the restore or the join of another member.
const USUAL_WAIT_TIMEOUT: Duration = Duration::from_mins(30);
/// For this time, a complete restore waits until it is clear whether it is still needed.
const CONFIRM_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Debug, Clone)]
pub struct Bootstrap {
    pub context: MemberContext,
    /// `None` if no store is configured.
    pub backups: Option<BackupSource>,
    pub restore_source: Option<RestoreSource>,
    /// `spec.backup.startEmptyIfDataLost`.
    pub may_start_empty: bool,
}

/// The result of one attempt to prepare the member.
enum Attempt {
    Ready(StartConfig),
    /// Nothing was done, for a reason that may pass, or that a person has to remove.
    Blocked {
        reason: &'static str,
        message: String,
    },
}

impl Attempt {
    fn blocked(reason: StartupReason, message: &impl ToString, observation: &Observation) -> Self {
        Self::Blocked {
            reason: reason.as_str(),
            message: with_notes(message, observation),
        }
    }
}

/// What the attempts before one start of etcd share.
struct Attempts {
    setbacks: Setbacks,
    cache: ValidationCache,
    /// The decision that was recorded last.
    recorded: Option<BootstrapDecision>,
    pause: Duration,
    /// Why the last attempt didn't succeed, and since when that is so.
    blocked_by: Option<&'static str>,
    blocked_since: Instant,
    /// The last Event about it.
    published: Option<Notice>,
}

/// The type of an Event about a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notice {
    Normal,
    Warning,
}

impl Notice {
    fn after(waited: Duration, reason: &str) -> Option<Self> {
        let is_usual = USUAL_WAITS.contains(&reason) && waited < USUAL_WAIT_TIMEOUT;
        (waited >= PUBLISH_AFTER).then_some(if is_usual { Self::Normal } else { Self::Warning })
    }
}

/// Limits the pause to an eighth of a wait for other members: a doubling pause could make a repair twice as long. It still grows,
/// because each attempt without data lists the store.
fn limit_for_peers(reason: &str, waited: Duration) -> Duration {
    if WAITS_FOR_PEERS.contains(&reason) {
        (waited / 8).max(2 * FIRST_PAUSE)
    } else {
        Duration::MAX
    }
}

impl Attempts {
    fn new(setbacks: Setbacks) -> Self {
        Self {
            setbacks,
            cache: ValidationCache::default(),
            recorded: None,
            pause: FIRST_PAUSE,
            blocked_by: None,
            blocked_since: Instant::now(),
            published: None,
        }
    }
}

impl Bootstrap {
    /// Returns etcd's configuration once etcd can be started, however long that takes. Meanwhile the member's
    /// conditions say why.
    async fn prepare(&self, setbacks: Setbacks) -> StartConfig {
        let (mut attempts, began) = (Attempts::new(setbacks), Instant::now());
        let mut recovery = RecoveryWatch::new(&self.context);
        loop {
            let (reason, message, max_pause) = match self.attempt(&mut attempts).await {
                Ok(Attempt::Ready(config)) => {
                    self.context.status.set_condition(
                        condition::INITIALIZED,
                        ConditionStatus::True,
                        condition::DONE,
                        "the data directory is ready",
                    );
                    if attempts.published.is_some() {
                        let note = "the wait is over, etcd is started";
                        self.context.normal_event("Initialize", "Initialized", note).await;
                    }
                    return config;
                }
                Ok(Attempt::Blocked { reason, message }) => (reason, message, MAX_PAUSE),
                Err(error) => (error.reason(), error_chain(&error), error.max_pause()),
            };
            attempts.setbacks.was_blocked = true;
            let for_peers = limit_for_peers(reason, began.elapsed());
            attempts.pause = attempts.pause.min(max_pause).min(for_peers);
            self.report_blocked(&mut attempts, reason, &message).await;
            let has_changed = recovery.sleep(attempts.pause).await;
            attempts.pause = if has_changed {
                FIRST_PAUSE
            } else {
                attempts.pause * 2
            };
        }
    }

    async fn attempt(&self, attempts: &mut Attempts) -> Result<Attempt, BootstrapError> {
        Box::pin(restore::interrupted::take_back_record(&self.context)).await?;
        let (decision, observation) = self.observe_and_decide(attempts).await;
        if let Some(recovery) = &observation.recovery {
            recovery_mark::write(&self.context.volume, &recovery.uid)?;
        }
        let record = match decision {
            Decision::Wait(why) => return Ok(Attempt::blocked(why.reason(), &why, &observation)),
            Decision::Refuse(why) => return Ok(Attempt::blocked(why.reason(), &why, &observation)),
            Decision::StartOnData => BootstrapDecision::ExistingData,
            Decision::FormCluster => BootstrapDecision::NewCluster,
            Decision::Restore | Decision::Recover => BootstrapDecision::Restore,
            Decision::StartAsLearner | Decision::Join | Decision::Rejoin if self.is_leaving().await? => {
                let why = WaitReason::ScaledIn;
                return Ok(Attempt::blocked(why.reason(), &why, &observation));
            }
            Decision::StartAsLearner | Decision::Join | Decision::Rejoin => BootstrapDecision::JoinAsLearner,
        };
        let peer_scheme = self.check_config(decision, &observation)?;
        // The record may have been deleted since.
        let has_record = self.context.status.read(|status| status.bootstrap.is_some());
        if attempts.recorded.as_ref() != Some(&record) || !has_record {
            record_decision(&self.context, &record, &observation.input).await?;
            attempts.recorded = Some(record);
            if observation.input.data == DataState::StaleReplaceable {
                self.publish_stale_data(&observation).await;
            }
        }
        let initial_cluster = self.execute(decision, &observation, attempts).await?;
        let context = &self.context;
        let file = context.config_file();
        let config =
            etcd_config::complete(&file, &context.data_dir, &initial_cluster, peer_scheme.as_deref())?;
        recovery_mark::remove(&context.volume)?;
        if decision != Decision::StartOnData {
            context.volume_contents.set(VolumeContents::Starting);
            context.stored_voters.clear();
        }
        context.status.update(restore::finish_interrupted_report);
        Ok(Attempt::Ready(config))
    }

    /// Whether scaling in removes this member. It is asked again before the member joins: neither a record that couldn't
    /// be read nor an old one may bring it back.
    async fn is_leaving(&self) -> Result<bool, BootstrapError> {
        let is_leaving = self.context.is_leaving().await;
        is_leaving.map_err(|error| BootstrapError::Record(Box::new(error)))
    }

    async fn observe_and_decide(&self, attempts: &mut Attempts) -> (Decision, Observation) {
        let Attempts { cache, setbacks, .. } = attempts;
        let (decision, observation) = observation::observe(
            &self.context,
            self.backups.as_ref(),
            self.intent(),
            cache,
            setbacks,
        )
        .await;
        info!(?decision, input = ?observation.input, notes = ?observation.notes, "decided");
        (decision, observation)
    }

    fn intent(&self) -> Intent {
        let state = self.context.status.read(RestoreSource::state);
        Intent {
            source: self.restore_source.is_some().then_some(state),
            joins_existing: self.context.existing_cluster.is_some(),
            may_start_empty: self.may_start_empty,
        }
    }

    /// Fails before anything is changed if etcd couldn't be started with the configuration. Returns the scheme with
    /// which it has to serve its peers for now, whatever the file says: `rollout` switches it.
    fn check_config(
        &self,
        decision: Decision,
        observation: &Observation,
    ) -> Result<Option<String>, BootstrapError> {
        let file = self.context.config_file();
        etcd_config::complete(&file, &self.context.data_dir, &InitialCluster::New, None)?;
        let config = etcd_config::read(&file)?;
        let recorded = observation.recorded_peer_urls(decision);
        let configured = etcd_config::peer_scheme(&config);
        // That of the URLs with which it joins. They are older than the file if this process is about to start again.
        let advertised = self
            .context
            .member
            .peer_urls
            .iter()
            .find_map(|url| scheme_of(url));
        if !self.context.cluster.mixed_peer_schemes {
            check_peer_scheme(&recorded, configured)?;
            check_peer_scheme(&recorded, advertised)?;
        }
        let scheme = match decision {
            Decision::StartOnData => other_recorded_scheme(&recorded, configured),
            Decision::StartAsLearner | Decision::Join | Decision::Rejoin => advertised,
            _ => None,
        };
        Ok(scheme.map(str::to_owned))
    }

    async fn execute(
        &self,
        decision: Decision,
        observation: &Observation,
        attempts: &mut Attempts,
    ) -> Result<InitialCluster, BootstrapError> {
        let context = &self.context;
        if let (Decision::Restore, Some(source)) = (decision, &self.restore_source) {
            let failed = |error| BootstrapError::Source {
                location: source.backups.store.location().to_owned(),
                source: Box::new(error),
            };
            if restores_source(&observation.input) {
                let still_decided = self.still_decides(decision, observation, attempts);
                Box::pin(source.restore(context, still_decided))
                    .await
                    .map_err(failed)?;
                return Ok(InitialCluster::New);
            }
            if let (ClusterFormation::Never, Some(own)) = (observation.input.formation, &self.backups) {
                source.check_differs_from(own).await.map_err(failed)?;
            }
        }
        match (decision, &observation.cluster) {
            (Decision::StartOnData, _) => {
                if let Some(data_dir) = observation.facts.volume.data.intact() {
                    report_identity(context, data_dir, &observation.facts.lineages());
                }
                Ok(InitialCluster::New)
            }
            (Decision::FormCluster, cluster) => {
                // A failed first start may have left data.
                volume::move_aside(&context.data_dir)?;
                // An empty cluster has the ID of the Etcd's first one, which the lineage on the volume may call replaced.
                context.identity().write(&context.volume)?;
                let formed = cluster.as_ref();
                if formed.is_none() && observation.input.formation == ClusterFormation::Formed {
                    record_empty_start(context).await?;
                }
                Ok(formed.map_or(InitialCluster::New, |formed| join::as_founder(context, formed)))
            }
            (Decision::Restore | Decision::Recover, _) => {
                let data_loss = describe_data_loss(observation);
                let occasion = match &observation.recovery {
                    Some(recovery) => Occasion::Recovery(recovery),
                    None => Occasion::NoData(data_loss.as_deref()),
                };
                let still_decided = self.still_decides(decision, observation, attempts);
                // Boxed, since it is much larger than the rest of an attempt.
                Box::pin(restore::run(
                    context,
                    self.backups.as_ref(),
                    occasion,
                    still_decided,
                ))
                .await?;
                Ok(InitialCluster::New)
            }
            (Decision::StartAsLearner | Decision::Join | Decision::Rejoin, Some(cluster)) => {
                let members = join::join(context, cluster, decision, &observation.facts.lineages()).await?;
                Ok(InitialCluster::Existing(members))
            }
            // Never decided without a cluster to join. etcd refuses to start with an empty list.
            _ => Ok(InitialCluster::Existing(Vec::new())),
        }
    }

    /// The clusters that the restored data replaces, or `None` if it is no longer needed.
    /// A restore can take hours: meanwhile, the other members may have got
    /// their volumes back, or a recovery may have ended. It isn't given up because somebody doesn't answer for a moment.
    async fn still_decides(
        &self,
        decided: Decision,
        before: &Observation,
        attempts: &mut Attempts,
    ) -> Option<Vec<Lineage>> {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        loop {
            let (decision, observation) = self.observe_and_decide(attempts).await;
            let confirmed = decision.confirms(decided);
            if confirmed.is_some() || Instant::now() >= deadline {
                let holds = confirmed == Some(true) && observation.recovery == before.recovery;
                return holds.then(|| [observation.facts.lineages(), before.facts.lineages()].concat());
            }
            sleep(MAX_PAUSE).await;
        }
    }

    /// Reports why etcd can't be started yet, with an Event if that lasts.
    async fn report_blocked(&self, attempts: &mut Attempts, reason: &'static str, message: &str) {
        warn!(reason, message, pause = ?attempts.pause, "etcd can't be started yet");
        let status = &self.context.status;
        status.set_condition(condition::INITIALIZED, ConditionStatus::False, reason, message);
        status.set_progress(0, message);
        // An earlier process may have reported that the member has started and serves.
        let had_started = |status: &EtcdMemberStatus| {
            status.state == Some(MemberState::Started) || status.sub_state == Some(MemberSubState::Learner)
        };
        if status.read(had_started) {
            status.transition(MemberState::Initializing, None, reason, message);
        }
        status.set_condition(condition::READY, ConditionStatus::False, reason, message);
        if attempts.blocked_by != Some(reason) {
            attempts.blocked_by = Some(reason);
            attempts.blocked_since = Instant::now();
            attempts.published = None;
        }
        let notice = Notice::after(attempts.blocked_since.elapsed(), reason);
        if std::mem::replace(&mut attempts.published, notice) != notice {
            match notice {
                Some(Notice::Normal) => self.context.normal_event("Initialize", reason, message).await,
                Some(Notice::Warning) => self.context.warning_event("Initialize", reason, message).await,
                None => {}
            }
        }
    }

    /// Users don't expect that a member gives up data that passes every check.
    async fn publish_stale_data(&self, observation: &Observation) {
        let message = "an earlier state of this member's volume was put back, or the end of its log is lost: \
         the member is removed from the cluster, and rejoins. The old data is moved aside, and kept until \
         the member votes again";
        let note = with_notes(&message, observation);
        warn!(reason = reason::DATA_BEHIND, note, "the data is given up");
        self.context
            .warning_event("Initialize", reason::DATA_BEHIND, &note)
            .await;
    }
}

/// Reports the member's IDs and its index from the data that etcd is started on. etcd itself can be asked only when it
/// serves, which takes long for a learner.
fn report_identity(context: &MemberContext, data_dir: &DataDir, known: &[Lineage]) {
    context.stored_voters.set(data_dir);
    if data_dir.has_only_founders {
        // The recorded ID of a cluster means that it has formed.
        return;
    }
    let (Some(member_id), Some(cluster_id)) = (data_dir.member_id, data_dir.cluster_id) else {
        return;
    };
    context.status.update(|status| {
        status.id = Some(hex_id(member_id.0));
        status.cluster_id = Some(hex_id(cluster_id.0));
        status.lineage = Lineage::of(&hex_id(cluster_id.0), known).into();
        status.raft_index = data_dir.commit_index.min(data_dir.last_log_index).try_into().ok();
        status.raft_applied_index = data_dir.consistent_index.try_into().ok();
        if let Some(scheme) = own_peer_urls(data_dir).next().and_then(|url| scheme_of(url)) {
            status.peer_tls_enabled = Some(scheme == "https");
        }
    });
}

/// For the restore of a cluster that had formed before: all its members have lost their data.
fn describe_data_loss(observation: &Observation) -> Option<String> {
    let input = &observation.input;
    (input.formation == ClusterFormation::Formed && input.data != DataState::Outdated).then(|| {
        let members = observation.facts.members.as_ref();
        let uncovered = members.and_then(|members| members.records.describe_uncovered());
        let uncovered = uncovered
            .as_deref()
            .unwrap_or("how many revisions were uncovered isn't known");
        format!("no member of this cluster has data left, so its backups are restored: {uncovered}")
    })
}

fn with_notes(message: &impl ToString, observation: &Observation) -> String {
    let mut text = message.to_string();
    for note in &observation.notes {
        text = format!("{text} ({note})");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_for_other_members_has_short_pauses() {
        for (seconds, reason, expected) in [
            (0, condition::WAITING_TO_JOIN, Duration::from_millis(400)),
            (16, condition::FIRST_MEMBER_RESTORING, Duration::from_secs(2)),
            (32, condition::STORE_UNREACHABLE, Duration::MAX),
        ] {
            assert_eq!(limit_for_peers(reason, Duration::from_secs(seconds)), expected);
        }
    }

    #[test]
    fn a_usual_wait_is_only_a_warning_if_it_lasts() {
        for (seconds, reason, expected) in [
            (19, condition::WRONG_VOLUME, None),
            (20, condition::WRONG_VOLUME, Some(Notice::Warning)),
            (20, condition::WAITING_TO_JOIN, Some(Notice::Normal)),
            (1800, condition::WAITING_TO_JOIN, Some(Notice::Warning)),
        ] {
            assert_eq!(Notice::after(Duration::from_secs(seconds), reason), expected);
        }
    }
}
