//! Reads the selected keys from the backups, in batches.

use std::{io, ops::ControlFlow, sync::Arc};

use etcd_storage::object::RestoreTarget;
use sha2::{Digest as _, Sha256};
use tokio::task::spawn_blocking;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    batch::Batch,
    error::KeyRestoreError,
    limits::Limits,
    site::Site,
    verdict::{Entry, Mode},
};
use crate::{
    key_restore::ProgressReporter,
    keys::{self, KeySource, Keys, Query, Selection},
    restore::{Backups, Refusal, RestorePoint, Rules},
};

pub(super) struct Source {
    /// The reader of the keys. It is `None` while a blocking thread has it.
    keys: Option<Keys>,
    /// The key that didn't fit into the last batch.
    next: Option<Entry>,
    /// The revision to which the restore point was resolved.
    pub(super) revision: i64,
    pub(super) warnings: Vec<String>,
    /// A digest of the timeline, and of the names and revisions of all keys that were read.
    hasher: Sha256,
}

/// Keys that were read and verified.
pub(super) struct Found {
    pub(super) keys: Keys,
    pub(super) revision: i64,
    pub(super) timeline: Option<String>,
    pub(super) warnings: Vec<String>,
}

impl Found {
    /// Reads and verifies the snapshots that lead to the point of the `rules`.
    pub(super) async fn read(
        site: &Site,
        selection: &Selection,
        rules: Rules,
        progress: &ProgressReporter,
    ) -> Result<Self, KeyRestoreError> {
        let point = rules.point.clone();
        let (query, _stop_on_drop) = query(site, selection.clone(), progress);
        let store = match &site.source {
            KeySource::Store(store) => store,
            KeySource::File(file) => {
                let target = match point {
                    RestorePoint::Revision(revision) => RestoreTarget::Revision(revision),
                    _ => RestoreTarget::Latest,
                };
                let keys = query.state(file.chain()?, target).await?;
                return Ok(Self {
                    revision: keys.revision(),
                    timeline: None,
                    warnings: Vec::new(),
                    keys,
                });
            }
        };
        let mut backups = Backups::open(store, rules).await?;
        let (plan, keys) = keys::at(&mut backups, &query).await.map_err(reader_error)?;
        Ok(Self {
            warnings: keys::caveats(&backups, &point, &plan, keys.revision()),
            revision: keys.revision(),
            timeline: plan.cluster_id().map(str::to_owned),
            keys,
        })
    }
}

impl Source {
    pub(super) async fn new(found: Found) -> io::Result<Self> {
        let mut keys = found.keys;
        let hashed = spawn_blocking(move || {
            let mut hasher = Sha256::new();
            keys.rewind()?;
            // The digest covers the revision instead of the value. With a hash of the value, whoever can read the task
            // could guess a short secret.
            for entry in &mut keys {
                let (key, version) = entry?;
                hash(&mut hasher, &key, version.mod_revision);
            }
            io::Result::Ok((keys, hasher))
        });
        let (keys, mut hasher) = hashed.await??;
        hash(&mut hasher, found.timeline.unwrap_or_default().as_bytes(), 0);
        Ok(Self {
            keys: Some(keys),
            next: None,
            revision: found.revision,
            warnings: found.warnings,
            hasher,
        })
    }

    /// Ties a consent to these keys of this timeline, and to the settings that they were shown with.
    pub(super) fn digest(&self, selection: &Selection, mode: Mode) -> String {
        let suffix: &[u8] = if matches!(selection, Selection::Key(_)) {
            b"\0single"
        } else {
            b""
        };
        let mut hasher = self.hasher.clone();
        hash(&mut hasher, &[selection.prefix(), suffix].concat(), mode as i64);
        hex::encode(hasher.finalize())
    }

    fn take_keys(&mut self) -> io::Result<Keys> {
        self.keys.take().ok_or_else(|| io::ErrorKind::Interrupted.into())
    }

    /// The next keys for one transaction, or a single one that is larger. `None` after the last.
    pub(super) async fn next_batch(&mut self, limits: Limits) -> io::Result<Option<Vec<Entry>>> {
        let mut keys = self.take_keys()?;
        let mut batch = Batch::default();
        if let Some(entry) = self.next.take() {
            batch.push(entry);
        }
        let read = spawn_blocking(move || {
            while let Some((key, version)) = keys.next().transpose()? {
                let entry = Entry {
                    key,
                    stored: Some(version),
                };
                if !batch.has_room_for(&entry, limits) {
                    return io::Result::Ok((keys, batch, Some(entry)));
                }
                batch.push(entry);
            }
            Ok((keys, batch, None))
        });
        let (keys, batch, next) = read.await??;
        (self.keys, self.next) = (Some(keys), next);
        Ok(Some(batch.into_entries()).filter(|entries| !entries.is_empty()))
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.next = None;
        self.keys.as_mut().map_or(Ok(()), Keys::rewind)
    }
}

pub(super) fn hash(hasher: &mut Sha256, bytes: &[u8], number: i64) {
    hasher.update((bytes.len() as u64).to_be_bytes());
    hasher.update(bytes);
    hasher.update(number.to_be_bytes());
}

/// Builds a query that is canceled when the guard is dropped.
pub(super) fn query(site: &Site, selection: Selection, progress: &ProgressReporter) -> (Query, DropGuard) {
    let mut query = Query::new(selection, site.temp.clone());
    query.options.scratch_limit = site.spare_bytes();
    let (stop, progress) = (CancellationToken::new(), progress.clone());
    let stop_on_drop = stop.clone().drop_guard();
    query.on_progress = Arc::new(move |read| {
        if stop.is_cancelled() {
            return ControlFlow::Break(());
        }
        progress.report(
            "reading the backups",
            read.done.cast_signed(),
            read.total.cast_signed(),
            "bytes",
        );
        ControlFlow::Continue(())
    });
    (query, stop_on_drop)
}

/// Converts an error of a [`query`]. A full volume gets an error of its own, because a retry doesn't help.
pub(super) fn reader_error(refusal: Refusal) -> KeyRestoreError {
    if file_system::space::ran_out_of_space(&refusal) {
        return Refusal::VolumeTooSmall("a copy of the backups beside the database".to_owned()).into();
    }
    refusal.into()
}
