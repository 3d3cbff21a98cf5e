//! Pauses the upload of a full snapshot while a delta is uploaded. On a slow connection, the newest writes would
//! otherwise wait behind the whole database.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use snapstore::Body;
use tokio::{fs::File, sync::watch, time::timeout};
use tokio_util::io::ReaderStream;

/// Bytes between two pauses: the part size of uploads to object stores.
const PART_BYTES: usize = 8 << 20;
const READ_BYTES: usize = 256 << 10;
/// The longest pause. The delta may be stuck for a reason other than bandwidth.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Streams a file, and pauses after each part until the delta that is being uploaded is stored. It doesn't wait for the
/// next delta too, because a steady flow of deltas would starve the full snapshot. `current_delta` is 0 while no delta
/// is uploaded.
pub(super) async fn body(file: &Path, current_delta: watch::Receiver<u64>) -> std::io::Result<Body> {
    let file = File::open(file).await?;
    let length = file.metadata().await?.len();
    let chunks = ReaderStream::with_capacity(file, READ_BYTES);
    Ok(Body::from_stream(
        throttled(chunks, current_delta, PART_BYTES),
        Some(length),
    ))
}

fn throttled(
    chunks: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    current_delta: watch::Receiver<u64>,
    part: usize,
) -> impl Stream<Item = std::io::Result<Bytes>> + Send + 'static {
    let mut since_pause = 0;
    chunks.and_then(move |chunk| {
        since_pause += chunk.len();
        let pauses = since_pause > part;
        if pauses {
            since_pause = chunk.len();
        }
        let mut current_delta = current_delta.clone();
        async move {
            let delta = *current_delta.borrow();
            if pauses && delta != 0 {
                // The sender exists longer than this upload.
                let _ = timeout(MAX_PAUSE, current_delta.wait_for(|current| *current != delta)).await;
            }
            Ok(chunk)
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn each_part_waits_for_the_current_delta_only() {
        let (deltas, current_delta) = watch::channel(0);
        let chunks = stream::iter((0..6).map(|_| Ok(Bytes::from_static(b"12345678"))));
        let mut throttled = Box::pin(throttled(chunks, current_delta, 16));
        for _ in 0..2 {
            assert!(throttled.next().now_or_never().is_some());
        }
        deltas.send_replace(1);
        assert!(throttled.next().now_or_never().is_none(), "didn't wait");
        // The next delta has begun: it waits for the next part.
        deltas.send_replace(2);
        assert!(throttled.next().now_or_never().is_some());
        assert!(throttled.next().now_or_never().is_some(), "waited within a part");
        assert!(throttled.next().now_or_never().is_none());
        deltas.send_replace(0);
        assert_eq!(throttled.count().await, 2);
    }
}
