//! Reads the content of objects: exactly as many bytes as expected, at the minimum rate.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{GetOptions, GetRange, ObjectStore};

use super::failure::RequestFailure;
use crate::{
    error::{Error, ErrorKind},
    rate::{MinimumRate, RateMonitor, TooSlow},
    store::{ByteStream, Object},
};

/// Reads an object with `object_store`, which resumes interrupted responses.
pub(crate) async fn read(
    store: &dyn ObjectStore,
    object: &Object,
    range: Option<Range<u64>>,
    rate: MinimumRate,
) -> Result<ByteStream, Error> {
    if range.as_ref().is_some_and(Range::is_empty) {
        return Ok(stream::empty().boxed());
    }
    let action = format!("read {}", object.key);
    let path = object_store::path::Path::parse(&object.key);
    let path = path.map_err(|e| Error::new(ErrorKind::InvalidConfig, &action, e.to_string()))?;
    let length = expected_length(object, range.as_ref());
    let options = GetOptions {
        version: object.version.clone(),
        range: range.map(GetRange::Bounded),
        ..GetOptions::default()
    };
    let result = store
        .get_opts(&path, options)
        .await
        .map_err(|e| from_object_store(e, &action))?;
    check_size(object, result.meta.size, &action)?;
    let read = action.clone();
    let content = result.into_stream().map_err(move |e| from_object_store(e, &read));
    Ok(exact_length(content.boxed(), length, rate, action))
}

/// Bytes of an object within `range`.
pub(crate) fn expected_length(object: &Object, range: Option<&Range<u64>>) -> u64 {
    range.map_or(object.size, |range| {
        range.end.min(object.size).saturating_sub(range.start)
    })
}

/// Fails if the object has another size than it was listed with.
pub(crate) fn check_size(object: &Object, size: u64, action: &str) -> Result<(), Error> {
    if size == object.size {
        return Ok(());
    }
    let detail = format!(
        "the object was listed with {} bytes, but the store now reports {size}",
        object.size
    );
    Err(Error::new(ErrorKind::Corrupt, action, detail))
}

/// Fails unless the stream has `length` bytes, whatever the response's header says, and when it is too slow
/// although it was resumed.
pub(crate) fn exact_length(
    content: ByteStream,
    length: u64,
    rate: MinimumRate,
    action: String,
) -> ByteStream {
    let state = (content, RateMonitor::new(rate.twice(), Some(length)), action);
    let next = move |(mut content, mut monitor, action): (ByteStream, RateMonitor, String)| async move {
        let failed = |slow: TooSlow| Error::new(ErrorKind::TooSlow, &action, slow.to_string());
        let next: Option<Bytes> = tokio::select! {
            biased;
            next = content.try_next() => next?,
            slow = std::future::poll_fn(|context| monitor.poll_wait(context)) => return Err(failed(slow)),
        };
        monitor
            .count(next.as_ref().map_or(0, Bytes::len))
            .map_err(failed)?;
        let total = monitor.total();
        if total > length || (next.is_none() && total < length) {
            let detail = format!("received {total} bytes, but expected {length} according to the listing");
            return Err(Error::new(ErrorKind::Corrupt, &action, detail));
        }
        Ok(next.map(|bytes| (bytes, (content, monitor, action))))
    };
    stream::try_unfold(state, next).boxed()
}

fn from_object_store(error: object_store::Error, action: &str) -> Error {
    if let Some(failure) = RequestFailure::find(&error) {
        return failure.to_error(action).with_source(error);
    }
    if let Some(interrupted) = RequestFailure::find_interrupted(&error) {
        return interrupted.to_error(action).with_source(error);
    }
    let kind = match &error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. } => {
            ErrorKind::AlreadyExists
        }
        object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
            ErrorKind::AccessDenied
        }
        object_store::Error::NotSupported { .. } | object_store::Error::NotImplemented { .. } => {
            ErrorKind::Unsupported
        }
        object_store::Error::InvalidPath { .. } => ErrorKind::InvalidConfig,
        _ => ErrorKind::Other,
    };
    let detail = error.to_string();
    Error::new(kind, action, detail).with_source(error)
}
