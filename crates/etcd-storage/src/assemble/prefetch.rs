//! Opens and decompresses the next objects on threads of their own while one is being used: a few objects,
//! and a few chunks of each.

use std::{
    io::{self, Read},
    sync::{
        Mutex, PoisonError,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};

use crate::{compression::Decoder, object::Object};

/// Objects that are open at the same time.
const MAX_OPEN_OBJECTS: usize = 4;

/// Bytes of a chunk.
const CHUNK: usize = 256 << 10;

/// Chunks that are read ahead of each object.
const MAX_CHUNKS_AHEAD: usize = 4;

type Chunk = io::Result<Vec<u8>>;

pub(super) type Readers<'a, 'o> = &'a mut dyn Iterator<Item = (&'o Object, PrefetchReader)>;

/// Calls `body` with a reader of each object's decompressed bytes. It must take them in the order of
/// `objects`.
pub(super) fn with_prefetch<'o, T>(objects: &[&'o Object], body: impl FnOnce(Readers<'_, 'o>) -> T) -> T {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        objects.iter().map(|_| sync_channel(MAX_CHUNKS_AHEAD)).unzip();
    let queue = Mutex::new(objects.iter().copied().zip(senders));
    thread::scope(|scope| {
        for _ in 0..MAX_OPEN_OBJECTS.min(objects.len()) {
            scope.spawn(|| {
                loop {
                    // The guard is dropped at the end of the statement, before the work.
                    let next = queue.lock().unwrap_or_else(PoisonError::into_inner).next();
                    let Some((object, sender)) = next else { break };
                    if !send_all(object, &sender) {
                        break;
                    }
                }
            });
        }
        // When the remaining readers are dropped, the threads' next send fails, and they end.
        body(
            &mut objects
                .iter()
                .copied()
                .zip(receivers.into_iter().map(PrefetchReader::new)),
        )
    })
}

/// Sends an object's bytes. Returns false if the reader is gone.
fn send_all(object: &Object, sender: &SyncSender<Chunk>) -> bool {
    let opened = (object.open)().and_then(|source| Decoder::new(object.compression, source));
    let mut decoder = match opened {
        Ok(decoder) => decoder,
        Err(error) => return sender.send(Err(error)).is_ok(),
    };
    loop {
        let mut chunk = vec![0; CHUNK];
        let mut filled = 0;
        let mut failed = None;
        while filled < CHUNK {
            match decoder.read(&mut chunk[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        let last = filled < CHUNK;
        chunk.truncate(filled);
        if filled > 0 && sender.send(Ok(chunk)).is_err() {
            return false;
        }
        if let Some(error) = failed {
            return sender.send(Err(error)).is_ok();
        }
        if last {
            // An empty chunk marks the end: without it the reader knows that the thread has died.
            return sender.send(Ok(Vec::new())).is_ok();
        }
    }
}

/// The decompressed bytes of one object.
pub(super) struct PrefetchReader {
    chunks: Receiver<Chunk>,
    chunk: Vec<u8>,
    used: usize,
    done: bool,
}

impl PrefetchReader {
    fn new(chunks: Receiver<Chunk>) -> Self {
        Self {
            chunks,
            chunk: Vec::new(),
            used: 0,
            done: false,
        }
    }
}

impl Read for PrefetchReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.used == self.chunk.len() && !self.done {
            self.chunk = self
                .chunks
                .recv()
                .map_err(|_| io::Error::other("the reading thread ended early"))??;
            self.used = 0;
            self.done = self.chunk.is_empty();
        }
        let count = out.len().min(self.chunk.len() - self.used);
        out[..count].copy_from_slice(&self.chunk[self.used..self.used + count]);
        self.used += count;
        Ok(count)
    }
}
