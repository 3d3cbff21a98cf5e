//! Writes and reads packed deltas, whose manifest is their [`trailer`]. Such a delta is stored with one request, and can't be
//! separated from its manifest. Indexes are stored in the same way.

use std::io;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::SnapshotStore;
use crate::{
    body::{Body, ManifestSource},
    digest::{Digest, Hasher},
    encryption::{self, Key},
    error::{Error, ErrorKind, Result},
    listing::{INDEX_PREFIX, StoredSnapshot},
    manifest::{self, Manifest, trailer},
    name::SnapshotName,
    store::{ByteStream, Object},
};

/// So many bytes at the end of a delta are requested first. Only the trailer of a cluster with a long lineage has more.
const USUAL_TRAILER_SIZE: u64 = 4 << 10;

/// A larger object isn't read as an index. The keys in an index take half as much before their compression.
const MAX_INDEX_SIZE: u64 = 24 << 20;

/// A smaller delta may be read into memory, which saves the request for its trailer.
const MAX_BUFFERED_SIZE: u64 = 256 << 10;

impl SnapshotStore {
    /// Stores a compressed index, encrypted and signed like a snapshot. `spanned` is the name of a packed delta with all
    /// revisions of the indexed deltas.
    pub async fn put_index(&self, spanned: &SnapshotName, mut body: Body) -> Result<()> {
        let (source, key) = (body.take_manifest(), self.encryption.current_key()?);
        if let Some(key) = &key {
            body = encryption::encrypt(body, key)?;
        }
        let body = self.with_manifest_inside(spanned, body, source, key.as_ref())?;
        let path = format!("v2/{INDEX_PREFIX}{spanned}");
        self.objects.put(&path, body).await.map(drop)
    }

    /// Reads an index with one request, and returns its stored content. Fails unless it would be accepted as a snapshot.
    pub async fn read_index(&self, index: &StoredSnapshot) -> Result<(Manifest, Bytes)> {
        if index.object.size > MAX_INDEX_SIZE {
            return Err(unusable(index, "it is too large for an index"));
        }
        self.read_packed(index).await
    }

    /// Reads a small packed delta with one request, and returns its stored content. Fails unless the manifest is accepted, and
    /// matches that content. For any other snapshot, returns `None` without a request.
    pub async fn read_if_small(&self, snapshot: &StoredSnapshot) -> Result<Option<(Manifest, Bytes)>> {
        if !snapshot.name.is_packed || snapshot.object.size > MAX_BUFFERED_SIZE {
            return Ok(None);
        }
        self.read_packed(snapshot).await.map(Some)
    }

    /// Fails unless a snapshot has a manifest that is accepted, and the content that the manifest describes. Needs no encryption key.
    pub(crate) async fn check_against_manifest(&self, snapshot: &StoredSnapshot) -> Result<()> {
        if self.read_if_small(snapshot).await?.is_some() {
            return Ok(());
        }
        let manifest = self.accepted(snapshot, self.envelope(snapshot).await?.as_deref())?;
        manifest.check(&self.content_digest(snapshot).await?)
    }

    async fn read_packed(&self, packed: &StoredSnapshot) -> Result<(Manifest, Bytes)> {
        let (content, envelope) = self.unpack(packed).await?;
        let manifest = self.accepted(packed, Some(&envelope))?;
        let mut hasher = Hasher::default();
        hasher.update(&content);
        manifest.check(&hasher.finish())?;
        Ok((manifest, content))
    }

    fn accepted(&self, snapshot: &StoredSnapshot, envelope: Option<&[u8]>) -> Result<Manifest> {
        let attestation = self.verify_manifest(envelope, &snapshot.name)?;
        let manifest = self
            .signatures()
            .check(attestation)
            .map_err(|why| unusable(snapshot, &why))?;
        manifest.ok_or_else(|| unusable(snapshot, "it has no manifest"))
    }

    /// Appends the trailer to the stored form of a delta.
    pub(super) fn with_manifest_inside(
        &self,
        name: &SnapshotName,
        body: Body,
        source: ManifestSource,
        encrypted_with: Option<&Key>,
    ) -> Result<Body> {
        let refusal = |detail| Error::new(ErrorKind::Corrupt, format!("store {name}"), detail);
        let metadata = match source {
            ManifestSource::New(metadata) => encryption::seal(metadata(), encrypted_with),
            ManifestSource::Copy(None) => return Err(refusal("the original has no manifest")),
            ManifestSource::Copy(Some(envelope)) => {
                return Ok(
                    body.with_trailer(trailer::size(&envelope), move |_| Ok(trailer::encode(&envelope)))
                );
            }
        };
        let (own_name, keys) = (name.clone(), self.keyring.keys()?);
        let envelope = move |digest| manifest::encode(&own_name, &digest, metadata.clone(), keys.last());
        // All hashes have the same length, so any of them gives the size of the trailer.
        let size = trailer::size(&envelope(Digest {
            size: body.length().unwrap_or(0),
            ..Hasher::default().finish()
        })?);
        Ok(body.with_trailer(size, move |digest| {
            io::Result::Ok(trailer::encode(&envelope(digest)?))
        }))
    }

    /// The envelope in the trailer of a packed delta. Empty if the trailer is damaged.
    pub(super) async fn read_trailer(&self, object: &Object) -> Result<Bytes> {
        let read_last = async |size: u64| match object.size {
            0 => Ok(Bytes::new()),
            end => {
                self.read_bounded(object, Some(end.saturating_sub(size)..end), size)
                    .await
            }
        };
        let mut tail = read_last(USUAL_TRAILER_SIZE).await?;
        if let Some(size) = trailer::claimed_size(&tail).filter(|size| *size > USUAL_TRAILER_SIZE) {
            tail = read_last(size).await?;
        }
        Ok(trailer::split(&tail).map_or_default(|(_, envelope)| envelope))
    }

    /// Reads a packed delta into memory with one request, and returns its content and its envelope.
    pub(crate) async fn unpack(&self, snapshot: &StoredSnapshot) -> Result<(Bytes, Bytes)> {
        let object = &snapshot.object;
        let whole = self.read_bounded(object, None, object.size).await?;
        trailer::split(&whole).ok_or_else(|| damaged(&snapshot.name))
    }
}

/// Passes the bytes of a packed delta on, except for its trailer. Fails at the end if that is damaged.
pub(super) fn without_trailer(whole: ByteStream, snapshot: &StoredSnapshot) -> ByteStream {
    let certain_content = snapshot.object.size.saturating_sub(trailer::MAX_SIZE);
    let start = Some((whole, certain_content, snapshot.name.clone()));
    let chunks = stream::try_unfold(start, |state| async move {
        let Some((mut whole, certain_content, name)) = state else {
            return Ok(None);
        };
        let mut tail = BytesMut::new();
        while let Some(chunk) = whole.try_next().await? {
            if let Some(rest) = certain_content
                .checked_sub(chunk.len() as u64)
                .filter(|_| tail.is_empty())
            {
                return Ok(Some((chunk, Some((whole, rest, name)))));
            }
            tail.extend_from_slice(&chunk);
            // The store sends more than it has listed.
            if tail.len() as u64 > certain_content + trailer::MAX_SIZE {
                return Err(damaged(&name));
            }
        }
        let (content, _) = trailer::split(&tail.freeze()).ok_or_else(|| damaged(&name))?;
        Ok(Some((content, None)))
    });
    chunks.boxed()
}

fn unusable(snapshot: &StoredSnapshot, why: &str) -> Error {
    Error::new(ErrorKind::Corrupt, format!("read {}", snapshot.object.key), why)
}

fn damaged(name: &SnapshotName) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        format!("read {name}"),
        "the manifest at its end is damaged",
    )
}
