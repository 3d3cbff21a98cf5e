//! Syncs a file while it is written, so that the disk works beside the processor, and the last sync finds little to do.

use std::{
    fs::File,
    io,
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

const INTERVAL: Duration = Duration::from_millis(20);

/// Runs `write`. The kernel reports a failed write to one sync only, so the caller must not ignore the error of these.
pub(super) fn with_writeback<T>(file: &File, write: impl FnOnce() -> T) -> io::Result<T> {
    thread::scope(|scope| {
        let (writing, ended) = channel::<()>();
        let syncing = scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                file.sync_data()?;
            }
            Ok(())
        });
        let written = write();
        drop(writing);
        let synced = syncing.join().unwrap_or_else(|_| {
            Err(io::Error::other(
                "the thread that syncs the file to disk ended unexpectedly",
            ))
        });
        synced.map(|()| written)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_is_reported() {
        let device = File::open("/dev/null").unwrap();
        let error = with_writeback(&device, || thread::sleep(INTERVAL * 50)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
