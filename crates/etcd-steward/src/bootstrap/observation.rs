//! Gathers the input of the decision: the volume first, then the records, the other members and the backup
//! store at the same time.

pub(super) mod data_dir_check;
mod data_origin;
mod existing_cluster;
pub(super) mod founders;
mod inherited_data;
mod log_position;
mod member_records;
mod peer_clusters;
mod peer_volumes;
pub(super) mod recovery;
pub(super) mod running_cluster;
mod stored_backups;
pub(super) mod validation_cache;

use std::{collections::BTreeSet, time::Duration};

use api::v1alpha1::Recovery;
use etcd_storage::{cluster::Id, validate::DataDir};
use tokio::time::{Instant, timeout};
use tracing::info;

use self::{
    data_dir_check::check_data_dir,
    data_origin::{DataOrigin, OriginInput},
    inherited_data::{InheritedData, PEERS_TIMEOUT, compare_with_backups},
    log_position::compare_log,
    member_records::{MemberRecords, UncoveredRevisions, recorded_cluster},
    peer_clusters::{ClusterOfData, PeerClusters, find_cluster_of_data, query_peers, select_cluster},
    peer_volumes::{PeerVolume, query_volumes},
    running_cluster::RunningCluster,
    stored_backups::{compare_with_databases, intact_revision, stored_backups},
    validation_cache::ValidationCache,
};
use super::{
    backup_source::BackupSource,
    decision::{
        Decision, decide,
        input::{
            ClusterFormation, ConfiguredMembers, DataState, DecisionInput, Intent, ListedAs, MemberPosition,
            PeerData, RecoveryRole, StoredBackups,
        },
    },
};
use crate::{
    etcd::{CALL_TIMEOUT, hex_id},
    member::MemberContext,
    volume::contents::{DataPosition, VolumeContents},
};

/// Limits the wait for another member where this one can start without its answer. A member that waits for this
/// one, to have a quorum, accepts connections and doesn't answer. Never for an answer that is needed: a busy etcd takes
/// longer than this to check a password, and does so again at each attempt.
const SHORT_TIMEOUT: Duration = Duration::from_millis(700);
/// Limits the wait for the other members' stewards, which answer from memory.
const VOLUMES_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits how long a member with intact data waits for the Kubernetes API.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(2);

/// What was found, for the decision and for acting on it.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) input: DecisionInput,
    /// The cluster that the other members run.
    pub(super) cluster: Option<RunningCluster>,
    /// The data directory, if it is intact.
    pub(super) data_dir: Option<DataDir>,
    /// Set if this Etcd has never run on the intact data.
    inherited: Option<InheritedData>,
    /// Whether the member leaves the first election to members with newer data.
    pub(super) yields_election: bool,
    /// The recovery that this member takes part in.
    pub(super) recovery: Option<Recovery>,
    /// The revisions that a restore can't bring back, as far as they were reported.
    pub(super) uncovered: Option<UncoveredRevisions>,
    /// Details for users, about everything that isn't as it should be.
    pub(super) notes: Vec<String>,
}

/// What has gone wrong before an observation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setbacks {
    /// How often in a row etcd has ended soon after its start.
    pub(super) crashes: u32,
    /// How often in a row etcd has just panicked.
    pub(super) panics: u32,
    /// Whether an earlier attempt hasn't led to a start.
    pub(super) was_blocked: bool,
    /// When the member began to leave the first election to others.
    pub(super) yields_since: Option<Instant>,
}

impl Setbacks {
    /// Whether to wait for the other members, because only they can say why this one doesn't start. After a
    /// single crash they may need its vote instead.
    fn need_answers(self) -> bool {
        self.was_blocked || self.crashes.max(self.panics) > 1
    }
}

/// Observes everything that matters for this member.
pub(super) async fn observe(
    context: &MemberContext,
    backups: Option<&BackupSource>,
    intent: Intent,
    cache: &mut ValidationCache,
    setbacks: Setbacks,
) -> Observation {
    let mut notes = Vec::new();
    let (mut data, data_dir) = check_data_dir(context, cache, &mut notes).await;
    let (mut position, mut inherited) = (DataPosition::default(), None);
    if let Some(data_dir) = &data_dir {
        (position.applied_index, position.revision) = (data_dir.consistent_index, data_dir.revision);
        if inherited_data::is_inherited(context, data_dir).await {
            let comparison = compare_with_backups(context, backups, data_dir, setbacks, &mut notes);
            inherited = Some(Box::pin(comparison).await);
        }
        if inherited == Some(InheritedData::Outdated) {
            data = DataState::Outdated;
        }
    } else if data == DataState::Damaged {
        position.revision = intact_revision(context, cache).await;
    }
    let contents = match inherited {
        // Other members would rely on intact data to catch up.
        Some(InheritedData::Uncompared) => VolumeContents::Unknown,
        _ => peer_volumes::own_contents(data, data_dir.as_ref()),
    };
    context.volume_contents.set_with_position(contents, position);
    let mut observation = Observation {
        input: DecisionInput {
            data,
            formation: ClusterFormation::Unknown,
            bootstrapped_before: context
                .status
                .read(|status| status.bootstrap.is_some() || status.id.is_some()),
            listed_as: ListedAs::NoQuorum,
            peer_data: PeerData::Unknown,
            backups: StoredBackups::Unknown,
            position: match (context.cluster.members.len(), context.ordinal()) {
                (0 | 1, _) if !intent.joins_existing => MemberPosition::Only,
                (_, 0) => MemberPosition::First,
                _ => MemberPosition::Later,
            },
            configured_members: ConfiguredMembers::Unknown,
            created_as_learner: false,
            recovery: RecoveryRole::None,
            intent,
        },
        cluster: None,
        data_dir: None,
        recovery: None,
        uncovered: None,
        inherited,
        yields_election: false,
        notes,
    };
    match (data, &data_dir) {
        (DataState::Valid, Some(data_dir)) => {
            observation
                .observe_with_data(context, backups, data_dir, setbacks)
                .await;
            if observation.input.data == DataState::Missing {
                observation.observe_without_data(context, backups).await;
            }
        }
        (DataState::Missing | DataState::Damaged | DataState::Outdated, _) => {
            observation.observe_without_data(context, backups).await;
        }
        _ => {}
    }
    observation.data_dir = data_dir;
    observation
}

impl Observation {
    /// Asks the records, the store, and the other members with their stewards.
    async fn observe_without_data(&mut self, context: &MemberContext, backups: Option<&BackupSource>) {
        let (records, stored, volumes) = tokio::join!(
            MemberRecords::read(context),
            stored_backups(backups, &mut self.notes),
            query_volumes(context, VOLUMES_TIMEOUT)
        );
        (self.input.recovery, self.recovery) = recovery::observe(context, &records, None);
        self.input.formation = records.formation(context.cluster.members.len(), &volumes);
        self.input.configured_members = records.configured_members;
        self.input.created_as_learner = records.created_as_learner;
        self.input.bootstrapped_before |= records.bootstrapped_before;
        self.input.backups = match (stored, backups) {
            (StoredBackups::Present, Some(source)) => {
                compare_with_databases(context, source, &volumes, &mut self.notes).await
            }
            _ => stored,
        };
        self.input.peer_data = peer_volumes::summarize(&volumes);
        // A new Etcd has no record of the volumes that it has inherited, and that of a silent member may be the newest.
        if self.input.formation == ClusterFormation::Never
            && decide(&self.input) == Decision::Restore
            && volumes
                .iter()
                .any(|volume| volume.contents == VolumeContents::Unknown)
        {
            let note =
                "before a restore, all members have to report: start them, if need be without their claims";
            self.notes.push(note.to_owned());
            self.input.formation = ClusterFormation::Unconfirmed;
        }
        // Backups that were reported may still exist: a Local store is empty on another node.
        self.input.intent.may_start_empty &= backups.is_none() || records.uncovered.is_none();
        self.uncovered = records.uncovered;
        if records.is_leaving {
            self.input.position = MemberPosition::Leaving;
        }
        if self.input.recovery != RecoveryRole::None
            || matches!(
                self.input.position,
                MemberPosition::Only | MemberPosition::Leaving
            )
        {
            return;
        }
        let mut recorded = records.clusters;
        recorded.extend(recorded_cluster(context).ok().flatten());
        let limit = if decide(&self.input) == Decision::FormCluster {
            SHORT_TIMEOUT
        } else {
            CALL_TIMEOUT
        };
        let mut clusters = query_peers(context, limit).await;
        if clusters.is_empty() {
            let on_volumes = volumes.iter().filter_map(|volume| volume.contents.cluster_id());
            if recorded.is_empty() {
                recorded.extend(on_volumes.map(str::to_owned));
            }
            clusters = existing_cluster::query(context, &recorded, limit, &mut self.notes).await;
            recorded.extend(clusters.iter().map(|cluster| hex_id(cluster.id)));
        }
        match select_cluster(clusters, &context.cluster, &recorded) {
            PeerClusters::None => {}
            PeerClusters::Selected(cluster) => {
                self.input.listed_as = cluster.listed_as(context);
                self.cluster = Some(*cluster);
            }
            PeerClusters::Other(description) => {
                self.notes.push(description);
                self.input.listed_as = ListedAs::OtherCluster;
            }
        }
        if self.input.listed_as == ListedAs::NoQuorum && !volumes.is_empty() {
            self.notes.push(peer_volumes::describe(&volumes));
        }
    }

    /// Checks that intact data belongs to this Etcd's cluster, and that its log fits that cluster. Data of a
    /// cluster that has never formed, and can't any more, counts as missing.
    async fn observe_with_data(
        &mut self,
        context: &MemberContext,
        backups: Option<&BackupSource>,
        data_dir: &DataDir,
        setbacks: Setbacks,
    ) {
        let Some(data_cluster) = data_dir.cluster_id.map(|id| hex_id(id.0)) else {
            // Without a log there is nothing to compare.
            return;
        };
        let (records, clusters, volumes) = query_for_valid_data(context, self.input.position, setbacks).await;
        (self.input.recovery, self.recovery) = recovery::observe(context, &records, Some(&data_cluster));
        if records.is_leaving {
            self.input.position = MemberPosition::Leaving;
        }
        let data_cluster_runs = clusters.iter().any(|cluster| hex_id(cluster.id) == data_cluster);
        let may_have_formed = data_cluster_runs
            || records.clusters.contains(&data_cluster)
            || peer_volumes::have_data_of(&volumes, &data_cluster);
        // A cluster that runs is joined, whatever the store has.
        let backups = backups.filter(|_| clusters.is_empty());
        if !may_have_formed && self.must_not_found(context, backups, data_dir, &volumes).await {
            return;
        }
        self.cluster = if data_cluster_runs {
            self.find_cluster_of_data(context, clusters, data_dir)
        } else {
            self.select_cluster(context, clusters, &records.clusters)
        };
        let running_cluster = data_cluster_runs.then(|| data_cluster.clone());
        let running_cluster = running_cluster.or_else(|| Some(hex_id(self.cluster.as_ref()?.id)));
        let origin_input = OriginInput {
            data_cluster: &data_cluster,
            voters: data_dir.voters,
            running_cluster: running_cluster.as_deref(),
            recorded_clusters: &records.clusters,
            has_all_records: records.is_complete,
            peer_volumes: volumes.iter().map(|volume| &volume.contents).collect(),
        };
        let origin = origin_input.decide();
        info!(?origin, input = ?origin_input, "compared the cluster of the data");
        if origin != DataOrigin::ThisEtcd {
            self.notes
                .push(origin_input.describe(&peer_volumes::describe(&volumes)));
        }
        match origin {
            DataOrigin::ThisEtcd if self.input.data == DataState::Valid => {
                let cluster = self.cluster.as_mut().filter(|_| data_cluster_runs);
                let volumes = records.with_recorded_volumes(&volumes);
                self.input.data = compare_log(
                    context,
                    data_dir,
                    setbacks.panics,
                    cluster,
                    &volumes,
                    &mut self.notes,
                )
                .await;
            }
            DataOrigin::ThisEtcd => {}
            DataOrigin::OtherCluster => self.found_other_cluster(context),
            DataOrigin::Unconfirmed => self.input.data = DataState::Unconfirmed,
        }
        if !data_cluster_runs && self.input.data == DataState::Valid {
            self.hold_inherited_data(data_dir, &volumes, setbacks);
            if self.inherited.is_some()
                && existing_cluster::is_other_than(context, &data_cluster, &mut self.notes).await
            {
                self.input.data = DataState::Unconfirmed;
            }
        }
    }

    /// Keeps inherited data from starting its cluster while the store or other members may have newer data.
    fn hold_inherited_data(&mut self, data_dir: &DataDir, volumes: &[PeerVolume], setbacks: Setbacks) {
        self.yields_election = self.inherited == Some(InheritedData::Usable)
            && setbacks
                .yields_since
                .is_none_or(|since| since.elapsed() < PEERS_TIMEOUT)
            && inherited_data::yields_election(data_dir, volumes);
        if self.yields_election {
            self.notes
                .push("the members with newer data elect the first leader".to_owned());
        }
        if self.yields_election || self.inherited == Some(InheritedData::Uncompared) {
            self.input.data = DataState::Unconfirmed;
        }
    }

    /// Whether the data has only the founders of a cluster, and they must not form it.
    async fn must_not_found(
        &mut self,
        context: &MemberContext,
        backups: Option<&BackupSource>,
        data_dir: &DataDir,
        volumes: &[PeerVolume],
    ) -> bool {
        if !data_dir.has_only_founders {
            return false;
        }
        let backups = if self.input.intent.source.is_some() || self.input.intent.joins_existing {
            // Like backups, both rule out an empty cluster.
            StoredBackups::Present
        } else {
            stored_backups(backups, &mut self.notes).await
        };
        let objection = founders::objection(context, data_dir, volumes, backups);
        if let Some((data, why)) = objection {
            self.notes.push(why.to_owned());
            self.input.data = data;
        }
        objection.is_some()
    }

    /// The data is of another cluster, so it matters how this Etcd's cluster lists the member.
    fn found_other_cluster(&mut self, context: &MemberContext) {
        self.input.data = DataState::OtherCluster;
        let cluster = self.cluster.as_ref();
        self.input.listed_as = cluster.map_or(ListedAs::NoQuorum, |cluster| cluster.listed_as(context));
    }

    /// The data's own cluster, if it says whether it lists the member.
    fn find_cluster_of_data(
        &mut self,
        context: &MemberContext,
        clusters: Vec<RunningCluster>,
        data_dir: &DataDir,
    ) -> Option<RunningCluster> {
        match find_cluster_of_data(clusters, data_dir)? {
            ClusterOfData::ListsMember(cluster) => Some(cluster),
            ClusterOfData::MemberRemoved(cluster) => {
                self.notes
                    .push(format!("{cluster} doesn't list its member any more"));
                self.input.data = DataState::MemberRemoved;
                self.input.listed_as = cluster.listed_as(context);
                Some(cluster)
            }
        }
    }

    /// The cluster that the other members run, if it is this Etcd's.
    fn select_cluster(
        &mut self,
        context: &MemberContext,
        clusters: Vec<RunningCluster>,
        recorded: &BTreeSet<String>,
    ) -> Option<RunningCluster> {
        match select_cluster(clusters, &context.cluster, recorded) {
            PeerClusters::Selected(cluster) => Some(*cluster),
            PeerClusters::None => None,
            PeerClusters::Other(description) => {
                self.notes.push(description);
                None
            }
        }
    }

    /// The peer URLs whose scheme the configuration has to keep if `decision` is carried out: for existing
    /// data those of this member, else those of the running cluster. A restore makes a new cluster, which
    /// records the configured ones.
    pub(super) fn recorded_peer_urls(&self, decision: Decision) -> Vec<String> {
        let mut members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        let own_id = self.data_dir.as_ref().and_then(|data_dir| data_dir.member_id);
        match decision {
            Decision::Restore | Decision::Recover | Decision::Wait(_) | Decision::Refuse(_) => Vec::new(),
            // The cluster comes first: the data may be from before a switch of the scheme.
            Decision::StartOnData => match members.find(|member| Some(Id(member.id())) == own_id) {
                Some(own) => own.peer_urls().to_vec(),
                None => self.data_dir.iter().flat_map(own_peer_urls).cloned().collect(),
            },
            Decision::FormCluster | Decision::StartAsLearner | Decision::Join | Decision::Rejoin => {
                members.flat_map(|member| member.peer_urls().to_vec()).collect()
            }
        }
    }
}

/// Asks the records and the other members at the same time. At first the limits are short: a member with intact
/// data shouldn't wait for others.
async fn query_for_valid_data(
    context: &MemberContext,
    position: MemberPosition,
    setbacks: Setbacks,
) -> (MemberRecords, Vec<RunningCluster>, Vec<PeerVolume>) {
    let query_others = async {
        if position == MemberPosition::Only {
            return (Vec::new(), Vec::new());
        }
        // If only the volume records the cluster, members that accept connections get more time to answer.
        let limit = if context.kubernetes.is_some() && !setbacks.need_answers() {
            SHORT_TIMEOUT
        } else {
            CALL_TIMEOUT
        };
        tokio::join!(query_peers(context, limit), query_volumes(context, limit))
    };
    let limit = if recovery::needs_records(context) {
        Duration::MAX
    } else if setbacks.need_answers() {
        CALL_TIMEOUT
    } else {
        RECORDS_TIMEOUT
    };
    let read_records = timeout(limit, MemberRecords::read(context));
    let (records, (mut clusters, volumes)) = tokio::join!(read_records, query_others);
    let mut records = records.unwrap_or_default();
    if records.clusters.is_empty()
        && let Ok(Some(recorded)) = recorded_cluster(context)
    {
        records.clusters.insert(recorded);
        records.is_complete = false;
    }
    if clusters.is_empty() && !records.clusters.is_empty() {
        let limit = if setbacks.need_answers() {
            CALL_TIMEOUT
        } else {
            SHORT_TIMEOUT
        };
        clusters = existing_cluster::query(context, &records.clusters, limit, &mut Vec::new()).await;
    }
    (records, clusters, volumes)
}

/// The URLs at which the cluster of a data directory reaches its member. Empty if the database doesn't list
/// it yet.
pub(super) fn own_peer_urls(data_dir: &DataDir) -> impl Iterator<Item = &String> {
    let members = data_dir.members.iter();
    members
        .filter(|member| Some(Id(member.id)) == data_dir.member_id)
        .flat_map(|member| &member.peer_urls)
}
