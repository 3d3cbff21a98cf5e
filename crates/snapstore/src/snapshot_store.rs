//! The snapshots of one etcd cluster in an object store: their names, and a manifest for each. The manifest is written
//! after the snapshot, or as the end of a [`packed`] delta. It is verified before the snapshot is used.

mod copy_marks;
pub(crate) mod excerpt;
mod packed;
mod records;

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::TryStreamExt as _;
use jiff::Timestamp;
use parking_lot::Mutex;

use self::excerpt::Extent;
use crate::{
    body::{Body, ManifestSource},
    config::StoreConfig,
    content::{ContentDecoder, SizeLimit},
    digest::{Digest, Hasher},
    encryption::{self, Encryption, Key},
    error::{Error, ErrorKind, Result},
    listing::{Layout, Listing, StoredSnapshot},
    manifest::{self, Attestation, Keyring, Manifest, SignaturePolicy, SnapshotMetadata},
    name::SnapshotName,
    probe::LeftProbe,
    reading_thread::ReadingThread,
    store::{ByteStream, Object, ObjectStore},
    timeline::Point,
};

/// Each upload that fails and is given up leaves a pending manifest. Only those of the newest snapshots are still asked for.
const MAX_PENDING_MANIFESTS: usize = 256;

/// Snapshots in an object store.
#[derive(Debug)]
pub struct SnapshotStore {
    objects: Arc<dyn ObjectStore>,
    keyring: Keyring,
    encryption: Encryption,
    size_limit: SizeLimit,
    writes_manifests: bool,
    accepts_unknown_keys: bool,
    /// Manifests that are still to be stored, by the names of their snapshots. A retried [`put`](Self::put) finds its
    /// manifest here, and doesn't upload the snapshot twice.
    pending_manifests: Mutex<BTreeMap<SnapshotName, PendingManifest>>,
    /// Objects that earlier probes have left in the store, the oldest first. Locked during a probe.
    pub(crate) left_probes: tokio::sync::Mutex<Vec<LeftProbe>>,
    excerpts: Mutex<excerpt::Memory>,
    records: Mutex<records::RecordCache>,
}

/// The manifest of a snapshot that was uploaded.
#[derive(Debug, Clone)]
struct PendingManifest {
    envelope: Bytes,
    /// Digest of the snapshot.
    sent: Digest,
}

impl SnapshotStore {
    /// A store whose snapshots get manifests, signed if `keyring` has a key.
    pub fn new(objects: Arc<dyn ObjectStore>, keyring: Keyring) -> Self {
        Self {
            objects,
            keyring,
            encryption: Encryption::Off,
            size_limit: SizeLimit::default(),
            writes_manifests: true,
            accepts_unknown_keys: false,
            pending_manifests: Mutex::default(),
            left_probes: tokio::sync::Mutex::default(),
            excerpts: Mutex::default(),
            records: Mutex::default(),
        }
    }

    /// A store whose snapshots get no manifests, like those of etcd-backup-restore.
    pub fn without_manifests(objects: Arc<dyn ObjectStore>) -> Self {
        Self {
            writes_manifests: false,
            ..Self::new(objects, Keyring::default())
        }
    }

    /// Applies the encryption and the size limit of `config`.
    pub(crate) fn configured(self, config: &StoreConfig) -> Self {
        Self {
            encryption: config.encryption.clone(),
            size_limit: config.size_limit.clone(),
            ..self
        }
    }

    /// A view of this store for a reader that passes data on without using it, like a copy, and so needs no signing
    /// keys. Unless signatures are required, a manifest that is signed with an unknown key counts as unsigned.
    #[must_use]
    pub fn accepting_unknown_keys(&self) -> Self {
        Self {
            encryption: self.encryption.clone(),
            size_limit: self.size_limit.clone(),
            writes_manifests: self.writes_manifests,
            accepts_unknown_keys: self.signatures() == SignaturePolicy::IfPresent,
            ..Self::new(Arc::clone(&self.objects), self.keyring.clone())
        }
    }

    /// The underlying object store, in which manifests are objects like any other.
    pub fn objects(&self) -> &dyn ObjectStore {
        self.objects.as_ref()
    }

    /// See [`ObjectStore::location`].
    pub fn location(&self) -> &str {
        self.objects.location()
    }

    /// Fails if the files with the credentials or the keys can't be used as they are now. Makes no request.
    pub fn check_secrets(&self) -> Result<()> {
        self.objects.check_credentials()?;
        self.encryption.current_key()?;
        self.keyring.keys().map(drop)
    }

    /// All that is in the store, see [`ObjectStore::list`]. Requests and memory grow with the history, unlike those of
    /// [`Self::list_excerpt`].
    pub async fn list(&self) -> Result<Listing> {
        let mut listing = Listing::classify(self.objects.list().await?);
        self.read_records(&mut listing).await?;
        Ok(self.without_awaited(listing))
    }

    /// Sets the snapshots apart that can't be used yet, because their signature may still be uploading.
    pub(crate) fn without_awaited(&self, mut listing: Listing) -> Listing {
        if self.signatures() == SignaturePolicy::Required {
            listing.separate_awaiting_manifest(Timestamp::now());
        }
        listing
    }

    /// Uploads a snapshot and then its manifest, see [`ObjectStore::put`]. An error may mean that only the
    /// manifest is missing: uploading the snapshot again adds it.
    pub async fn put(&self, name: &SnapshotName, mut body: Body) -> Result<StoredSnapshot> {
        let source = body.take_manifest();
        let key = match source {
            ManifestSource::New(_) => self.encryption.current_key()?,
            // A copy isn't encrypted again, so that the hash in its manifest stays valid.
            ManifestSource::Copy(_) => None,
        };
        if let Some(key) = &key {
            body = encryption::encrypt(body, key)?;
        }
        if name.is_packed {
            let body = self.with_manifest_inside(name, body, source, key.as_ref())?;
            return self.put_snapshot(name, body).await;
        }
        if !self.writes_manifests {
            return self.put_snapshot(name, body).await;
        }
        let stored = match self.find_uploaded(name).await? {
            Some(stored) => stored,
            None => {
                self.put_and_prepare_manifest(name, body, source, key.as_ref())
                    .await?
            }
        };
        let manifest = self.put_pending_manifest(name).await?;
        Ok(StoredSnapshot { manifest, ..stored })
    }

    async fn put_snapshot(&self, name: &SnapshotName, body: Body) -> Result<StoredSnapshot> {
        let object = self.objects.put(&format!("v2/{name}"), body).await?;
        Ok(StoredSnapshot {
            name: name.clone(),
            layout: Layout::V2,
            object,
            excluded: false,
            manifest: None,
        })
    }

    /// Uploads the snapshot, and adds its manifest to `pending_manifests`.
    async fn put_and_prepare_manifest(
        &self,
        name: &SnapshotName,
        mut body: Body,
        source: ManifestSource,
        encrypted_with: Option<&Key>,
    ) -> Result<StoredSnapshot> {
        // Read the keys before the upload: a snapshot that can't be signed is of no use.
        let keys = self.keyring.keys()?;
        let digest = body.hash_while_sent();
        let stored = self.put_snapshot(name, body).await;
        // Only these errors show that the upload left no snapshot. After any other, such as a lost response, the
        // snapshot may be stored, and a retry needs its manifest.
        let refused = |error: &Error| matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Corrupt);
        if stored.as_ref().err().is_none_or(|error| !refused(error)) {
            let sent = digest();
            let envelope = match source {
                ManifestSource::Copy(envelope) => envelope,
                ManifestSource::New(metadata) => {
                    let metadata = encryption::seal(metadata(), encrypted_with);
                    Some(manifest::encode(name, &sent, metadata, keys.last())?)
                }
            };
            if let Some(envelope) = envelope {
                let pending = PendingManifest { envelope, sent };
                let mut all = self.pending_manifests.lock();
                all.insert(name.clone(), pending);
                if all.len() > MAX_PENDING_MANIFESTS {
                    all.pop_first();
                }
            }
        }
        stored
    }

    /// Finds a snapshot that was uploaded before and whose manifest is still to be stored. It must be
    /// complete: a failed upload may have left a part of it.
    async fn find_uploaded(&self, name: &SnapshotName) -> Result<Option<StoredSnapshot>> {
        let Some(PendingManifest { sent, .. }) = self.pending_manifest(name) else {
            return Ok(None);
        };
        let Some(found) = self
            .find(name)
            .await?
            .filter(|found| found.object.size == sent.size)
        else {
            return Ok(None);
        };
        let digest = self.digest(&found.object, None).await?;
        Ok((digest == sent).then_some(found))
    }

    fn pending_manifest(&self, name: &SnapshotName) -> Option<PendingManifest> {
        self.pending_manifests.lock().get(name).cloned()
    }

    async fn find(&self, name: &SnapshotName) -> Result<Option<StoredSnapshot>> {
        let listing = self
            .list_excerpt(&Extent::around([Point::Snapshot(name.clone())]))
            .await?;
        Ok(listing.stored().find(|stored| stored.name == *name).cloned())
    }

    async fn put_pending_manifest(&self, name: &SnapshotName) -> Result<Option<Object>> {
        let Some(PendingManifest { envelope, .. }) = self.pending_manifest(name) else {
            return Ok(None);
        };
        match self.put_manifest(name, envelope.clone()).await {
            Ok(object) => {
                self.pending_manifests.lock().remove(name);
                Ok(Some(object))
            }
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let is_same = match self.find(name).await? {
                    Some(found) => self.envelope(&found).await? == Some(envelope),
                    None => false,
                };
                self.pending_manifests.lock().remove(name);
                // An equal manifest is from an earlier upload whose response was lost. With a different one, the
                // snapshot can't be used.
                if is_same { Ok(None) } else { Err(error) }
            }
            Err(error) => Err(error),
        }
    }

    /// Stores the manifest of a snapshot that has none.
    pub(crate) async fn put_manifest(&self, snapshot: &SnapshotName, envelope: Bytes) -> Result<Object> {
        let path = format!("v2/{}", manifest::file_name(snapshot));
        self.objects.put(&path, Body::from_bytes(envelope)).await
    }

    /// See [`ObjectStore::get`].
    pub async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        self.objects.get(object, range).await
    }

    /// See [`ObjectStore::delete`].
    pub async fn delete(&self, object: &Object) -> Result<()> {
        self.objects.delete(object).await
    }

    /// Reads an object to its end, or `range` of its bytes.
    pub async fn digest(&self, object: &Object, range: Option<Range<u64>>) -> Result<Digest> {
        digest_of(self.get(object, range).await?).await
    }

    /// The stored bytes that the snapshot's manifest describes. For a packed delta, the stream fails if the trailer is damaged.
    pub(crate) async fn content(&self, snapshot: &StoredSnapshot) -> Result<ByteStream> {
        let stream = self.get(&snapshot.object, None).await?;
        Ok(if snapshot.name.is_packed {
            packed::without_trailer(stream, snapshot)
        } else {
            stream
        })
    }

    /// Reads a snapshot to its end. The digest is the one that its manifest has to state.
    pub async fn content_digest(&self, snapshot: &StoredSnapshot) -> Result<Digest> {
        digest_of(self.content(snapshot).await?).await
    }

    /// Reads a snapshot to its end. The digest is that of the body of its upload, before any encryption.
    pub async fn plain_digest(&self, snapshot: &StoredSnapshot) -> Result<Digest> {
        let mut stream = self.content(snapshot).await?;
        let (encryption, name) = (self.encryption.clone(), snapshot.name.clone());
        let mut reader = ReadingThread::start(move |stored| {
            let mut hasher = Hasher::default();
            io::copy(&mut encryption.decrypt(&name, None, stored)?, &mut hasher)?;
            Ok(hasher.finish())
        });
        while let Some(chunk) = stream.try_next().await?
            && reader.pass(&chunk).await
        {}
        let damaged = |error: io::Error| {
            Error::new(
                ErrorKind::Corrupt,
                format!("decrypt {}", snapshot.name),
                error.to_string(),
            )
        };
        reader
            .finish()
            .await
            .map_err(|error| error.downcast().unwrap_or_else(damaged))
    }

    /// Reads the first bytes of a snapshot, so the answer needs neither a key nor a manifest.
    pub async fn is_encrypted(&self, snapshot: &StoredSnapshot) -> Result<bool> {
        let length = encryption::MAGIC.len() as u64;
        if snapshot.object.size < length {
            return Ok(false);
        }
        let head: Vec<_> = self
            .get(&snapshot.object, Some(0..length))
            .await?
            .try_collect()
            .await?;
        Ok(head.concat() == encryption::MAGIC)
    }

    /// Returns the decoder that decrypts and decompresses this snapshot.
    pub fn decoder(&self, name: &SnapshotName, manifest: Option<&Manifest>) -> ContentDecoder {
        ContentDecoder {
            name: name.clone(),
            encrypted_with: manifest.and_then(|manifest| manifest.metadata.encryption.as_deref().cloned()),
            encryption: self.encryption.clone(),
            limit: self.size_limit.clone(),
        }
    }

    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// The manifest of a snapshot as it is stored, if there is one. Empty if it is too large for a manifest, or in a damaged trailer.
    pub(crate) async fn envelope(&self, snapshot: &StoredSnapshot) -> Result<Option<Bytes>> {
        match &snapshot.manifest {
            _ if snapshot.name.is_packed => match self.read_trailer(&snapshot.object).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                read => read.map(Some),
            },
            Some(object) => self.read_envelope(object).await,
            None => Ok(None),
        }
    }

    /// Reads a manifest or a record. `None` if it was deleted since the listing, and empty if it is too large.
    async fn read_envelope(&self, object: &Object) -> Result<Option<Bytes>> {
        if object.size > manifest::MAX_SIZE {
            return Ok(Some(Bytes::new()));
        }
        match self.read_bounded(object, None, manifest::MAX_SIZE).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads into memory. The store may send more than it has listed, so the reading stops once `limit` is exceeded.
    async fn read_bounded(&self, object: &Object, range: Option<Range<u64>>, limit: u64) -> Result<Bytes> {
        let (mut stream, mut read) = (self.get(object, range).await?, Vec::new());
        while read.len() as u64 <= limit
            && let Some(bytes) = stream.try_next().await?
        {
            read.extend_from_slice(&bytes);
        }
        Ok(read.into())
    }

    /// Reads and verifies the manifest of a snapshot.
    pub async fn attest(&self, snapshot: &StoredSnapshot) -> Result<Attestation> {
        let envelope = self.envelope(snapshot).await?;
        let mut attestation = self.verify_manifest(envelope.as_deref(), &snapshot.name)?;
        if let Attestation::Signed(manifest) | Attestation::Unsigned(manifest) = &mut attestation {
            self.encryption.unseal(&snapshot.name, &mut manifest.metadata);
        }
        Ok(attestation)
    }

    /// Verifies a manifest that was read before.
    pub(crate) fn verify_manifest(
        &self,
        envelope: Option<&[u8]>,
        name: &SnapshotName,
    ) -> Result<Attestation> {
        let accepts_unknown_keys = self.accepts_unknown_keys || self.signatures() == SignaturePolicy::Ignore;
        Ok(
            match Attestation::of(envelope, name, &self.keyring.verifying_keys()?) {
                Attestation::UnknownKey { manifest, .. } if accepts_unknown_keys => {
                    Attestation::Unsigned(manifest)
                }
                attestation => attestation,
            },
        )
    }

    /// What the manifest of a snapshot says, without verifying its signature. `None` if there is none that
    /// can be read.
    pub async fn metadata(&self, snapshot: &StoredSnapshot) -> Result<Option<SnapshotMetadata>> {
        let envelope = self.envelope(snapshot).await?;
        let manifest = envelope.and_then(|envelope| Manifest::unverified(&envelope, &snapshot.name));
        Ok(manifest.map(|mut manifest| {
            self.encryption.unseal(&snapshot.name, &mut manifest.metadata);
            manifest.metadata
        }))
    }

    /// Which signatures a snapshot needs to be used.
    pub fn signatures(&self) -> SignaturePolicy {
        self.keyring.signatures()
    }
}

async fn digest_of(mut stream: ByteStream) -> Result<Digest> {
    let mut hasher = Hasher::default();
    while let Some(bytes) = stream.try_next().await? {
        hasher.update(&bytes);
    }
    Ok(hasher.finish())
}
