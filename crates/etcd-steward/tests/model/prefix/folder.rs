//! A prefix in a bucket. Its snapshots have real names and manifests, and stand for states of the model.

use std::{cell::RefCell, collections::BTreeMap, fmt, rc::Rc, sync::Arc};

use anyhow::{Context as _, Result};
use etcd_backup::restore::{Backups, Refusal, RestorePoint, Rules};
use snapstore::{
    Body, ObjectStore, SnapshotKind, SnapshotName, SnapshotStore,
    manifest::{Keyring, SnapshotMetadata},
};

use super::{bucket::Bucket, content};
use crate::{state::State, store::state_of};

pub(crate) struct Folder {
    pub(crate) bucket: Arc<Bucket>,
    /// All snapshots that were ever taken. The folders of one life share them, because copies keep their names.
    taken: Rc<RefCell<BTreeMap<SnapshotName, Rc<Taken>>>>,
}

/// The truth about a snapshot.
pub(crate) struct Taken {
    pub(crate) name: SnapshotName,
    pub(crate) last: Rc<State>,
    /// The true time.
    pub(crate) at: i64,
    pub(super) metadata: SnapshotMetadata,
}

impl Taken {
    pub(crate) fn path(&self) -> String {
        format!("v2/{}", self.name)
    }

    pub(crate) fn manifest_path(&self) -> String {
        if self.name.is_packed {
            self.path()
        } else {
            format!("v2/Manifest-{}", self.name)
        }
    }
}

impl Folder {
    pub(crate) fn new(is_large: bool) -> Self {
        Self {
            bucket: Arc::new(Bucket::new(is_large)),
            taken: Rc::default(),
        }
    }

    /// An empty folder that can take copies of this one's snapshots.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            taken: Rc::clone(&self.taken),
            ..Self::new(self.bucket.is_large)
        }
    }

    /// The store as a process sees it that has just started.
    pub(crate) fn open(&self, keyring: &Keyring) -> Arc<SnapshotStore> {
        let objects = Arc::clone(&self.bucket) as Arc<dyn ObjectStore>;
        Arc::new(SnapshotStore::new(objects, keyring.clone()))
    }

    pub(crate) fn taken(&self, name: &SnapshotName) -> Rc<Taken> {
        Rc::clone(&self.taken.borrow()[name])
    }

    /// The snapshot that is at this path, or whose manifest is.
    pub(crate) fn taken_at(&self, path: &str) -> Option<Rc<Taken>> {
        let name = path.trim_start_matches("v2/").trim_start_matches("Manifest-");
        Some(self.taken(&name.parse().ok()?))
    }

    /// The snapshots that are here with their manifests, in the order of their revisions.
    pub(crate) fn complete(&self) -> Vec<Rc<Taken>> {
        let is_here =
            |taken: &&Rc<Taken>| self.bucket.has(&taken.path()) && self.bucket.has(&taken.manifest_path());
        self.taken.borrow().values().filter(is_here).cloned().collect()
    }

    /// Whether an earlier cluster has shown that it lives, so that the steward of this timeline has stopped.
    pub(super) fn is_outlived(&self, id: &str) -> bool {
        let taken = self.taken.borrow();
        taken.values().any(|taken| taken.metadata.outlives.contains(id))
    }

    /// Whether a snapshot of the state's cluster has this state or an earlier one. Writes before the first snapshot are lost.
    pub(super) fn has_revision_of(&self, state: &Rc<State>) -> bool {
        self.taken
            .borrow()
            .values()
            .any(|taken| state.includes(&taken.last))
    }

    /// Whether the complete snapshots that were taken from `since` on form a chain to this state.
    pub(crate) fn reaches(&self, state: &Rc<State>, since: i64) -> bool {
        let mut own = self.complete();
        own.retain(|taken| taken.last.cluster == state.cluster && taken.at >= since);
        let (fulls, deltas): (Vec<_>, Vec<_>) = own
            .iter()
            .partition(|taken| taken.name.kind == SnapshotKind::Full);
        let base = fulls.iter().rfind(|full| state.includes(&full.last));
        base.is_some_and(|base| {
            let extend = |end: i64, delta: &&Rc<Taken>| {
                let follows = delta.name.start_revision <= end + 1;
                if follows {
                    end.max(delta.name.last_revision)
                } else {
                    end
                }
            };
            deltas.iter().fold(base.last.revision, extend) >= state.revision
        })
    }

    pub(super) async fn put(
        &self,
        store: &SnapshotStore,
        name: SnapshotName,
        metadata: SnapshotMetadata,
        last: &Rc<State>,
        now: i64,
    ) -> Result<()> {
        let taken = Taken {
            name: name.clone(),
            last: Rc::clone(last),
            at: now,
            metadata: metadata.clone(),
        };
        self.taken.borrow_mut().insert(name.clone(), Rc::new(taken));
        let body = Body::from_bytes(content::of(&name, last)).with_metadata(move || metadata);
        store.put(&name, body).await?;
        Ok(())
    }

    /// The state that a restore gives. The inner error is a refusal by Druid, the outer one a violated invariant.
    pub(crate) async fn restore(
        &self,
        keyring: &Keyring,
        rules: Rules,
    ) -> Result<Result<Rc<State>, Refusal>> {
        let is_default = rules.point == RestorePoint::Latest && !rules.has_consent;
        let planned = async {
            let mut backups = Backups::open(&self.open(keyring), rules).await?;
            let plan = backups.plan().await?;
            if is_default && let Some(collapse) = backups.collapse(&plan).await? {
                return Err(Refusal::Collapsed(Box::new(collapse)));
            }
            Ok(plan)
        };
        let plan = match Box::pin(planned).await {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let taken = self.taken.borrow();
        let state = state_of(&plan, |name| &taken[name].last)?;
        Ok(Ok(state.context("a plan lacks its target")?))
    }
}

/// The objects, the oldest first, and the cluster of each snapshot.
impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for path in self.bucket.paths() {
            write!(f, "\n    {path}")?;
            if let Some(taken) = self.taken_at(&path) {
                write!(f, " of {:x}", taken.last.cluster)?;
            }
        }
        Ok(())
    }
}
