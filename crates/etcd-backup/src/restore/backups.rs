//! The I/O around the planner: reads manifests from a store, downloads the planned snapshots, and checks the result.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use etcd_storage::{
    auth::{Accounts, AuthState},
    chain,
    object::{Chain, RestoreTarget},
    restore::Restored,
};
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use snapstore::{
    Listing, Omitted, SnapshotName, SnapshotStore, StoredSnapshot, manifest::SnapshotMetadata,
    timeline::Timeline,
};
use tracing::info;

use super::{
    plan::{PinnedPlan, Plan, PlannedSnapshot},
    planner::{select, try_plan},
    refusal::{Incomplete, Refusal},
    rules::{Purpose, Rules},
};
use crate::{
    catalog::{
        Catalog, ChainError, PassedOver, RestorePoint, RevisionRange, UnreadManifests, UnusableSnapshot,
    },
    snapshot::{Downloads, MAX_CONCURRENT_REQUESTS, ReadManifest},
    verify::{Verdict, Verification},
};

/// By this factor the margin of an excerpt grows when a plan needs more of the store.
const WIDENING: usize = 2;

/// The backups in a store, as of one listing, under one set of rules. Remembers which snapshots turned out to be
/// damaged. If the listing is an excerpt, and the way around damage may lead through what it leaves out, more is listed.
#[derive(Debug)]
pub struct Backups {
    pub(super) store: Arc<SnapshotStore>,
    pub(super) rules: Rules,
    pub(crate) catalog: Catalog,
    omitted: Omitted,
    /// Of the last listing, see [`snapstore::Extent::margin`].
    margin: usize,
    /// The names of the snapshots that turned out to be damaged, and the reasons.
    damaged: Vec<(String, String)>,
}

/// A chain that is downloaded while it is read, on a thread outside the runtime.
#[derive(Debug)]
pub struct RemoteChain {
    pub objects: Chain,
    /// Bytes downloaded so far.
    pub downloaded: Arc<AtomicU64>,
    /// Bytes of all objects in the store.
    pub size: u64,
}

impl RemoteChain {
    pub fn of_unknown_size(objects: Chain) -> Self {
        Self {
            objects,
            downloaded: Arc::default(),
            size: 0,
        }
    }
}

/// A complete data directory that no etcd has started on.
#[derive(Debug)]
pub struct NewDataDir {
    pub path: PathBuf,
    pub restored: Restored,
}

/// A restore that has passed all checks.
#[derive(Debug)]
pub struct Outcome {
    pub plan: Plan,
    pub data: NewDataDir,
    /// What users have to know about the data, and about backups that weren't used.
    pub warnings: Vec<String>,
}

impl Outcome {
    /// The plan and its result, as a task's `consent` has to name them.
    pub fn pin(&self) -> PinnedPlan {
        let restored = &self.data.restored;
        self.plan.pin(restored.data_revision, restored.keys)
    }
}

/// The error of a caller that runs a plan. If it wraps a refusal that names a damaged snapshot, [`Backups`] plans again
/// without that snapshot.
pub trait RunError: From<Refusal> {
    fn refusal(&self) -> Option<&Refusal>;
}

impl Backups {
    pub async fn open(store: &Arc<SnapshotStore>, rules: Rules) -> Result<Self, Refusal> {
        Self::of_listing(store, store.list_excerpt(&rules.extent()).await?, rules).await
    }

    /// `listing` must have the [extent](Rules::extent) of the rules.
    pub async fn of_listing(
        store: &Arc<SnapshotStore>,
        listing: Listing,
        rules: Rules,
    ) -> Result<Self, Refusal> {
        if let RestorePoint::Time(time) = rules.point
            && time > Timestamp::now()
        {
            return Err(Refusal::Future(time));
        }
        let mut backups = Self {
            store: Arc::clone(store),
            margin: rules.extent().margin,
            rules,
            omitted: listing.omitted.clone(),
            catalog: Catalog::new(listing),
            damaged: Vec::new(),
        };
        while let Err(unread) = select(&mut backups.catalog, &backups.rules) {
            backups.read(unread).await?;
        }
        Ok(backups)
    }

    /// Fails if the store has several timelines that the rules could mean.
    pub fn require_timeline(&self) -> Result<(), Refusal> {
        self.catalog.undecided().map_or(Ok(()), |undecided| {
            Err(Refusal::Undecided(
                Box::new(undecided.clone()),
                self.rules.interface,
            ))
        })
    }

    /// Plans from the names and the manifests. No snapshot is downloaded.
    pub async fn plan(&mut self) -> Result<Plan, Refusal> {
        let mut is_relisted = false;
        loop {
            match try_plan(&mut self.catalog, &self.rules, || {
                self.store.encryption().recipients()
            }) {
                Ok(planned) if self.may_lack_snapshots(&planned) => self.widen().await?,
                // A listing of several pages may show the manifest of a delta that is stored meanwhile, but not the delta.
                // So only a second listing proves that the same delta is missing.
                Ok(Err(Refusal::UnfinishedCopy(copy)))
                    if !is_relisted && matches!(copy.evidence, Incomplete::Lacks(_)) =>
                {
                    is_relisted = true;
                    self.widen().await?;
                    self.catalog
                        .miss_only(|name| copy.evidence == Incomplete::Lacks(name));
                }
                Ok(mut planned) => {
                    if let Err(Refusal::NoChain {
                        cause: ChainError::NotInBackups(chain::Error::Empty),
                        passed_over,
                    }) = &mut planned
                    {
                        passed_over.push(PassedOver::Elsewhere(self.store.location().to_owned()));
                    }
                    return planned;
                }
                Err(unread) => self.read(unread).await?,
            }
        }
    }

    /// Whether the listing may leave out revisions for want of which a plan fails or gives data up.
    fn may_lack_snapshots(&self, planned: &Result<Plan, Refusal>) -> bool {
        let missing = match planned {
            // A later full snapshot only has the revision if its history wasn't compacted.
            Ok(plan) => plan
                .lost
                .or_else(|| RevisionRange::new(plan.revision + 1, plan.full.stored.name.last_revision - 1)),
            Err(Refusal::NoChain {
                cause: ChainError::Damaged(damage),
                ..
            }) => damage.missing,
            Err(_) => None,
        };
        missing.is_some_and(|missing| self.omitted.may_have(missing.from, missing.to))
    }

    async fn widen(&mut self) -> snapstore::Result<()> {
        self.margin *= WIDENING;
        let mut extent = self.rules.extent();
        extent.margin = self.margin;
        let listing = self.store.list_excerpt(&extent).await?;
        self.omitted = listing.omitted.clone();
        self.catalog = Catalog::new(listing);
        for (name, reason) in &self.damaged {
            self.catalog.mark_damaged(name, reason);
        }
        Ok(())
    }

    /// Calls `write` to make a data directory from the plan, and checks the result against the pinned plan and the
    /// destination. Data that is refused is removed.
    ///
    /// If `write` finds a damaged snapshot, it is called again with another plan, provided that there is one.
    pub async fn restore<E: RunError, F: Future<Output = Result<NewDataDir, E>>>(
        &mut self,
        write: impl FnMut(&Plan, RemoteChain) -> F,
    ) -> Result<Outcome, E> {
        if self.rules.is_default_state() {
            let plan = self.plan().await?;
            if let Some(collapse) = Box::pin(self.collapse(&plan)).await? {
                return Err(Refusal::Collapsed(Box::new(collapse)).into());
            }
        }
        let (plan, data) = self.run(write).await?;
        match self.check(&plan, &data) {
            Ok(warnings) => Ok(Outcome { plan, data, warnings }),
            Err(refusal) => Err(E::from(match fs::remove_dir_all(&data.path) {
                Ok(()) => refusal,
                Err(source) => Refusal::NotRemoved {
                    refusal: refusal.to_string(),
                    source,
                },
            })),
        }
    }

    /// Reads the planned snapshots back, and plans again after each damaged one, until all snapshots of a plan are
    /// intact.
    ///
    /// Snapshots in `intact` aren't read again. `on_verdict` is called for each snapshot that is read.
    pub async fn verify(
        &mut self,
        mut intact: BTreeSet<SnapshotName>,
        mut on_verdict: impl FnMut(&StoredSnapshot, &Verdict),
    ) -> Result<Plan, Refusal> {
        'plan: loop {
            let plan = self.plan().await?;
            let unread: Vec<_> = plan
                .snapshots()
                .filter(|one| !intact.contains(&one.stored.name))
                .collect();
            let contents = unread
                .iter()
                .map(|one| (&one.stored, one.manifest.clone()))
                .collect();
            let mut verification = Verification::start(&self.store, contents);
            for PlannedSnapshot { stored, .. } in unread {
                let (snapshot, verdict) = (stored.name.to_string(), verification.next().await);
                on_verdict(stored, &verdict);
                match verdict {
                    Verdict::Intact { .. } => {
                        intact.insert(stored.name.clone());
                    }
                    Verdict::Damaged { reason } if self.mark_damaged(&snapshot, &reason) => continue 'plan,
                    Verdict::Damaged { reason } => {
                        return Err(Refusal::Unusable(UnusableSnapshot {
                            object: snapshot,
                            reason,
                        }));
                    }
                    Verdict::Unknown { reason, cause } => {
                        return Err(Refusal::Unreadable {
                            snapshot,
                            reason,
                            cause,
                        });
                    }
                }
            }
            return Ok(plan);
        }
    }

    /// Runs `work` on the plan. Whenever it finds a damaged snapshot, plans again without that one, and repeats it.
    pub async fn run<T, E: RunError, F: Future<Output = Result<T, E>>>(
        &mut self,
        mut work: impl FnMut(&Plan, RemoteChain) -> F,
    ) -> Result<(Plan, T), E> {
        loop {
            let plan = self.plan().await?;
            let error = match work(&plan, self.download(&plan)).await {
                Ok(done) => return Ok((plan, done)),
                Err(error) => error,
            };
            match error.refusal().and_then(Refusal::damaged_snapshot) {
                Some(UnusableSnapshot { object, reason }) if self.mark_damaged(&object, &reason) => {
                    info!(object, reason, "a snapshot turned out to be damaged");
                }
                _ => return Err(error),
            }
        }
    }

    /// The highest revision in the name of any snapshot of the selected cluster, damaged ones included; 0 if there is
    /// none.
    pub fn last_revision(&self) -> i64 {
        self.catalog.last_revision()
    }

    /// Like [`Self::last_revision`], but over all clusters that have stored snapshots here.
    pub fn highest_revision(&self) -> i64 {
        let others = self
            .of_other_clusters()
            .into_iter()
            .map(|name| name.last_revision);
        others.fold(self.last_revision(), i64::max)
    }

    /// What the newest manifest says, even if the snapshots form no chain.
    pub async fn newest_metadata(&mut self) -> Result<Option<SnapshotMetadata>, Refusal> {
        loop {
            match self
                .catalog
                .newest_metadata()
                .map(|newest| newest.first().copied().cloned())
            {
                Ok(newest) => return Ok(newest),
                Err(unread) => self.read(unread).await?,
            }
        }
    }

    /// The ID of the timeline that the rules have chosen. `None` if its snapshots name none.
    pub async fn chosen_timeline(&mut self) -> Result<Option<String>, Refusal> {
        self.require_timeline()?;
        let newest = self.newest_metadata().await?;
        Ok(newest.and_then(|metadata| metadata.cluster_id))
    }

    /// The timelines that have snapshots here.
    pub fn timelines(&self) -> Vec<Timeline> {
        let mut timelines = self.catalog.timelines();
        timelines.retain(Timeline::has_snapshots);
        timelines
    }

    /// Keeps a snapshot out of later plans. Returns false if it was kept out before.
    pub fn mark_damaged(&mut self, name: &str, reason: &str) -> bool {
        self.damaged.push((name.to_owned(), reason.to_owned()));
        self.catalog.mark_damaged(name, reason)
    }

    /// The snapshots that no plan uses, because they are of other clusters.
    pub fn of_other_clusters(&self) -> BTreeSet<&SnapshotName> {
        self.catalog.of_other_clusters()
    }

    /// Checks what only the restored data can tell: its revision, keys, size and users. Returns the warnings.
    fn check(&self, plan: &Plan, data: &NewDataDir) -> Result<Vec<String>, Refusal> {
        let restored = &data.restored;
        if let Some(pinned) = &self.rules.pinned {
            pinned.compare(plan, restored.data_revision, restored.keys)?;
        }
        let mut warnings = match &self.rules.destination {
            Some(destination) => destination.check(plan, restored.auth, restored.db_size)?,
            None => Vec::new(),
        };
        if let Some(destination) = &self.rules.destination
            && destination.logins.is_some()
            // `restored.auth` describes the snapshot. The restore may have switched authentication on or off since.
            && AuthState::of_data_dir(&data.path).map_err(Refusal::UsersUnreadable)?.enabled
        {
            let accounts = Accounts::of_data_dir(&data.path).map_err(Refusal::UsersUnreadable)?;
            destination.check_logins(&accounts)?;
        }
        // For a time after the last snapshot, the store can't tell an idle cluster from one that failed to store its
        // last writes.
        if let (RestoreTarget::Time(time), Purpose::Restore) = (plan.target, self.rules.purpose)
            && plan.covered_until() < time
        {
            let end = plan.covered_until();
            warnings.push(format!(
                "the backups end at {end}: if anything was written between then and {time}, it is missing \
                 from the restored data"
            ));
        }
        warnings.extend(plan.passed_over.iter().map(ToString::to_string));
        Ok(warnings)
    }

    /// The snapshots of a plan, for the storage engine. Each is downloaded when it is opened.
    pub fn download(&self, plan: &Plan) -> RemoteChain {
        let downloads = Downloads::start(&self.store);
        let open = |PlannedSnapshot { stored, manifest }: &PlannedSnapshot| {
            downloads.object(stored, manifest.clone())
        };
        RemoteChain {
            objects: Chain {
                base: open(&plan.full),
                deltas: plan.deltas.iter().map(open).collect(),
            },
            size: plan.stored_size(),
            downloaded: downloads.downloaded,
        }
    }

    async fn read(&mut self, UnreadManifests(indices): UnreadManifests) -> snapstore::Result<()> {
        let read = |index| {
            let (store, stored) = (Arc::clone(&self.store), self.catalog.stored(index).clone());
            async move { (index, ReadManifest::read(&store, &stored).await) }
        };
        let reads: Vec<_> = indices.into_iter().map(read).collect();
        let mut reads = stream::iter(reads).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        while let Some((index, manifest)) = reads.next().await {
            self.catalog.add_manifest(index, manifest?);
        }
        Ok(())
    }
}
