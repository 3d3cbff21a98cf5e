//! The settings, connections and state that the backup tasks share.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use backup_basics::{BackupAccess, ChainIdentity};
use etcd_storage::auth::AuthState;
use etcd_storage::{compression::Compression, delta::Format};
use jiff::Timestamp;
use parking_lot::Mutex;
use reason_codes::Reason;
use snapstore::{
    ErrorKind, Listing, SnapshotKind, SnapshotStore,
    manifest::SnapshotMetadata,
    retention::Rules,
    timeline::{Record, Timeline},
};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::{debug, info};

use super::{
    deduplicator::EventDeduplicator,
    facts::ClusterFacts,
    findings::{
        claims::PrefixClaims, listings::SharedListing, manifests::SharedManifests,
        plausible_fulls::PlausibleFulls, verified::VerifiedSnapshots,
    },
    member::{Check, Event, Finding, Member, Report},
    metrics::BackupMetrics,
    room::RoomRequests,
    settings::BackupSettings,
};
use crate::{
    continuous::handle::{BackupError, BackupHandle, BackupState, SnapshotMarks, SnapshotRequest},
    etcd::{endpoints::Endpoints, target::Target},
};

/// A second store that gets a copy of all backups.
#[derive(Debug, Clone)]
pub struct SecondaryStore {
    pub store: Arc<SnapshotStore>,
    /// Time between two copies.
    pub interval: Duration,
}

/// The cluster that is backed up.
#[derive(Debug, Clone)]
pub enum Cluster {
    /// Druid runs the cluster, and this steward looks after one of its members.
    Managed(Arc<dyn Member>),
    Standalone(Arc<Endpoints>),
}

/// What a program provides to the backup owner.
#[derive(Debug, Clone)]
pub struct BackupDependencies {
    pub store: Arc<SnapshotStore>,
    pub secondary: Option<SecondaryStore>,
    pub settings: BackupSettings,
    pub cluster: Cluster,
    pub metrics: BackupMetrics,
}

/// The context of all backup tasks. It outlives a change of the leader, and clones share its state and caches.
#[derive(Debug, Clone)]
pub(super) struct BackupContext {
    pub(super) store: Arc<SnapshotStore>,
    pub(super) secondary: Option<SecondaryStore>,
    pub(super) settings: BackupSettings,
    pub(super) cluster: Cluster,
    pub(super) etcd: Target,
    pub(super) metrics: BackupMetrics,
    pub(super) verified: VerifiedSnapshots,
    pub(super) claims: PrefixClaims,
    pub(super) listing: SharedListing,
    pub(super) manifests: SharedManifests,
    pub(super) plausible_fulls: PlausibleFulls,
    /// The failures and warnings that were already logged and published as Events.
    pub(super) reported: EventDeduplicator,
    pub(super) room: RoomRequests,
    /// Tells an upload that somebody waits for a delta, as when the steward stops.
    pub(super) delta_requested: Arc<Notify>,
    /// Tells the watch of the prefix that the store has a full snapshot that the owner doesn't know.
    pub(super) listing_due: Arc<Notify>,
    /// The last finding of each check since this steward was elected.
    checks: Arc<Mutex<BTreeMap<Check, Finding>>>,
    state: Arc<watch::Sender<BackupState>>,
    requests: Arc<watch::Sender<Option<mpsc::Sender<SnapshotRequest>>>>,
}

impl BackupContext {
    pub(super) fn new(dependencies: BackupDependencies) -> Self {
        Self {
            store: dependencies.store,
            secondary: dependencies.secondary,
            settings: dependencies.settings,
            etcd: match &dependencies.cluster {
                Cluster::Managed(member) => member.etcd(),
                Cluster::Standalone(endpoints) => Target::Endpoints(Arc::clone(endpoints)),
            },
            cluster: dependencies.cluster,
            metrics: dependencies.metrics,
            verified: VerifiedSnapshots::default(),
            claims: PrefixClaims::default(),
            listing: SharedListing::default(),
            manifests: SharedManifests::default(),
            plausible_fulls: PlausibleFulls::default(),
            reported: EventDeduplicator::default(),
            room: RoomRequests::default(),
            delta_requested: Arc::default(),
            listing_due: Arc::default(),
            checks: Arc::default(),
            state: Arc::default(),
            requests: Arc::default(),
        }
    }

    pub(super) fn handle(&self) -> BackupHandle {
        BackupHandle {
            store: Arc::clone(&self.store),
            state: self.state.subscribe(),
            requests: self.requests.subscribe(),
            listing_due: Arc::clone(&self.listing_due),
        }
    }

    /// `None` for a cluster that Druid doesn't run.
    pub(super) fn member(&self) -> Option<&dyn Member> {
        match &self.cluster {
            Cluster::Managed(member) => Some(member.as_ref()),
            Cluster::Standalone(_) => None,
        }
    }

    /// The format for a new delta. The other compressions exist for etcd-backup-restore, which reads only JSON.
    pub(super) fn delta_format(&self) -> Format {
        let is_readable = self.member().is_none_or(Member::all_read_packed_deltas);
        if self.settings.compression == Compression::Zstd && is_readable {
            Format::Binary
        } else {
            Format::Json
        }
    }

    pub(super) fn facts(&self) -> ClusterFacts {
        self.member()
            .map_or_else(|| self.state.borrow().found.clone(), Member::cluster)
    }

    /// See [`Member::access`].
    pub(super) fn access(&self) -> Option<BackupAccess> {
        self.member()?.access()
    }

    pub(super) fn tell_member(&self, report: Report<'_>) {
        if let Some(member) = self.member() {
            member.report(report);
        }
    }

    pub(super) async fn normal_event(&self, action: &'static str, reason: Reason, note: &str) {
        self.publish(false, action, reason, note).await;
    }

    pub(super) async fn warning_event(&self, action: &'static str, reason: Reason, note: &str) {
        self.publish(true, action, reason, note).await;
    }

    pub(super) async fn publish(&self, is_warning: bool, action: &'static str, reason: Reason, note: &str) {
        if let Some(member) = self.member() {
            member
                .publish(Event {
                    is_warning,
                    action,
                    reason,
                    note,
                })
                .await;
        }
    }

    /// Reports the result of a check, and returns the previous one.
    pub(super) fn set_finding(
        &self,
        check: Check,
        passed: Option<bool>,
        reason: Reason,
        message: &str,
    ) -> Option<Finding> {
        let finding = Finding {
            passed,
            reason,
            message: message.to_owned(),
        };
        self.tell_member(Report::Checked(check, &finding));
        self.checks.lock().insert(check, finding)
    }

    /// Forgets what only the backup owner knows, which would go stale while another steward is elected.
    pub(super) fn stand_by(&self) {
        self.metrics.reset();
        self.checks.lock().clear();
        self.tell_member(Report::StandingBy);
    }

    pub(super) fn state(&self) -> BackupState {
        self.state.borrow().clone()
    }

    pub(super) fn watch_state(&self) -> watch::Receiver<BackupState> {
        self.state.subscribe()
    }

    pub(super) fn update_state(&self, change: impl FnOnce(&mut BackupState)) {
        self.state.send_modify(change);
    }

    /// A listing of the newest chains as they are now. Tasks that ask together share one.
    pub(super) async fn current_listing(&self) -> snapstore::Result<Listing> {
        let full = self.state.borrow().chain.full.clone();
        self.listing.current(&self.store, full.as_ref()).await
    }

    /// Sets where requests for snapshots go; `None` refuses them.
    pub(super) fn accept_requests(&self, requests: Option<mpsc::Sender<SnapshotRequest>>) {
        self.requests.send_replace(requests);
    }

    /// Requests a full snapshot, which begins a new chain, and waits until it is stored or has failed. Does nothing
    /// unless this steward is the backup owner.
    pub(super) async fn begin_new_chain(&self) {
        self.begin_new_chain_with(SnapshotMarks::default()).await;
    }

    pub(super) async fn begin_new_chain_with(&self, marks: SnapshotMarks) {
        let requests = self.requests.borrow().clone();
        let (done, result) = oneshot::channel();
        let request = SnapshotRequest {
            kind: SnapshotKind::Full,
            marks,
            span: tracing::Span::current(),
            done,
        };
        if let Some(requests) = requests
            && requests.send(request).await.is_ok()
            && let Ok(Ok(Some(stored))) = result.await
        {
            info!(name = %stored.name, "stored a full snapshot, which begins a new backup chain");
        }
    }

    /// The current state of authentication in etcd's database, or without one as etcd has last told it. `None` if it isn't known.
    pub(super) fn auth_state(&self) -> Option<AuthState> {
        let Some(data_dir) = &self.settings.data_dir else {
            return self.state.borrow().told_auth;
        };
        AuthState::of_data_dir(data_dir)
            .inspect_err(|error| debug!(%error, "the state of authentication isn't known"))
            .ok()
    }

    /// The description of the cluster for the manifest of a new snapshot.
    pub(super) fn metadata(&self) -> SnapshotMetadata {
        let auth_state = self.auth_state();
        let final_requested_at = self.state.borrow().final_requested_at;
        let facts = self.facts();
        let plausible = self
            .checks
            .lock()
            .get(&Check::Plausible)
            .map(|finding| finding.reason);
        SnapshotMetadata {
            auth_state,
            final_requested_at,
            owner_since: facts
                .id
                .as_ref()
                .and_then(|cluster| Some(self.claims.record(cluster)?.since)),
            cluster_id: facts.id,
            lineage: facts.lineage,
            etcd_version: facts.etcd_version,
            config_hash: facts.config_hash,
            auth: Some(self.etcd.authenticates()),
            etcd_uid: self.settings.etcd_uid.clone(),
            etcd: self.settings.etcd.clone(),
            keys_collapsed: plausible == Some(Reason::KeysCollapsed),
            ..SnapshotMetadata::default()
        }
    }

    /// Like [`Self::metadata`], with what only the manifest of a full snapshot says about its timeline.
    pub(super) fn metadata_of_full(&self) -> SnapshotMetadata {
        let id = self.cluster_id().unwrap_or_default();
        SnapshotMetadata {
            record: self
                .claims
                .record(&id)
                .map(|record| Box::new(Record::clone(&record))),
            outlives: self.claims.outlived(&id),
            ..self.metadata()
        }
    }

    /// Where the newest chain is, and which keys it needs.
    pub(super) fn chain_identity(&self) -> Option<ChainIdentity> {
        self.state.borrow().identity.clone()
    }

    /// The ID of the cluster. `None` until etcd has answered.
    pub(super) fn cluster_id(&self) -> Option<String> {
        self.facts().id
    }

    /// The timeline of this cluster's next snapshot. `None` until the store's other timelines were read.
    pub(super) fn timeline(&self) -> Option<Timeline> {
        Some(Timeline {
            until: Timestamp::now(),
            lineage: self.facts().lineage,
            etcd_uid: self.settings.etcd_uid.clone(),
            etcd: self.settings.etcd.clone(),
            ..Timeline::of_record(self.claims.record(&self.cluster_id()?)?)
        })
    }

    /// The rules of retention in the first store. Fails until etcd has answered.
    pub(super) fn retention_rules(&self) -> snapstore::Result<Rules> {
        let unknown = || {
            snapstore::Error::new(
                ErrorKind::Other,
                "look for old backups",
                "the cluster's ID isn't known",
            )
        };
        Ok(Rules {
            policy: self.settings.retention,
            cluster: Some(self.cluster_id().ok_or_else(unknown)?),
            ..Rules::default()
        })
    }

    pub(super) fn store_error(&self, source: snapstore::Error) -> BackupError {
        BackupError::Store {
            location: self.store.location().to_owned(),
            source,
        }
    }
}
