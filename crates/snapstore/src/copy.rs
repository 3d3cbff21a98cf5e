//! Copies backups from one store to another: the newest chain first, and each chain in the order of a restore.
//!
//! # Invariants
//!
//! - A snapshot is uploaded only after those before it in its chain, so an interrupted copy leaves no gap at the
//!   target.
//! - Each snapshot is verified while it is copied, and the upload of a damaged one fails.
//! - A copy is idempotent: it skips what the target has. It overwrites an object only with [`CopyOptions::replace`],
//!   and only after it has checked the original, which may be the damaged one.
//!
//! # Example
//!
//! The source has full snapshots at revisions 8 and 20, and deltas for 9 to 14, 15 to 20 and 21 to 26. The copy begins
//! with the full snapshot at 20. That turns out to be damaged, so its delta is skipped, and the older chain is copied.
//! Since that chain reaches revision 20 too, a second pass leaves the damaged snapshot out, and copies the delta for 21
//! to 26 as part of the older chain. The summary reports no failure.

mod compare;
mod prepare;
mod restorable;
mod selection;
mod verify;
mod wait;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use jiff::{SignedDuration, Timestamp};
use tracing::{info, warn};

pub use self::{
    compare::ComparisonCache,
    wait::{OnTimeout, WaitForFinal},
};
use self::{
    compare::{Difference, compare},
    prepare::{PreparedSnapshot, prepare},
    restorable::Side,
    selection::Selection,
};
use crate::{
    chain::Chain,
    error::{Error, ErrorKind, Result},
    listing::{Listing, OrphanedManifest, StoredSnapshot},
    manifest_index::ManifestIndex,
    name::SnapshotName,
    retention::{self, Rules},
    snapshot_store::SnapshotStore,
};

/// Snapshots that are prepared in parallel.
const MAX_PREPARED: usize = 6;

#[derive(Debug, Clone, Default)]
pub struct CopyOptions {
    /// Whether a new Etcd is to restore from the target. If so, the copy fails before it writes anything, unless that
    /// restore would use the selected snapshots.
    ///
    /// A second store skips this check: it may be shared, and its Etcd recognizes its own backups there. If a second
    /// store has encryption, unencrypted snapshots aren't copied to it.
    pub for_new_etcd: bool,
    /// Copy only so many of the newest chains.
    pub max_backups: Option<usize>,
    /// Copy only what retention keeps by these rules and the manifests of the source.
    pub retention: Option<(Rules, Arc<ManifestIndex>)>,
    /// Full snapshots that the policy doesn't count as verified, see [`retention::plan`]. Names without
    /// `.final`.
    pub unverified: BTreeSet<SnapshotName>,
    /// Skip chains whose full snapshot is older than this.
    pub max_age: Option<SignedDuration>,
    /// Wait for the final snapshot of the source's cluster.
    pub wait_for_final: Option<WaitForFinal>,
    pub comparison: Comparison,
    /// Replace objects of the target that differ from intact ones of the source. By default they are reported.
    pub replace: bool,
    /// Snapshots in this cache aren't compared again.
    pub compared: ComparisonCache,
    /// Keep `.final` in names. By default it is removed, as in etcd-backup-restore: the cluster that uses the
    /// target will take more snapshots.
    pub keep_final: bool,
}

/// How a snapshot at the target is compared with its original.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Comparison {
    /// By size and manifest. The content is read only if the manifests differ.
    ManifestOrSize,
    /// By manifest and content.
    #[default]
    Content,
    /// By manifest and content, also after each upload.
    ReadBack,
}

/// The progress of a copy.
#[derive(Debug)]
pub enum CopyEvent<'a> {
    /// The final snapshot doesn't exist yet.
    Waiting,
    /// What will be copied, without what the target has.
    Planned {
        snapshots: usize,
        bytes: u64,
    },
    /// Bytes of the current snapshot.
    Sent(u64),
    Copied(&'a SnapshotName),
    Failed(&'a SnapshotName, &'a Error),
}

pub type Observer = Arc<dyn Fn(CopyEvent<'_>) + Send + Sync>;

/// The result of a copy.
#[derive(Debug, Default)]
pub struct CopySummary {
    pub snapshots: usize,
    pub bytes: u64,
    /// Snapshots that the target had before.
    pub present: usize,
    /// How many of the copied snapshots have replaced a differing object or manifest at the target.
    pub replaced: usize,
    /// The last revision of the selected snapshots.
    pub last_revision: Option<i64>,
    /// Whether the selected snapshots end with a final one.
    pub has_final: bool,
    /// Selected, but skipped because they are too short to be snapshots.
    pub unusable: Vec<SnapshotName>,
    /// Each failure skips the rest of its chain.
    pub failed: Vec<(SnapshotName, Error)>,
}

/// Copies the snapshots that `options` select.
///
/// Fails if a whole store doesn't work. Failures of single snapshots are in the summary, except for a damaged snapshot
/// whose revisions were copied with other snapshots.
pub async fn copy(
    source: &SnapshotStore,
    target: &SnapshotStore,
    options: &CopyOptions,
    observer: Observer,
) -> Result<CopySummary> {
    let listed = match &options.wait_for_final {
        Some(wait) => wait::for_final(source, wait, &observer).await?,
        None => source.list().await?,
    };
    let listed = if options.for_new_etcd {
        wait::for_manifests(source, listed).await?
    } else {
        listed
    };
    options.compared.retain_listed(&listed);
    let mut listing = listed.clone();
    let mut summary = CopySummary::default();
    // Each further pass leaves out one more damaged snapshot, so the loop ends.
    loop {
        let pass = copy_listed(
            Side {
                store: source,
                listing: &listed,
            },
            target,
            &kept(&listing, options),
            options,
            Arc::clone(&observer),
        )
        .await?;
        summary = CopySummary {
            snapshots: summary.snapshots + pass.snapshots,
            bytes: summary.bytes + pass.bytes,
            replaced: summary.replaced + pass.replaced,
            present: pass.present.saturating_sub(summary.snapshots),
            ..pass
        };
        match without_damaged(source, &listing, &summary, options).await {
            Some(rest) => listing = rest,
            None => return Ok(summary),
        }
    }
}

/// Returns the listing without one damaged snapshot that has stopped the last pass, provided that another chain has its
/// revisions. `None` if there is no such snapshot.
async fn without_damaged(
    source: &SnapshotStore,
    listing: &Listing,
    summary: &CopySummary,
    options: &CopyOptions,
) -> Option<Listing> {
    let corrupt = summary
        .failed
        .iter()
        .filter(|(_, error)| error.kind() == ErrorKind::Corrupt);
    for name in corrupt.map(|(name, _)| name).chain(&summary.unusable) {
        let mut rest = listing.clone();
        let index = rest.snapshots.iter().position(|stored| stored.name == *name)?;
        let suspect = rest.snapshots.remove(index);
        let kept = kept(&rest, options);
        let chains = Selection::new(&kept, options).chains;
        let covering = chains.iter().find(|chain| chain.reaches(name.last_revision));
        if let Some(base) = covering.and_then(|chain| chain.base)
            && may_continue(source, &suspect, base).await
            // Read the original again: the corruption may have happened at the target.
            && let Err(error) = prepare::check(source, &suspect).await
            && error.kind() == ErrorKind::Corrupt
        {
            warn!(%name, %error, "copying without it: other snapshots have its revisions");
            return Some(rest);
        }
    }
    None
}

/// False if the manifest of `snapshot` names another cluster than that of `base`, or if that can't be read.
async fn may_continue(source: &SnapshotStore, snapshot: &StoredSnapshot, base: &StoredSnapshot) -> bool {
    let (Ok(own), Ok(base)) = (source.metadata(snapshot).await, source.metadata(base).await) else {
        return false;
    };
    own.is_none_or(|own| own.cluster_id == base.and_then(|base| base.cluster_id))
}

/// The snapshots that the policy keeps.
fn kept(listing: &Listing, options: &CopyOptions) -> Listing {
    let Some((rules, manifests)) = &options.retention else {
        return listing.clone();
    };
    let is_verified =
        |full: &StoredSnapshot| !options.unverified.contains(&full.name.clone().with_final(false));
    let decisions = retention::plan(listing, manifests, rules, is_verified, Timestamp::now());
    retention::without_expired(listing, &decisions)
}

/// One pass: copies what `options` select of `listing`, which is a subset of the source's listing.
async fn copy_listed(
    source: Side<'_>,
    target: &SnapshotStore,
    listing: &Listing,
    options: &CopyOptions,
    observer: Observer,
) -> Result<CopySummary> {
    let selection = Selection::new(listing, options);
    let before = target.list().await?;
    if options.for_new_etcd {
        let target = Side {
            store: target,
            listing: &before,
        };
        restorable::check(source, target, &selection).await?;
    }
    let last_final = selection.names().filter(|name| name.is_final).max();
    let mut transfer = Transfer {
        source: source.store,
        target,
        options,
        observer,
        present: SnapshotIndex::new(&before),
        orphans: before.orphaned_manifests,
        summary: CopySummary {
            unusable: selection.unusable.clone(),
            last_revision: selection.names().map(|name| name.last_revision).max(),
            has_final: last_final.is_some_and(|last| !wait::is_superseded(last, source.listing)),
            ..CopySummary::default()
        },
    };
    transfer.report_plan(&selection.chains);
    for chain in &selection.chains {
        transfer.copy_chain(chain).await?;
    }
    if options.for_new_etcd {
        // A cluster may have begun to use the target meanwhile.
        let listing = &target.list().await?;
        restorable::check(
            source,
            Side {
                store: target,
                listing,
            },
            &selection,
        )
        .await?;
    }
    Ok(transfer.summary)
}

/// Snapshots by their names without `.final`.
struct SnapshotIndex(HashMap<SnapshotName, StoredSnapshot>);

impl SnapshotIndex {
    fn new(listing: &Listing) -> Self {
        let stored = listing.stored();
        Self(
            stored
                .map(|stored| (stored.name.clone().with_final(false), stored.clone()))
                .collect(),
        )
    }

    fn get(&self, snapshot: &StoredSnapshot) -> Option<&StoredSnapshot> {
        self.0.get(&snapshot.name.clone().with_final(false))
    }
}

/// Whether the target has a copy of a snapshot.
enum Presence {
    Present,
    /// The target had the snapshot with a wrong manifest.
    Repaired,
    /// The target has no object of that name, or one that is to be replaced.
    Missing,
}

struct Transfer<'a> {
    source: &'a SnapshotStore,
    target: &'a SnapshotStore,
    options: &'a CopyOptions,
    observer: Observer,
    /// The snapshots at the target.
    present: SnapshotIndex,
    /// The manifests at the target that have no snapshot.
    orphans: Vec<OrphanedManifest>,
    summary: CopySummary,
}

impl Transfer<'_> {
    fn report_plan(&self, chains: &[Chain<'_>]) {
        let missing: Vec<_> = chains
            .iter()
            .flat_map(Chain::snapshots)
            .filter(|snapshot| snapshot.is_usable() && self.present.get(snapshot).is_none())
            .collect();
        let bytes = missing.iter().map(|snapshot| snapshot.object.size).sum();
        (self.observer)(CopyEvent::Planned {
            snapshots: missing.len(),
            bytes,
        });
    }

    /// Copies one chain in order. Stops at the first snapshot that can't be copied.
    async fn copy_chain(&mut self, chain: &Chain<'_>) -> Result<()> {
        if self.options.comparison == Comparison::ManifestOrSize {
            let pairs: Vec<_> = chain
                .deltas
                .iter()
                .filter_map(|delta| Some((*delta, self.present.get(delta)?)))
                .collect();
            self.options.compared.fill(self.source, self.target, pairs).await;
        }
        let only_encrypted = !self.options.for_new_etcd && self.target.encryption().is_on();
        let mut missing = Vec::new();
        for snapshot in chain.snapshots().filter(|snapshot| snapshot.is_usable()) {
            match self.presence(snapshot).await {
                Ok(Presence::Present) => self.summary.present += 1,
                Ok(Presence::Repaired) => {
                    self.summary.snapshots += 1;
                    self.summary.replaced += 1;
                }
                Ok(Presence::Missing) if only_encrypted => match self.source.is_encrypted(snapshot).await {
                    Ok(true) => missing.push(snapshot),
                    // The rest of the chain is useless without this unencrypted snapshot.
                    Ok(false) => break,
                    Err(error) => return self.fail(snapshot, error),
                },
                Ok(Presence::Missing) => missing.push(snapshot),
                Err(error) => return self.fail(snapshot, error),
            }
        }
        let source = self.source;
        let reads: Vec<BoxFuture<'_, _>> = missing
            .into_iter()
            .map(|snapshot| async move { (snapshot, prepare(source, snapshot).await) }.boxed())
            .collect();
        let mut prepared = stream::iter(reads).buffered(MAX_PREPARED);
        while let Some((snapshot, prepared)) = prepared.next().await {
            let sent = match prepared {
                Ok(prepared) => self.send(snapshot, prepared).await,
                Err(error) => Err(error),
            };
            match sent {
                Ok(()) => {
                    info!(name = %snapshot.name, "copied");
                    (self.observer)(CopyEvent::Copied(&snapshot.name));
                    self.summary.snapshots += 1;
                    if self.present.get(snapshot).is_some() {
                        self.summary.replaced += 1;
                    }
                    self.summary.bytes += snapshot.object.size;
                }
                Err(error) => return self.fail(snapshot, error),
            }
        }
        Ok(())
    }

    /// Compares a snapshot with what the target has under its name, and repairs the manifest there.
    async fn presence(&self, snapshot: &StoredSnapshot) -> Result<Presence> {
        let Some(existing) = self.present.get(snapshot) else {
            return self.clear_orphan(snapshot).await.map(|()| Presence::Missing);
        };
        let is_unchanged = snapshot.object.size == existing.object.size
            && (snapshot.manifest.is_none() || existing.manifest.is_some());
        if is_unchanged && self.options.compared.lock().contains(&snapshot.name) {
            return Ok(Presence::Present);
        }
        match compare(
            self.source,
            snapshot,
            self.target,
            existing,
            self.options.comparison,
        )
        .await?
        {
            None => {}
            Some(Difference::MissingManifest) => self.copy_manifest(snapshot, existing).await?,
            Some(difference) => {
                self.check_replaceable(snapshot, difference).await?;
                if difference != Difference::Manifest {
                    return Ok(Presence::Missing);
                }
                self.copy_manifest(snapshot, existing).await?;
                return Ok(Presence::Repaired);
            }
        }
        self.options.compared.lock().insert(snapshot.name.clone());
        Ok(Presence::Present)
    }

    async fn check_replaceable(&self, snapshot: &StoredSnapshot, difference: Difference) -> Result<()> {
        if !self.options.replace {
            return Err(difference.error(snapshot, self.target));
        }
        // The original may be the one that is damaged.
        prepare::prove_intact(self.source, snapshot).await?;
        warn!(name = %snapshot.name, "the target's snapshot or its manifest differs, replacing it");
        Ok(())
    }

    /// Deletes a manifest that the target has without its snapshot, if it differs from the original's. The new copy
    /// would fail its check against that manifest.
    async fn clear_orphan(&self, snapshot: &StoredSnapshot) -> Result<()> {
        let name = snapshot.name.clone().with_final(false);
        let Some(orphan) = self.orphans.iter().find(|orphan| orphan.snapshot == name) else {
            return Ok(());
        };
        let described = StoredSnapshot {
            manifest: Some(orphan.object.clone()),
            ..snapshot.clone()
        };
        if self.target.envelope(&described).await? == self.source.envelope(snapshot).await? {
            return Ok(());
        }
        self.check_replaceable(snapshot, Difference::Manifest).await?;
        self.target.delete(&orphan.object).await
    }

    /// Gives `existing` at the target the manifest of its original.
    async fn copy_manifest(&self, snapshot: &StoredSnapshot, existing: &StoredSnapshot) -> Result<()> {
        let envelope = self.source.envelope(snapshot).await?;
        if let Some(wrong) = &existing.manifest {
            self.target.delete(wrong).await?;
        }
        if let Some(envelope) = envelope.filter(|envelope| !envelope.is_empty()) {
            self.target.put_manifest(&snapshot.name, envelope).await?;
        }
        Ok(())
    }

    async fn send(&self, snapshot: &StoredSnapshot, prepared: PreparedSnapshot) -> Result<()> {
        let body = prepared.into_body(self.source, snapshot).await?;
        if let Some(replaced) = self.present.get(snapshot) {
            for object in replaced.manifest.iter().chain([&replaced.object]) {
                self.target.delete(object).await?;
            }
        }
        let observer = Arc::clone(&self.observer);
        let body = body.inspect(move |bytes| observer(CopyEvent::Sent(bytes.len() as u64)));
        let is_final = snapshot.name.is_final && self.options.keep_final;
        let stored = self
            .target
            .put(&snapshot.name.clone().with_final(is_final), body)
            .await;
        let stored = stored.map_err(|error| prepare::upload_error(error, snapshot))?;
        if self.options.comparison == Comparison::ReadBack {
            match compare(self.source, snapshot, self.target, &stored, Comparison::ReadBack).await? {
                // An upload returns no manifest if the target had the same one.
                None | Some(Difference::MissingManifest) => {
                    self.options.compared.lock().insert(snapshot.name.clone())
                }
                Some(difference) => return Err(difference.error(snapshot, self.target)),
            };
        }
        Ok(())
    }

    /// Records the failure of one snapshot. Returns errors that concern a whole store.
    fn fail(&mut self, snapshot: &StoredSnapshot, error: Error) -> Result<()> {
        if !matches!(
            error.kind(),
            ErrorKind::Corrupt
                | ErrorKind::SourceFailed
                | ErrorKind::NotFound
                | ErrorKind::AlreadyExists
                | ErrorKind::PayloadRejected
        ) {
            return Err(error);
        }
        warn!(name = %snapshot.name, %error, "not copied, nor is what follows in its chain");
        (self.observer)(CopyEvent::Failed(&snapshot.name, &error));
        self.summary.failed.push((snapshot.name.clone(), error));
        Ok(())
    }
}
