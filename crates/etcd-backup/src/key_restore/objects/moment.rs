//! Finds the moment to restore in the backups, and reads its objects.

use std::{io, sync::Arc};

use etcd_storage::object::RestoreTarget;
use jiff::Timestamp;
use kube_objects::{
    DEFINITIONS, Registry, Selector,
    undelete::{Accident, Candidates, Impact, Stored},
};
use sha2::{Digest as _, Sha256};
use snapstore::SnapshotStore;
use tokio::task::spawn_blocking;

use crate::{
    key_restore::{
        KeyRestore, Mode, ProgressReporter,
        error::{KeyRestoreError, Searched},
        live::LiveKeys,
        site::Site,
        source::{self, Found, hash},
    },
    keys::{self, AccidentSearch, LogItem, Selection, Span, Values},
    restore::{Backups, Refusal, RestorePoint, Rules},
};

/// The objects of one revision.
pub(in crate::key_restore) struct Moment {
    pub(super) revision: i64,
    /// The last revision of the accident that follows the moment, or 0 while that goes on. `None` if the user has chosen the
    /// moment.
    pub(super) last_deletion: Option<i64>,
    pub(super) candidates: Candidates,
    pub(super) values: Arc<Values>,
    pub(super) warnings: Vec<String>,
    selector: Selector,
    /// A digest of the timeline, and of the names and revisions of the candidates.
    hasher: Sha256,
}

impl Moment {
    pub(super) async fn read(
        restore: &KeyRestore,
        selector: &Selector,
        live: &LiveKeys<'_>,
        progress: &ProgressReporter,
    ) -> Result<Self, KeyRestoreError> {
        let (site, mut selector) = (&restore.site, selector.clone().with_contents());
        if restore.consent.is_none() {
            Box::pin(site.catch_up(&selector, restore, live)).await?;
        }
        let mut rules = Box::pin(restore.rules(live)).await?;
        if selector.needs_definitions() {
            let folder = Selection::Prefix(selector.registry().folder(DEFINITIONS));
            for definition in Found::read(site, &folder, rules.clone(), progress).await?.keys {
                let (key, version) = definition?;
                selector.define(&key, &version.value);
            }
        }
        let Some(store) = site.store().filter(|_| restore.point == RestorePoint::Latest) else {
            let reader = Reader {
                site,
                selector,
                rules,
                progress,
            };
            return reader.read(reader.rules.clone(), None).await;
        };
        // The revisions in the log have to mean the same states when the values are read.
        rules.timeline = Backups::open(store, rules.clone())
            .await?
            .chosen_timeline()
            .await?;
        let reader = Reader {
            site,
            selector,
            rules,
            progress,
        };
        if let Some(consent) = &restore.consent {
            return reader
                .read_before(store, consent.source_revision, consent.last_deletion_revision)
                .await;
        }
        let moment = Box::pin(reader.find(store, None)).await?;
        // A finalizer may have held an object since before the changes that were searched. Its value says since when.
        match moment.candidates.earliest_mark() {
            Some(mark) => Box::pin(reader.find(store, Some(mark))).await,
            None => Ok(moment),
        }
    }

    pub(super) fn registry(&self) -> &Registry {
        self.selector.registry()
    }

    /// The keys of the candidates.
    pub(super) fn selection(&self) -> Selection {
        let values = Arc::clone(&self.values);
        Selection::filtered(self.registry().prefix(), move |key| values.contains(key))
    }

    /// Ties a consent to these objects of this timeline, and to the settings that they were shown with.
    pub(super) fn digest(&self, mode: Mode) -> String {
        let mut hasher = self.hasher.clone();
        hash(&mut hasher, self.selector.fingerprint().as_bytes(), mode as i64);
        hex::encode(hasher.finalize())
    }
}

struct Reader<'a> {
    site: &'a Site,
    selector: Selector,
    rules: Rules,
    progress: &'a ProgressReporter,
}

/// Why a log isn't read to its end.
enum Stop {
    Complete,
    Failed(Box<Refusal>),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(Box::new(refusal))
    }
}

impl Reader<'_> {
    /// Searches the history for the accident, at least back to the time that is `needed`.
    async fn find(
        &self,
        store: &Arc<SnapshotStore>,
        needed: Option<Timestamp>,
    ) -> Result<Moment, KeyRestoreError> {
        let search = AccidentSearch::new(self.selector.clone(), needed);
        let add = |search: &mut AccidentSearch, item| {
            search.add(&item);
            search.is_complete()
        };
        let selection = AccidentSearch::selection(&self.selector);
        let mut search = self
            .fold_log(store, selection, Span::default(), search, add)
            .await?;
        if let Some((selection, revision)) = search.lacking() {
            match Found::read(self.site, &selection, self.rules_at(revision), self.progress).await {
                Ok(found) => search.supply(found.keys)?,
                // The log may reach further back than any state. The deletions are then grouped by their times alone.
                Err(KeyRestoreError::Backups(refusal)) if refusal.is_permanent() => {}
                Err(error) => return Err(error),
            }
        }
        let searched = search.horizon().map_or(Searched::All, Searched::Since);
        let accidents = search.finish();
        let (accident, others) = accidents.choose()?.ok_or_else(|| KeyRestoreError::NoDeletion {
            searched,
            near_names: self.selector.near_names(),
        })?;
        let Accident {
            time,
            revision_before,
            last_revision,
            ..
        } = accident;
        let mut moment = self
            .read_before(store, revision_before, last_revision.unwrap_or(0))
            .await?;
        let undone = format!(
            "the restore undoes the deletion that began at {time:.0}, after revision {revision_before}"
        );
        moment.warnings.splice(..0, [undone].into_iter().chain(others));
        Ok(moment)
    }

    /// Reads the moment before an accident. `last` is the accident's last revision, or 0 while it goes on.
    async fn read_before(
        &self,
        store: &Arc<SnapshotStore>,
        revision: i64,
        last: i64,
    ) -> Result<Moment, KeyRestoreError> {
        let span = Span {
            since: RestoreTarget::Revision(revision),
            until: RestoreTarget::Revision(last),
        };
        let add = |impact: &mut Impact, item| {
            if let LogItem::Change(entry) = item {
                impact.add(
                    &entry.key,
                    (!entry.is_deletion).then_some(&entry.value),
                    entry.revision,
                );
            }
            false
        };
        let mut impact = None;
        if last > 0 {
            // Other API servers store the objects of the same namespaces below other prefixes.
            let all = Selection::Prefix(Vec::new());
            impact = Some(self.fold_log(store, all, span, Impact::default(), add).await?);
        }
        let moment = self.read(self.rules_at(revision), impact).await?;
        Ok(Moment {
            last_deletion: Some(last),
            ..moment
        })
    }

    fn rules_at(&self, revision: i64) -> Rules {
        Rules {
            point: RestorePoint::Revision(revision),
            ..self.rules.clone()
        }
    }

    /// Passes the items of a log to `add`, until that returns true.
    async fn fold_log<T: Send + 'static>(
        &self,
        store: &Arc<SnapshotStore>,
        selection: Selection,
        span: Span,
        mut state: T,
        add: fn(&mut T, LogItem) -> bool,
    ) -> Result<T, KeyRestoreError> {
        let (mut query, _stop_on_drop) = source::query(self.site, selection, self.progress);
        query.options.logs_values = true;
        let (store, rules) = (Arc::clone(store), self.rules.clone());
        let read = spawn_blocking(move || {
            let mut each = |item| {
                if add(&mut state, item) {
                    Err(Stop::Complete)
                } else {
                    Ok(())
                }
            };
            match keys::log(&store, rules, span, &query, &mut each) {
                Ok(()) | Err(Stop::Complete) => Ok(state),
                Err(Stop::Failed(refusal)) => Err(source::reader_error(*refusal)),
            }
        });
        read.await.map_err(io::Error::from)?
    }

    /// Reads all objects of a point, because any of them may belong to a selected one, and keeps the candidates.
    async fn read(&self, rules: Rules, impact: Option<Impact>) -> Result<Moment, KeyRestoreError> {
        let (selector, filter) = (self.selector.clone(), self.selector.clone());
        let selection = Selection::filtered(selector.registry().prefix(), move |key| {
            Candidates::concerns(&filter, key)
        });
        let Found {
            mut keys,
            revision,
            timeline,
            warnings,
        } = Found::read(self.site, &selection, rules, self.progress).await?;
        let (query, _stop_on_drop) = source::query(self.site, selection, self.progress);
        let read = spawn_blocking(move || {
            let mut candidates = Candidates::new(selector.clone(), revision, impact);
            while candidates.needs_pass() {
                keys.rewind()?;
                for entry in &mut keys {
                    let (key, version) = entry?;
                    candidates.offer(Stored {
                        key: &key,
                        value: &version.value,
                        create_revision: version.create_revision,
                        mod_revision: version.mod_revision,
                        has_lease: version.lease != 0,
                    })?;
                }
            }
            if candidates.is_empty() {
                return Err(KeyRestoreError::NoObjects {
                    revision,
                    near_names: selector.near_names(),
                });
            }
            let mut hasher = Sha256::new();
            hash(&mut hasher, timeline.unwrap_or_default().as_bytes(), 0);
            let values = keys.keep(&query.options, candidates.bytes(), |key, version| {
                let is_candidate = candidates.contains(key);
                if is_candidate {
                    hash(&mut hasher, key, version.mod_revision);
                }
                is_candidate
            });
            let values = Arc::new(values.map_err(|error| source::reader_error(error.into()))?);
            Ok(Moment {
                revision,
                last_deletion: None,
                candidates,
                values,
                warnings,
                selector,
                hasher,
            })
        });
        read.await.map_err(io::Error::from)?
    }
}
