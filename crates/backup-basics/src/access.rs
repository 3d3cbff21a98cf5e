//! Decides whether a restore with the current spec and Secrets would find a chain of snapshots, and could read it.
//!
//! Stewards record the [`ChainIdentity`] of what they store: its store, and the keys that it needs. The spec and its
//! Secrets give the [`BackupAccess`] that a restore would have. [`BackupAccess::opens`] compares the two, without
//! reading the store. See docs/design/0046-backup-readiness.md.
//!
//! # Invariants
//!
//! - That a snapshot was once stored proves nothing after the store or a key has changed. So the conditions on backups,
//!   and the steps that rely on backups before they delete something, compare again each time.
//! - A chain needs the keys of all its snapshots, not only those of the newest. A restore reads every one of them.
//! - Keys that haven't been read yet are a mismatch, so that nothing relies on backups that may be unreadable.
//!
//! # Example
//!
//! The full snapshot of `main` is encrypted with key `a`. The user adds key `b`, which the next delta snapshots use, so
//! the chain needs both. `main` hibernates, and the user removes `a`. No steward runs that could notice, but the
//! comparison fails with `EncryptionKeyMissing`. `BackupReady` stops being True, so deleting the Etcd would leave its
//! volumes. Putting `a` back undoes this.

use reason_codes::Reason;

use crate::chain::{BackupKey, BackupKeys, ChainIdentity};

/// The store in which a restore would look, and the keys that it would have.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupAccess {
    /// See [`ChainIdentity::store`].
    pub store: String,
    /// See [`ChainIdentity::address`].
    pub address: Option<String>,
    /// The name of the store's Secret, if that is known to be missing.
    pub missing_secret: Option<String>,
    /// `None` while the Secrets with the keys haven't been read.
    pub keys: Option<BackupKeys>,
    /// Whether snapshots have to be encrypted.
    pub encrypts: bool,
    /// Whether the signatures that snapshots have are checked.
    pub checks_signatures: bool,
    /// Whether snapshots have to be signed.
    pub requires_signatures: bool,
}

/// Why a chain isn't what the spec and its Secrets ask for.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Mismatch {
    #[error("the newest backups are in {stored}, but the spec names {wanted}")]
    OtherStore { stored: String, wanted: String },
    #[error(
        "the store's Secret names a different endpoint or account than the one that contains the newest backups"
    )]
    OtherAddress,
    #[error("Secret {0}, which the backup store refers to, is missing or empty")]
    SecretMissing(String),
    #[error("the etcd-controller hasn't read the Secrets with the keys of the backups yet")]
    KeysUnknown,
    #[error(
        "the newest backups need the key that was named {0:?} when they were stored, but the Secret of \
         spec.backup.encryption lacks that key, or contains an entry that isn't a valid key"
    )]
    EncryptionKeyMissing(String),
    #[error(
        "the newest backups need the key that was named {0:?} when they were stored, but the Secret of \
         spec.backup.signing lacks that key, or contains an entry that isn't a valid key"
    )]
    SigningKeyMissing(String),
    #[error("the newest backups aren't signed, and spec.backup.signing requires signatures")]
    NotSigned,
    #[error("the newest backups aren't encrypted, although spec.backup.encryption is set")]
    NotEncrypted,
}

impl Mismatch {
    /// The reason in conditions and Events.
    pub fn reason(&self) -> Reason {
        match self {
            Self::OtherStore { .. } | Self::OtherAddress => Reason::OtherStore,
            Self::SecretMissing(_) => Reason::CredentialsUnavailable,
            Self::KeysUnknown => Reason::BackupPending,
            Self::EncryptionKeyMissing(_) => Reason::EncryptionKeyMissing,
            Self::SigningKeyMissing(_) | Self::NotSigned => Reason::NotSigned,
            Self::NotEncrypted => Reason::NotEncrypted,
        }
    }

    /// Whether a restore is certain to fail for this chain. Keys that are unknown may turn out to fit, and a chain in
    /// plain text can still be read.
    pub fn prevents_restore(&self) -> bool {
        !matches!(self, Self::KeysUnknown | Self::NotEncrypted)
    }
}

impl BackupAccess {
    /// Checks that `chain` is in this store, can be read with these keys, and is encrypted and signed as the spec
    /// requires.
    pub fn opens(&self, chain: &ChainIdentity) -> Result<(), Mismatch> {
        if chain.store != self.store {
            return Err(Mismatch::OtherStore {
                stored: chain.store.clone(),
                wanted: self.store.clone(),
            });
        }
        if let Some(name) = &self.missing_secret {
            return Err(Mismatch::SecretMissing(name.clone()));
        }
        // An address that is unknown on either side doesn't count as different.
        if matches!((&chain.address, &self.address), (Some(stored), Some(wanted)) if stored != wanted) {
            return Err(Mismatch::OtherAddress);
        }
        let (needed, present) = (&chain.keys, self.keys.as_ref().ok_or(Mismatch::KeysUnknown)?);
        if let Some(key) = missing(&needed.encryption, &present.encryption).next() {
            return Err(Mismatch::EncryptionKeyMissing(key.name.clone()));
        }
        if self.checks_signatures
            && let Some(key) = missing(&needed.signing, &present.signing).next()
        {
            return Err(Mismatch::SigningKeyMissing(key.name.clone()));
        }
        if self.requires_signatures && needed.signing.is_empty() {
            return Err(Mismatch::NotSigned);
        }
        if self.encrypts && needed.encryption.is_empty() {
            return Err(Mismatch::NotEncrypted);
        }
        Ok(())
    }

    /// The identity that a snapshot would get if it were stored with this access. A new snapshot uses only the last
    /// encryption key and the last signing key.
    pub fn new_snapshot(&self) -> ChainIdentity {
        let mut identity = self.any_chain();
        for keys in [&mut identity.keys.encryption, &mut identity.keys.signing] {
            keys.drain(..keys.len().saturating_sub(1));
        }
        identity
    }

    /// The identity to assume for a chain that can be read with this access, but whose keys weren't recorded. It may
    /// need any of the current keys, so all of them count as needed.
    pub fn any_chain(&self) -> ChainIdentity {
        ChainIdentity {
            store: self.store.clone(),
            address: self.address.clone(),
            keys: self.keys.clone().unwrap_or_default(),
        }
    }
}

impl ChainIdentity {
    /// Adds the keys of a snapshot that continues the chain.
    pub fn extend(&mut self, snapshot: &Self) {
        for (keys, more) in [
            (&mut self.keys.encryption, &snapshot.keys.encryption),
            (&mut self.keys.signing, &snapshot.keys.signing),
        ] {
            let new: Vec<_> = missing(more, keys).cloned().collect();
            keys.extend(new);
        }
    }
}

/// The `needed` keys that aren't `present`. Keys are compared by their fingerprints.
fn missing<'a>(needed: &'a [BackupKey], present: &'a [BackupKey]) -> impl Iterator<Item = &'a BackupKey> {
    needed
        .iter()
        .filter(move |key| present.iter().all(|other| other.fingerprint != key.fingerprint))
}
