//! Verifies one snapshot: reads it to its end, and checks its hash, its content, and that the content is what
//! the name says.

use std::sync::Arc;

use etcd_storage::{
    full::{self, Scanner},
    object::Object,
    verify,
};
use service::error_chain;
use snapstore::{ErrorKind, SnapshotKind, SnapshotStore, StoredSnapshot};
use tokio::{runtime::Handle, task::JoinError};

use crate::snapshot::{ManifestError, check_manifest, object};

/// The result of verifying a snapshot.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It has all revisions up to `revision`. `warning`: what is wrong with it without a loss of data.
    Intact { revision: i64, warning: Option<String> },
    /// It isn't what was written, or not what its name says.
    Damaged { reason: String },
    /// It couldn't be read, which says nothing about it. `cause`: the store's error, if there was one.
    Unknown {
        reason: String,
        cause: Option<ErrorKind>,
    },
}

impl From<JoinError> for Verdict {
    fn from(error: JoinError) -> Self {
        Self::Unknown {
            reason: format!("the check broke off: {error}"),
            cause: None,
        }
    }
}

impl Verdict {
    /// Whether it is intact; `None` if it couldn't be read.
    pub fn is_intact(&self) -> Option<bool> {
        match self {
            Self::Intact { .. } => Some(true),
            Self::Damaged { .. } => Some(false),
            Self::Unknown { .. } => None,
        }
    }
}

/// Verifies a stored snapshot, its manifest first. Fails only if the check panics or the runtime shuts down.
pub async fn verify_snapshot(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
    runtime: &Handle,
) -> Result<Verdict, JoinError> {
    let manifest = match check_manifest(store, stored).await {
        Ok(manifest) => manifest,
        Err(ManifestError::Rejected(reason)) => return Ok(Verdict::Damaged { reason }),
        Err(ManifestError::Store(error)) => {
            let reason = error_chain(&error);
            return Ok(Verdict::Unknown {
                reason,
                cause: Some(error.kind()),
            });
        }
    };
    let object = object(store, stored, manifest, runtime, &Arc::default());
    let kind = stored.name.kind;
    tokio::task::spawn_blocking(move || verify_object(&object, kind)).await
}

fn verify_object(object: &Object, kind: SnapshotKind) -> Verdict {
    let error = match read(object, kind) {
        Ok((revision, warning)) => return Verdict::Intact { revision, warning },
        Err(error) => error,
    };
    let reason = error_chain(&error);
    let is_scratch = matches!(error, verify::Error::Full(full::Error::TemporaryFile(_)));
    let cause = ErrorKind::of_cause(&error);
    if is_scratch || cause.is_some_and(|kind| kind != ErrorKind::Corrupt) {
        Verdict::Unknown { reason, cause }
    } else {
        Verdict::Damaged { reason }
    }
}

/// Returns the last revision, and warnings.
fn read(object: &Object, kind: SnapshotKind) -> Result<(i64, Option<String>), verify::Error> {
    let source = (object.open)().map_err(verify::Error::Read)?;
    match kind {
        SnapshotKind::Full => {
            let found = verify::full(source, Scanner::new(), object.last)?;
            Ok((found.revision, found.warnings.text()))
        }
        SnapshotKind::Delta => Ok((verify::delta(source, object.start, object.last)?, None)),
    }
}
