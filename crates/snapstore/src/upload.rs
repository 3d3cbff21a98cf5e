//! Uploads to buckets: small content in one request, larger content in parts. An upload never replaces an
//! object, and succeeds only when the store shows the object as it was sent.

use bytes::Bytes;
use futures::{TryStreamExt as _, future};

use crate::{
    body::{Body, Content},
    bucket_client::{ObjectHead, UploadClient, UploadContext},
    error::{Error, ErrorKind, Result},
    store::{Object, ObjectStore},
};

/// Smaller content is sent in one request, larger content in parts of at least this size.
pub(crate) const PART_SIZE: usize = 8 * 1024 * 1024;

const MAX_PARALLEL_PARTS: usize = 4;

/// What was sent.
enum Sent {
    /// In one request.
    Whole(Bytes),
    /// The number of bytes that were sent in parts, each with its own checksum.
    Parts(u64),
}

impl Sent {
    fn len(&self) -> u64 {
        match self {
            Self::Whole(content) => content.len() as u64,
            Self::Parts(count) => *count,
        }
    }
}

/// Uploads `body` to `store`, whose client is `client`, and verifies that it arrived.
pub(crate) async fn upload(
    client: &dyn UploadClient,
    store: &dyn ObjectStore,
    context: &UploadContext,
    body: Body,
) -> Result<Object> {
    let action = &context.action;
    let (mut content, commit) = body.split();
    let first = content.next_part(PART_SIZE, action).await?;
    let sent = if first.len() < PART_SIZE {
        commit.check(first.len() as u64, action).await?;
        allow_existing(client.put(context, first.clone()).await)?;
        Sent::Whole(first)
    } else {
        content.put_back(first);
        Sent::Parts(client.put_parts(context, content, commit).await?)
    };
    let found = client.head(&context.key, action).await?;
    verify(context, store, found, &sent).await
}

/// Takes "object exists" for success. The object may be the result of an earlier attempt whose response was
/// lost; [`verify`] fails if it is another one.
pub(crate) fn allow_existing<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(T::default()),
        result => result,
    }
}

/// Compares the stored object with what was sent. Deletes an object of this upload that differs: it is
/// useless, and would block the next attempt.
async fn verify(
    context: &UploadContext,
    store: &dyn ObjectStore,
    found: Option<ObjectHead>,
    sent: &Sent,
) -> Result<Object> {
    let Some(found) = found else {
        let detail = "the object wasn't found in the store after the upload";
        return Err(context.error(ErrorKind::Corrupt, detail));
    };
    if found.token.as_ref() != Some(&context.token) {
        return Err(context.error(ErrorKind::AlreadyExists, ""));
    }
    let Some(difference) = difference(store, &found, sent).await? else {
        return Ok(found.object);
    };
    let state = match store.delete(&found.object).await {
        Ok(()) => "the object was removed".to_owned(),
        Err(error) => format!("the object can't be removed ({error}), so remove it by hand"),
    };
    Err(context.error(ErrorKind::Corrupt, format!("{difference}; {state}")))
}

/// How the stored object differs from what was sent. Reads it back if the store has no checksum, or another
/// one.
async fn difference(store: &dyn ObjectStore, found: &ObjectHead, sent: &Sent) -> Result<Option<String>> {
    let size = found.object.size;
    if size != sent.len() {
        return Ok(Some(format!(
            "sent {} bytes, but the store has {size}",
            sent.len()
        )));
    }
    let Sent::Whole(content) = sent else {
        return Ok(None);
    };
    if found.checksum.is_some_and(|checksum| checksum.matches(content)) {
        return Ok(None);
    }
    let equal = match has_content(store, &found.object, content).await {
        // Credentials that only allow writing can't compare.
        Err(error) if error.kind() == ErrorKind::AccessDenied => true,
        // Its size isn't the one in the store's response.
        Err(error) if error.kind() == ErrorKind::Corrupt => false,
        equal => equal?,
    };
    Ok((!equal).then(|| "the stored content differs from what was sent".to_owned()))
}

async fn has_content(store: &dyn ObjectStore, object: &Object, content: &[u8]) -> Result<bool> {
    let mut rest = content;
    let mut stream = store.get(object, None).await?;
    while let Some(bytes) = stream.try_next().await? {
        match rest.strip_prefix(&bytes[..]) {
            Some(behind) => rest = behind,
            None => return Ok(false),
        }
    }
    Ok(rest.is_empty())
}

/// Bytes of part `number`, counted from 1, so that the content fits into `max_parts`. The first part is read before the
/// limit is known. If the length is unknown, the size doubles with each quarter of the limit.
fn part_size(number: usize, length: Option<u64>, max_parts: usize) -> usize {
    match length.and_then(|length| usize::try_from(length).ok()) {
        _ if number == 1 => PART_SIZE,
        Some(length) => length.div_ceil(max_parts.max(2) - 1).max(PART_SIZE),
        None => PART_SIZE << (4 * (number - 1) / max_parts.max(1)),
    }
}

/// Sends the content in numbered parts, several in parallel. Returns the results of `send_one` in
/// order, and the number of bytes.
pub(crate) async fn send_parts<P, F>(
    content: Content,
    max_parts: usize,
    action: &str,
    send_one: impl Fn(usize, Bytes) -> F,
) -> Result<(Vec<P>, u64)>
where
    F: Future<Output = Result<P>>,
{
    let (length, mut sent) = (content.length, 0);
    let size = move |number| part_size(number, length, max_parts);
    // Larger parts must not take more memory.
    let parallel = (MAX_PARALLEL_PARTS * PART_SIZE / size(2)).max(1);
    let too_large = || {
        Error::new(
            ErrorKind::PayloadRejected,
            action,
            format!("the store accepts at most {max_parts} parts"),
        )
    };
    let parts = content
        .into_parts(size, action)
        .and_then(|part| future::ready((part.0 <= max_parts).then_some(part).ok_or_else(too_large)))
        .inspect_ok(|(_, part)| sent += part.len() as u64)
        .map_ok(|(number, part)| send_one(number, part))
        .try_buffered(parallel)
        .try_collect()
        .await?;
    Ok((parts, sent))
}

#[cfg(test)]
mod tests {
    use std::{
        ops::Range,
        sync::atomic::{AtomicBool, Ordering},
    };

    use async_trait::async_trait;
    use futures::{StreamExt as _, stream};
    use jiff::Timestamp;
    use md5::{Digest as _, Md5};

    use super::*;
    use crate::{
        bucket_client::Checksum,
        error::{
            Error,
            ErrorKind::{AlreadyExists, Corrupt},
        },
        store::{ByteStream, Immutability, ListedObject},
    };

    /// A store with other content than it reports.
    #[derive(Debug, Default)]
    struct FaultyStore {
        content: &'static [u8],
        readable: bool,
        deletable: bool,
        deleted: AtomicBool,
    }

    #[async_trait]
    impl ObjectStore for FaultyStore {
        fn location(&self) -> &'static str {
            "faulty"
        }

        async fn list_paths(&self, _: &crate::Paths) -> Result<Vec<ListedObject>> {
            Ok(Vec::new())
        }

        async fn put(&self, path: &str, _: Body) -> Result<Object> {
            Err(Error::new(ErrorKind::Unsupported, path, ""))
        }

        async fn get(&self, object: &Object, _: Option<Range<u64>>) -> Result<ByteStream> {
            if self.readable {
                Ok(stream::iter([Ok(Bytes::from_static(self.content))]).boxed())
            } else {
                Err(Error::new(ErrorKind::AccessDenied, &object.key, ""))
            }
        }

        async fn delete(&self, object: &Object) -> Result<()> {
            if !self.deletable {
                return Err(Error::new(ErrorKind::Locked, &object.key, ""));
            }
            self.deleted.store(true, Ordering::Relaxed);
            Ok(())
        }

        async fn immutability(&self) -> Result<Immutability> {
            Ok(Immutability::default())
        }

        async fn abort_stale_uploads(&self, _: Timestamp) -> Result<u64> {
            Ok(0)
        }
    }

    fn found(token: &str, size: u64, checksum: Option<Checksum>) -> ObjectHead {
        ObjectHead {
            object: Object {
                key: "v2/name".to_owned(),
                size,
                etag: None,
                last_modified: None,
                version: None,
                immutable_until: None,
            },
            token: Some(token.to_owned()),
            checksum,
        }
    }

    #[test]
    fn parts_fit_the_limit_of_the_store() {
        let capacity = |length, parts: usize| {
            (1..=parts)
                .map(|number| part_size(number, length, parts) as u64)
                .sum::<u64>()
        };
        for length in [9 << 20, 8 << 30, (100 << 30) + 1] {
            for parts in [2, 1000, 10_000] {
                assert!(capacity(Some(length), parts) >= length, "{length} in {parts}");
            }
        }
        assert_eq!(part_size(2, Some(1 << 30), 1000), PART_SIZE);
        assert_eq!(capacity(None, 1000) >> 30, 29);
    }

    const SENT: &[u8] = b"all of it";

    /// An object belongs to the upload only if it has its token. Only such objects are deleted.
    #[tokio::test]
    async fn accepts_only_what_was_sent() {
        let right = Checksum::Md5(Md5::digest(SENT).into());
        let wrong = Checksum::Md5([0; 16]);
        let crc = Checksum::Crc32c(crc32c::crc32c(SENT));
        // Token, size, checksum and content of the object, and the kind of error.
        for (token, size, checksum, read, expected) in [
            ("token", 9, Some(right), None, None),
            ("token", 9, Some(crc), None, None),
            ("token", 9, None, Some(SENT), None),
            ("token", 9, None, Some(&b"all of i?"[..]), Some(Corrupt)),
            ("token", 9, None, Some(&b"all "[..]), Some(Corrupt)),
            // With some kinds of encryption the ETag is another checksum.
            ("token", 9, Some(wrong), Some(SENT), None),
            ("token", 9, Some(wrong), Some(&b"all of it, "[..]), Some(Corrupt)),
            // Credentials that only allow writing can't compare.
            ("token", 9, Some(wrong), None, None),
            ("token", 4, Some(right), None, Some(Corrupt)),
            ("other", 4, None, None, Some(AlreadyExists)),
            ("other", 9, Some(right), None, Some(AlreadyExists)),
        ] {
            // Only damaged objects of this upload are deleted.
            let removed = expected == Some(Corrupt);
            for deletable in [true, false] {
                let store = FaultyStore {
                    content: read.unwrap_or_default(),
                    readable: read.is_some(),
                    deletable,
                    ..FaultyStore::default()
                };
                let body = Body::from_bytes(SENT).with_token("token");
                let context = UploadContext::new("v2/name".to_owned(), &body);
                let sent = Sent::Whole(Bytes::from_static(SENT));
                let verified = verify(&context, &store, Some(found(token, size, checksum)), &sent).await;
                let row = format!("{token} {size} {checksum:?} {read:?}: {verified:?}");
                assert_eq!(verified.as_ref().err().map(Error::kind), expected, "{row}");
                assert_eq!(
                    store.deleted.load(Ordering::Relaxed),
                    removed && deletable,
                    "{row}"
                );
                if removed && !deletable {
                    assert!(
                        verified.unwrap_err().to_string().contains("remove it by hand"),
                        "{row}"
                    );
                }
            }
        }
    }
}
