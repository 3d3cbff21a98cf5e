//! A buffer of chunks of equal size. A `Vec` that grows would be copied again and again, and leave the heap
//! fragmented.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures::stream;
use snapstore::Body;

const CHUNK_BYTES: usize = 256 << 10;

/// An append-only buffer. Clones share the completed chunks, and the counter of the length.
#[derive(Debug, Clone, Default)]
pub(super) struct ChunkedBuffer {
    full: Vec<Bytes>,
    last: Vec<u8>,
    len: Arc<AtomicU64>,
}

impl ChunkedBuffer {
    /// The length, which stays readable while something else owns the buffer and writes to it.
    pub(super) fn shared_len(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.len)
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// Turns the last chunk into shared bytes, so that clones are cheap.
    pub(super) fn finish(mut self) -> Self {
        if !self.last.is_empty() {
            self.full.push(std::mem::take(&mut self.last).into());
        }
        self
    }

    pub(super) fn copy_to(&self, sink: &mut impl Write) -> io::Result<()> {
        let chunks = self.full.iter().map(|chunk| &chunk[..]);
        chunks
            .chain([&self.last[..]])
            .try_for_each(|chunk| sink.write_all(chunk))
    }

    pub(super) fn body(&self) -> Body {
        let finished = self.clone().finish();
        let length = finished.len();
        Body::from_stream(stream::iter(finished.full.into_iter().map(Ok)), Some(length))
    }
}

impl Write for ChunkedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.last.capacity() == 0 {
            self.last.reserve_exact(CHUNK_BYTES);
        }
        let count = bytes.len().min(CHUNK_BYTES - self.last.len());
        self.last.extend_from_slice(&bytes[..count]);
        self.len.fetch_add(count as u64, Ordering::Relaxed);
        if self.last.len() == CHUNK_BYTES {
            self.full.push(std::mem::take(&mut self.last).into());
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_have_what_was_written() {
        let mut buffer = ChunkedBuffer::default();
        let written: Vec<u8> = (0..=250).cycle().take(CHUNK_BYTES * 2 + 17).collect();
        for part in written.chunks(1000) {
            buffer.write_all(part).unwrap();
        }
        assert_eq!(buffer.len(), written.len() as u64);
        let finished = buffer.finish();
        assert_eq!(finished.full.len(), 3);
        assert_eq!(finished.full.concat(), written);
        assert_eq!(ChunkedBuffer::default().finish().full.len(), 0);
    }
}
