use std::ops::ControlFlow;

use super::error::Error;

/// How much of a chain has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Snapshots that are complete.
    pub objects_done: usize,
    /// Snapshots in the chain: the base and the deltas.
    pub objects: usize,
    /// Uncompressed bytes that were read so far, in all passes.
    pub bytes: u64,
    /// Last revision that was read; 0 while the base is read.
    pub revision: i64,
}

/// Called every few MiB and after every snapshot. The work stops when it returns `Break`.
pub type OnProgress<'a> = &'a mut dyn FnMut(Progress) -> ControlFlow<()>;

/// Counts what was read, and calls the caller's [`OnProgress`].
pub(super) struct ProgressReporter<'a, 'b> {
    progress: Progress,
    /// Bytes at the last call.
    reported_bytes: u64,
    on_progress: &'a mut OnProgress<'b>,
}

impl<'a, 'b> ProgressReporter<'a, 'b> {
    /// Bytes between two calls.
    const STEP: u64 = 4 << 20;

    pub(super) fn new(objects: usize, on_progress: &'a mut OnProgress<'b>) -> Self {
        Self {
            progress: Progress {
                objects,
                ..Progress::default()
            },
            reported_bytes: 0,
            on_progress,
        }
    }

    /// Uncompressed bytes that were read so far.
    pub(super) fn bytes(&self) -> u64 {
        self.progress.bytes
    }

    pub(super) fn reach(&mut self, revision: i64) {
        self.progress.revision = self.progress.revision.max(revision);
    }

    pub(super) fn add_bytes(&mut self, bytes: u64) -> Result<(), Error> {
        self.progress.bytes += bytes;
        if self.progress.bytes - self.reported_bytes >= Self::STEP {
            self.report()
        } else {
            Ok(())
        }
    }

    pub(super) fn object_done(&mut self, revision: i64) -> Result<(), Error> {
        self.progress.objects_done += 1;
        self.progress.revision = revision;
        self.report()
    }

    fn report(&mut self) -> Result<(), Error> {
        self.reported_bytes = self.progress.bytes;
        match (self.on_progress)(self.progress) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(Error::Stopped),
        }
    }
}
