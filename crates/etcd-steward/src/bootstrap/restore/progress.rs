//! Reports how far a restore is.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use etcd_backup::restore::RemoteChain;
use etcd_storage::assemble::Progress;
use tokio::{
    sync::watch,
    task::{JoinError, JoinHandle},
    time::timeout,
};

use crate::member::status::Status;

/// Reports at least this often: the engine reports nothing while it waits for a slow store.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Combines the progress of the download with that of the storage engine.
pub(super) struct RestoreProgress {
    status: Status,
    /// The revision of the state to restore.
    last_revision: i64,
    /// Size of all objects in bytes.
    size: u64,
    /// How many of those bytes have been downloaded.
    downloaded: Arc<AtomicU64>,
    engine: watch::Sender<Option<Progress>>,
}

impl RestoreProgress {
    pub(super) fn new(status: Status, last_revision: i64, chain: &RemoteChain) -> Self {
        Self {
            status,
            last_revision,
            size: chain.size,
            downloaded: Arc::clone(&chain.downloaded),
            engine: watch::Sender::new(None),
        }
    }

    /// Takes the progress of the engine, and reports.
    pub(super) fn update(&self, progress: Progress) {
        self.record(progress);
        self.report();
    }

    /// Takes the progress of the engine for a later report.
    pub(super) fn record(&self, progress: Progress) {
        self.engine.send_replace(Some(progress));
    }

    pub(super) async fn report_until_done<T>(&self, mut task: JoinHandle<T>) -> Result<T, JoinError> {
        loop {
            match timeout(REPORT_INTERVAL, &mut task).await {
                Ok(result) => return result,
                Err(_) => self.report(),
            }
        }
    }

    fn report(&self) {
        let downloaded = self.downloaded.load(Ordering::Relaxed).min(self.size);
        let percent = downloaded
            .saturating_mul(100)
            .checked_div(self.size)
            .unwrap_or(100);
        let engine = *self.engine.borrow();
        let engine = engine.map_or_else(String::new, |engine| {
            format!(
                "object {} of {}, revision {} of {}, ",
                engine.objects_done, engine.objects, engine.revision, self.last_revision
            )
        });
        let message = format!(
            "restoring: {engine}{} of {} KiB read",
            downloaded >> 10,
            self.size >> 10
        );
        self.status
            .set_progress(i32::try_from(percent).unwrap_or(100), &message);
    }
}
