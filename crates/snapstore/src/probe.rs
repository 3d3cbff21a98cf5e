//! Shows that a store takes writes, without storing a snapshot.

use crate::{Body, Error, ErrorKind, Result, SnapshotStore};

impl SnapshotStore {
    /// Writes the object `probe-<name>`, reads it back, and deletes it. Returns why it stays, as in a bucket that locks its
    /// objects: backups work all the same. It lies beside `v2/`, so no listing of snapshots shows it.
    pub async fn probe(&self, name: &str) -> Result<Option<Error>> {
        self.check_secrets()?;
        let path = format!("probe-{name}");
        let written = match self.objects().put(&path, Body::from_bytes("probe")).await {
            // An earlier probe has left it. Stores check the right to write before they look for the object.
            Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Locked) => {
                return Ok(Some(error));
            }
            written => written?,
        };
        let read = self.digest(&written).await;
        let deleted = self.delete(&written).await;
        read.map(|_| deleted.err())
    }
}
