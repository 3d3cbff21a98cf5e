//! Encrypts snapshots in the format of age, <https://age-encryption.org/v1>, after their compression. Their names stay as
//! they are: the first bytes of an object say whether it is encrypted.

mod keys;
mod stream;
#[cfg(test)]
mod tests;

use std::{
    fmt::Display,
    io::{self, BufReader, Cursor, Read},
    path::PathBuf,
};

use age::{DecryptError, Decryptor};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

pub(crate) use self::{keys::Key, stream::encrypt};
use crate::{
    error::{Error, ErrorKind, Result},
    manifest::{EncryptedWith, SnapshotMetadata},
    name::SnapshotName,
};

/// The first bytes of an encrypted snapshot. Neither a database, nor a delta, nor a compressed stream begins like this.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";
/// A header with one post-quantum recipient has less than 2 KiB.
const MAX_HEADER_SIZE: u64 = 16 << 10;

/// Whether new snapshots are encrypted, and which keys open the stored ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Encryption {
    #[default]
    Off,
    /// A file of age identities, or a folder of such files. They are read at each use, so that new keys count at once.
    Keys(PathBuf),
    /// Snapshots have to be encrypted, but only the next pod gets the keys. None can be stored.
    KeysPending,
}

impl Encryption {
    pub fn is_on(&self) -> bool {
        *self != Self::Off
    }

    pub(crate) fn keys(&self) -> Result<Vec<Key>> {
        match self {
            Self::Keys(path) => keys::read(path),
            Self::Off | Self::KeysPending => Ok(Vec::new()),
        }
    }

    /// The public keys, as manifests name them.
    pub fn recipients(&self) -> Result<Vec<String>> {
        Ok(self.keys()?.into_iter().map(|key| key.public).collect())
    }

    /// The key for new snapshots. `None` only if encryption is off.
    pub(crate) fn current_key(&self) -> Result<Option<Key>> {
        let why = match (self, self.keys()?.pop()) {
            (Self::Keys(path), None) => format!("there is no key in {}", path.display()),
            (Self::KeysPending, _) => {
                "this pod was created before spec.backup.encryption was set, and has to be replaced"
                    .to_owned()
            }
            (_, key) => return Ok(key),
        };
        Err(Error::new(
            ErrorKind::EncryptionKeyMissing,
            "encrypt snapshots",
            why,
        ))
    }

    /// The plain bytes of a snapshot, whether or not it is encrypted. `wanted`: what its manifest says.
    pub fn decrypt<'a>(
        &self,
        name: &dyn Display,
        wanted: Option<&EncryptedWith>,
        mut source: impl Read + Send + 'a,
    ) -> io::Result<Box<dyn Read + Send + 'a>> {
        let mut head = Vec::new();
        source.by_ref().take(MAX_HEADER_SIZE).read_to_end(&mut head)?;
        if !head.starts_with(MAGIC) {
            return Ok(Box::new(Cursor::new(head).chain(source)));
        }
        let damaged = |error: DecryptError| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the snapshot's encryption header (age format) is damaged: {error}"),
            )
        };
        // The header has to end within `head`: the library would read an endless one into memory.
        Decryptor::new_buffered(head.as_slice()).map_err(damaged)?;
        let decryptor =
            Decryptor::new_buffered(Cursor::new(head).chain(BufReader::new(source))).map_err(damaged)?;
        let keys = self.keys()?;
        let has_wanted = wanted.is_some_and(|wanted| keys.iter().any(|key| key.public == wanted.recipient));
        match decryptor.decrypt(keys.iter().rev().map(Key::identity)) {
            Ok(plain) => Ok(Box::new(plain)),
            Err(DecryptError::NoMatchingKeys) if !has_wanted => Err(missing_key(name, wanted).into()),
            Err(error) => Err(damaged(error)),
        }
    }

    /// Decrypts the event that [`seal`] has encrypted. Without the key the manifest has none, which proves nothing.
    pub(crate) fn unseal(&self, name: &SnapshotName, metadata: &mut SnapshotMetadata) {
        let Some(sealed) = metadata
            .encryption
            .as_ref()
            .and_then(|with| with.last_event.as_ref())
        else {
            return;
        };
        let plain = BASE64
            .decode(sealed)
            .ok()
            .and_then(|bytes| self.decrypt(name, None, Cursor::new(bytes)).ok());
        metadata.last_event = plain.and_then(|plain| serde_json::from_reader(plain).ok());
    }
}

impl EncryptedWith {
    /// Fails unless this key, which the snapshot `name` needs, is among the reader's [`Encryption::recipients`].
    pub fn require_among(&self, recipients: &[String], name: &SnapshotName) -> Result<()> {
        if recipients.contains(&self.recipient) {
            return Ok(());
        }
        Err(missing_key(name, Some(self)))
    }
}

/// Names the key of a new snapshot in its metadata, and encrypts the event there, which has one of the cluster's keys.
pub(crate) fn seal(mut metadata: SnapshotMetadata, key: Option<&Key>) -> SnapshotMetadata {
    metadata.encryption = key.map(|key| {
        let event = metadata
            .last_event
            .take()
            .and_then(|event| serde_json::to_vec(&event).ok());
        Box::new(EncryptedWith {
            key: key.file.clone(),
            recipient: key.public.clone(),
            last_event: event
                .and_then(|event| key.encrypt(&event).ok())
                .map(|sealed| BASE64.encode(sealed)),
        })
    });
    metadata
}

fn missing_key(name: &dyn Display, wanted: Option<&EncryptedWith>) -> Error {
    let key = match wanted {
        Some(EncryptedWith { key, recipient, .. }) => format!("key \"{key:.253}\" ({recipient:.62})"),
        None => "a missing decryption key (the key's name wasn't recorded)".to_owned(),
    };
    let detail = format!(
        "the snapshot needs {key}: add the key to the Etcd's encryption Secret, or to --encryption-keys"
    );
    Error::new(ErrorKind::EncryptionKeyMissing, format!("decrypt {name}"), detail)
}
