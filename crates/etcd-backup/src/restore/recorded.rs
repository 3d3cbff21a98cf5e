//! What the members have recorded about their backups. Whoever can write to the store can remove the newest snapshots, or
//! put those of another Etcd there, and leave a chain without a fault. The records are beyond their reach.

use std::ops::Range;

use snapstore::manifest::Manifest;

/// By default nothing is recorded, and all backups match.
#[derive(Debug, Clone, Default)]
pub struct Recorded {
    pub last_stored: Option<LastStored>,
    pub owner: Option<Owner>,
    /// Revisions that a rewind or a recovery has given up. Backups that end among them are refused in any case.
    pub abandoned: Option<Range<i64>>,
    /// Whether a mismatch is refused. Otherwise the plan only names it: it also follows from a switch to the second
    /// store, and from taking backups out of use.
    pub is_strict: bool,
}

/// How far the backups have reached.
#[derive(Debug, Clone)]
pub struct LastStored {
    /// The snapshot, as messages call it.
    pub snapshot: String,
    pub revision: i64,
}

/// The Etcd that the backups should be of.
#[derive(Debug, Clone, Default)]
pub struct Owner {
    pub uid: String,
    /// Its namespace and name, which backups from before its creation should have too.
    pub name: String,
    /// The clusters that its members were last in.
    pub clusters: Vec<String>,
    /// The full snapshots that its members have last continued.
    pub fulls: Vec<String>,
    /// Whether any of its members has ever run etcd.
    pub has_run: bool,
}

/// Why the backups in the store may not be the right ones.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error(
        "a restore would end at revision {found}, but the members had stored {snapshot}, up to revision {recorded}"
    )]
    Behind {
        found: i64,
        recorded: i64,
        snapshot: String,
    },
    #[error(
        "the backups end at revision {found}, but a rewind or a recovery has given up all after revision {kept}, and the \
         cluster that it made has stored no snapshot"
    )]
    Abandoned { found: i64, kept: i64 },
    #[error("{snapshot} was signed for another Etcd, {owner}")]
    Foreign { snapshot: String, owner: String },
}

impl Mismatch {
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Behind { .. } | Self::Abandoned { .. } => "BackupsBehind",
            Self::Foreign { .. } => "ForeignBackups",
        }
    }
}

impl Recorded {
    /// Compares data with the records. `end`: its last revision, unless an earlier state was asked for. `signed`: the
    /// manifest of its full snapshot, if that is signed. Returns a mismatch that is only worth a warning.
    pub fn compare(&self, end: Option<i64>, signed: Option<&Manifest>) -> Result<Option<Mismatch>, Mismatch> {
        if let Some((found, abandoned)) = end.zip(self.abandoned.as_ref())
            && abandoned.contains(&found)
        {
            let kept = abandoned.start - 1;
            return Err(Mismatch::Abandoned { found, kept });
        }
        let foreign = signed.and_then(|full| {
            Some(Mismatch::Foreign {
                owner: self.owner.as_ref()?.other_owner(full)?,
                snapshot: full.snapshot.clone(),
            })
        });
        let unreached = end
            .zip(self.last_stored.as_ref())
            .filter(|(found, last)| *found < last.revision);
        let behind = unreached.map(|(found, last)| Mismatch::Behind {
            found,
            recorded: last.revision,
            snapshot: last.snapshot.clone(),
        });
        match foreign.or(behind) {
            Some(mismatch) if self.is_strict => Err(mismatch),
            mismatch => Ok(mismatch),
        }
    }
}

impl Owner {
    fn other_owner(&self, full: &Manifest) -> Option<String> {
        let metadata = &full.metadata;
        // An Etcd that was created again, on its volumes or from its backups, goes on with a chain of the earlier one.
        let continues = metadata
            .cluster_id
            .as_ref()
            .is_some_and(|id| self.clusters.contains(id))
            || self
                .fulls
                .iter()
                .any(|name| name.trim_end_matches(".final") == full.snapshot);
        if metadata.etcd_uid.as_ref() == Some(&self.uid) || continues {
            return None;
        }
        if self.has_run {
            let name = metadata.etcd.as_deref().unwrap_or("the one");
            return Some(format!("{name} with cluster {}", metadata.cluster_id.as_ref()?));
        }
        metadata.etcd.clone().filter(|name| *name != self.name)
    }
}
