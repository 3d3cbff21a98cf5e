//! Decides whether a volume belongs to this member, by the file `identity.json` on it. That file also records the
//! cluster that the member was last in. See docs/design/0005-member-startup.md#the-volume-must-belong-to-the-member.
//!
//! # Invariants
//!
//! - The steward writes nothing to another member's volume. It may have that member's only data, and an etcd started on
//!   it would run under that member's ID.
//! - A cluster ID counts only for the Etcd, by UID, that has recorded it. The lineage outlives the Etcd, so that the
//!   data of a replaced cluster is still recognized.
//! - Only valid names and IDs from the file are shown to users. etcd's container can write to the volume, and could
//!   otherwise have the steward publish a secret.
//!
//! # Example
//!
//! A volume names the member main-1 of the Etcd `lab/main`, with the UID `u1` and the cluster `a1`. If main-2 mounts
//! it, the result is [`ClaimedBy::Other`], and main-2 refuses to start. If the Etcd is deleted and created again with
//! the UID `u2`, its main-1 finds [`ClaimedBy::Predecessor`]. It may use the volume, but `a1` doesn't count as its
//! recorded cluster, so the bootstrap treats the data as inherited, and compares it with the backups.

use std::{io, path::Path};

use etcd_launcher::files;
use etcd_storage::safe_path::SafePath;
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use snapstore::lineage::Lineage;

use super::VolumeError;
use crate::compat;

const FILE: &str = "identity.json";
/// Written by etcd-backup-restore; contains only the namespace.
const SAFE_GUARD: &str = "safe_guard";
/// In bytes, for both files. Kubernetes limits each name to 253.
const MAX_SIZE: u64 = 4096;

/// The member that a volume belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// Namespace of the Etcd.
    pub namespace: String,
    /// Name of the Etcd.
    pub etcd: String,
    /// UID of the Etcd. An Etcd that is deleted and created again under the same name takes over its volumes.
    pub uid: String,
    /// Name of the member.
    pub member: String,
    /// ID, in hexadecimal, of the etcd cluster that the member was last in. It isn't compared: a restore
    /// makes a new cluster.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The cluster of the database from which a restore has made `cluster_id`. If the restore was interrupted before
    /// its data was in place, the data directory still belongs to this cluster.
    #[serde(rename = "previousClusterID", default, skip_serializing_if = "Option::is_none")]
    pub previous_cluster_id: Option<String>,
    /// The cluster's ID, and those of the clusters that it has replaced. Unlike the two fields above, the lineage is
    /// kept when another Etcd inherits the volume.
    #[serde(default, skip_serializing_if = "Lineage::replaces_nothing")]
    pub lineage: Lineage,
    /// What `lineage` was before a restore. It counts again if the restore is given up before its data is in place.
    #[serde(default, skip_serializing_if = "Lineage::replaces_nothing")]
    pub previous_lineage: Lineage,
}

/// Who has used a volume before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimedBy {
    Nobody,
    ThisMember,
    /// The member of the same name of an earlier Etcd of the same name.
    Predecessor,
    /// Another member, as described by the text.
    Other(String),
}

impl Identity {
    /// Compares the identity on the volume with this one. Writes nothing.
    pub fn claimed_by(&self, volume: &Path) -> Result<ClaimedBy, VolumeError> {
        let Some(found) = Self::read(volume)? else {
            return self.check_safe_guard(volume);
        };
        let same =
            (&found.namespace, &found.etcd, &found.member) == (&self.namespace, &self.etcd, &self.member);
        Ok(if same && found.uid == self.uid {
            ClaimedBy::ThisMember
        } else if same {
            ClaimedBy::Predecessor
        } else {
            ClaimedBy::Other(format!(
                "member {} of Etcd {}/{}",
                found.member, found.namespace, found.etcd
            ))
        })
    }

    /// The identity on the volume, whoever has written it.
    pub fn read(volume: &Path) -> Result<Option<Self>, VolumeError> {
        let file = volume.join(FILE);
        match SafePath::new(volume, FILE).read(MAX_SIZE) {
            Ok(text) => match serde_json::from_slice(&text) {
                Ok(found) if Self::is_valid(&found) => Ok(Some(found)),
                // Not the parser's error: it quotes the file, which may be a link to a secret.
                _ => Err(VolumeError::at("parse", &file)(io::Error::other(
                    "the file isn't in the format that a steward writes",
                ))),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(VolumeError::at("read", &file)(error)),
        }
    }

    /// The values are shown to users, so nothing but names and IDs is accepted.
    fn is_valid(&self) -> bool {
        let is_id =
            |id: &String| (1..=16).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let names = [&self.namespace, &self.etcd, &self.member];
        let mut ids = self.cluster_id.iter().chain(&self.previous_cluster_id);
        names.into_iter().all(|name| is_name(name)) && ids.all(is_id)
    }

    /// ID of the cluster that this member was last in. A predecessor's doesn't count.
    pub fn recorded_cluster(&self, volume: &Path) -> Result<Option<String>, VolumeError> {
        Ok(self.recorded(volume)?.cluster_id)
    }

    /// This identity with the clusters that are recorded on the volume. Of another Etcd's record, only the lineage is
    /// kept.
    pub fn recorded(&self, volume: &Path) -> Result<Self, VolumeError> {
        Ok(match Self::read(volume)? {
            Some(found) if (&found.uid, &found.member) == (&self.uid, &self.member) => found,
            Some(found) => Self {
                lineage: found.known_lineage(),
                ..self.clone()
            },
            None => self.clone(),
        })
    }

    /// The recorded lineage or, if the file has none, the one that follows from its cluster IDs.
    pub fn known_lineage(&self) -> Lineage {
        if self.lineage.replaces_nothing() {
            compat::lineage_of_volume(self.cluster_id.as_deref(), self.previous_cluster_id.as_deref())
        } else {
            self.lineage.clone()
        }
    }

    /// Checks a volume that etcd-backup-restore may have used.
    fn check_safe_guard(&self, volume: &Path) -> Result<ClaimedBy, VolumeError> {
        let file = volume.join(SAFE_GUARD);
        match SafePath::new(volume, SAFE_GUARD).read_text(MAX_SIZE) {
            Ok(namespace) if namespace.trim() == self.namespace => Ok(ClaimedBy::Nobody),
            Ok(namespace) if is_name(namespace.trim()) => Ok(ClaimedBy::Other(format!(
                "an Etcd in namespace {}",
                namespace.trim()
            ))),
            Ok(_) => Ok(ClaimedBy::Other(format!(
                "an unknown Etcd (the file {SAFE_GUARD} on the volume should contain that Etcd's namespace, \
                 but doesn't)"
            ))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ClaimedBy::Nobody),
            Err(error) => Err(VolumeError::at("read", &file)(error)),
        }
    }

    /// Marks the volume as this member's, and keeps the cluster ID that this member has recorded there.
    pub fn claim(&self, volume: &Path) -> Result<(), VolumeError> {
        let claimed = self.recorded(volume)?;
        // An unchanged file isn't written again, so that intact data can start on a full volume. A read-only volume
        // still has to fail here, because etcd can't run on it.
        if Self::read(volume)?.as_ref() == Some(&claimed) {
            let writable = access(volume, AccessFlags::W_OK).map_err(io::Error::from);
            return writable.map_err(VolumeError::at("write to", volume));
        }
        claimed.write(volume)
    }

    /// Records the cluster that the member is in.
    pub fn record_cluster(&self, volume: &Path, lineage: &Lineage) -> Result<(), VolumeError> {
        let recorded = self.recorded(volume)?;
        if recorded.cluster_id.is_some() && recorded.known_lineage() == *lineage {
            return Ok(());
        }
        self.in_cluster(lineage).write(volume)
    }

    /// Records the cluster that a restore has made, before its data replaces that of the cluster `previous`.
    pub fn record_restored_cluster(
        &self,
        volume: &Path,
        lineage: &Lineage,
        previous: Option<&str>,
    ) -> Result<(), VolumeError> {
        let recorded = Self {
            previous_cluster_id: previous.map(str::to_owned),
            previous_lineage: self.recorded(volume)?.known_lineage(),
            ..self.in_cluster(lineage)
        };
        recorded.write(volume)
    }

    fn in_cluster(&self, lineage: &Lineage) -> Self {
        Self {
            cluster_id: lineage.cluster().map(str::to_owned),
            lineage: lineage.clone(),
            ..self.clone()
        }
    }

    /// Replaces what is recorded on the volume.
    pub fn write(&self, volume: &Path) -> Result<(), VolumeError> {
        let text = serde_json::to_vec(self).map_err(io::Error::from);
        let file = volume.join(FILE);
        text.and_then(|text| files::replace(&file, &text))
            .map_err(VolumeError::at("write", &file))
    }
}

/// Whether a text has the form of a Kubernetes object's name.
fn is_name(text: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
    (1..=253).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};
    use testkit::small_volume::SmallVolume;

    use super::*;

    fn identity(member: &str, uid: &str) -> Identity {
        Identity {
            namespace: "lab".into(),
            etcd: "t1".into(),
            uid: uid.into(),
            member: member.into(),
            ..Identity::default()
        }
    }

    #[test]
    fn claiming_keeps_the_recorded_cluster_of_this_etcd_only() {
        let volume = tempfile::tempdir().unwrap();
        let own = identity("t1-1", "a");
        assert_eq!(own.recorded_cluster(volume.path()).unwrap(), None);
        own.claim(volume.path()).unwrap();
        own.record_cluster(volume.path(), &Lineage::of("abc", []))
            .unwrap();
        own.claim(volume.path()).unwrap();
        assert_eq!(own.claimed_by(volume.path()).unwrap(), ClaimedBy::ThisMember);
        assert_eq!(
            own.recorded_cluster(volume.path()).unwrap().as_deref(),
            Some("abc")
        );
        let restored = Lineage::from_iter(["def", "abc"]);
        own.record_cluster(volume.path(), &restored).unwrap();
        assert_eq!(
            own.recorded_cluster(volume.path()).unwrap().as_deref(),
            Some("def")
        );

        let successor = identity("t1-1", "b");
        assert_eq!(successor.recorded_cluster(volume.path()).unwrap(), None);
        successor.claim(volume.path()).unwrap();
        assert_eq!(successor.recorded(volume.path()).unwrap().lineage, restored);
        assert_eq!(own.recorded_cluster(volume.path()).unwrap(), None);
    }

    #[test]
    fn the_claim_outlasts_a_lack_of_room_on_a_small_volume() {
        let volume = SmallVolume::mount(4 << 20);
        let own = identity("t1-1", "a");
        own.claim(volume.path()).unwrap();
        SmallVolume::fill(&volume.path().join("data"));
        own.claim(volume.path()).unwrap();
        let error = identity("t1-1", "b")
            .claim(volume.path())
            .unwrap_err()
            .to_string();
        assert!(error.contains("no storage space"), "{error}");
    }

    #[test]
    fn recognizes_another_members_volume_and_writes_nothing() {
        let volume = tempfile::tempdir().unwrap();
        let own = identity("t1-1", "a");
        assert_eq!(own.claimed_by(volume.path()).unwrap(), ClaimedBy::Nobody);
        own.claim(volume.path()).unwrap();
        assert_eq!(own.claimed_by(volume.path()).unwrap(), ClaimedBy::ThisMember);

        let before = fs::metadata(volume.path().join(FILE))
            .unwrap()
            .modified()
            .unwrap();
        let claimed_by = identity("t1-2", "a").claimed_by(volume.path()).unwrap();
        assert!(matches!(claimed_by, ClaimedBy::Other(who) if who.contains("t1-1")));
        assert_eq!(
            fs::metadata(volume.path().join(FILE))
                .unwrap()
                .modified()
                .unwrap(),
            before
        );
    }

    /// The volumes of a deleted Etcd are kept, so that a new one of the same name gets the data back.
    #[test]
    fn a_recreated_etcd_takes_over_its_volume() {
        let volume = tempfile::tempdir().unwrap();
        identity("t1-1", "old").claim(volume.path()).unwrap();
        assert_eq!(
            identity("t1-1", "new").claimed_by(volume.path()).unwrap(),
            ClaimedBy::Predecessor
        );
    }

    #[test]
    fn respects_the_safe_guard_of_etcd_backup_restore() {
        let volume = tempfile::tempdir().unwrap();
        fs::write(volume.path().join(SAFE_GUARD), "lab").unwrap();
        assert_eq!(
            identity("t1-1", "a").claimed_by(volume.path()).unwrap(),
            ClaimedBy::Nobody
        );
        fs::write(volume.path().join(SAFE_GUARD), "other").unwrap();
        assert!(matches!(
            identity("t1-1", "a").claimed_by(volume.path()).unwrap(),
            ClaimedBy::Other(_)
        ));
    }

    /// Programs in etcd's container can write to the volume: a link or a copy must not disclose the steward's
    /// secrets, nor a pipe block it.
    #[test]
    fn discloses_nothing_and_never_blocks() {
        let (volume, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let key = keys.path().join("2026-01");
        fs::write(&key, "c2VjcmV0\n").unwrap();
        let own = identity("t1-1", "a");
        for file in [SAFE_GUARD, FILE] {
            let path = volume.path().join(file);
            symlink(&key, &path).unwrap();
            let error = own.claimed_by(volume.path()).unwrap_err().to_string();
            assert!(error.contains(file) && !error.contains("c2VjcmV0"), "{error}");
            fs::remove_file(&path).unwrap();
            nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
            let error = own.claimed_by(volume.path()).unwrap_err().to_string();
            assert!(error.contains("isn't a regular file"), "{error}");
            fs::remove_file(&path).unwrap();
            symlink("/dev/zero", &path).unwrap();
            let error = own.claimed_by(volume.path()).unwrap_err().to_string();
            assert!(error.contains("is a link"), "{error}");
            fs::remove_file(&path).unwrap();
            fs::copy(&key, &path).unwrap();
            let text = match own.claimed_by(volume.path()) {
                Ok(ClaimedBy::Other(who)) => who,
                Ok(other) => panic!("{other:?}"),
                Err(error) => error.to_string(),
            };
            assert!(!text.contains("c2VjcmV0"), "{text}");
            fs::write(&path, vec![b'a'; 5000]).unwrap();
            let error = own.claimed_by(volume.path()).unwrap_err().to_string();
            assert!(error.contains("is larger than the limit"), "{error}");
            fs::remove_file(&path).unwrap();
        }
        let invalid = Identity {
            member: "c2VjcmV0\n".to_owned(),
            ..own.clone()
        };
        fs::write(volume.path().join(FILE), serde_json::to_vec(&invalid).unwrap()).unwrap();
        let error = own.claimed_by(volume.path()).unwrap_err().to_string();
        assert!(!error.contains("c2VjcmV0"), "{error}");
    }

    #[test]
    fn an_invalid_identity_is_an_error() {
        let volume = tempfile::tempdir().unwrap();
        fs::write(volume.path().join(FILE), "{").unwrap();
        let error = identity("t1-1", "a").claimed_by(volume.path()).unwrap_err();
        assert!(error.to_string().contains("identity.json"), "{error}");
    }
}
