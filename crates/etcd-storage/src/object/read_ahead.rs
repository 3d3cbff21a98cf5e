//! Reads objects ahead of their use. Many are opened early, which hides the latency of a store, and a thread
//! decompresses one after the other.

use std::{
    collections::VecDeque,
    io::{self, BufRead, Read},
    mem,
    sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel},
    thread,
};

use super::Object;
use crate::compression::Decoder;

/// Objects that are open at the same time.
const MAX_OPEN_OBJECTS: usize = 64;

/// Objects whose decompression has begun before their use.
const MAX_OBJECTS_AHEAD: usize = 2;

/// Bytes of a chunk.
const CHUNK: usize = 256 << 10;

/// Chunks that are read ahead of each object.
const MAX_CHUNKS_AHEAD: usize = 4;

/// An empty chunk marks the end: without it the reader knows that the thread has died.
type Chunk = io::Result<Vec<u8>>;

/// Objects in their order, each with its decompressed bytes.
pub type Readers<'a, 'o> = &'a mut dyn Iterator<Item = (&'o Object, ObjectReader)>;

/// Calls `body` with a reader of each object. It has to drop a reader before it takes the next one, and needn't read
/// any to its end.
pub fn read_ahead<'o, T>(objects: &[&'o Object], body: impl FnOnce(Readers<'_, 'o>) -> T) -> T {
    let (sender, receivers) = sync_channel(MAX_OBJECTS_AHEAD);
    let (give_back, spare) = channel();
    thread::scope(|scope| {
        scope.spawn(move || send_objects(objects, &sender, &spare));
        // When the iterator is dropped, the thread's next send fails, and it ends.
        body(&mut objects.iter().map(move |object| {
            let reader = ObjectReader {
                chunks: receivers.recv().ok(),
                give_back: give_back.clone(),
                chunk: Vec::new(),
                used: 0,
                done: false,
            };
            (*object, reader)
        }))
    })
}

fn send_objects(objects: &[&Object], receivers: &SyncSender<Receiver<Chunk>>, spare: &Receiver<Vec<u8>>) {
    let mut sources = objects.iter().map(|object| (object.compression, (object.open)()));
    let mut opened = VecDeque::new();
    loop {
        let room = MAX_OPEN_OBJECTS - opened.len();
        opened.extend(sources.by_ref().take(room));
        let Some((compression, source)) = opened.pop_front() else {
            return;
        };
        let (sender, receiver) = sync_channel(MAX_CHUNKS_AHEAD);
        if receivers.send(receiver).is_err() {
            return;
        }
        let decoder = source.map(|source| Decoder::new(compression, source));
        let end = decoder.and_then(|decoder| send_chunks(decoder, &sender, spare));
        // The reader may be gone.
        let _ = sender.send(end.map(|()| Vec::new()));
    }
}

/// Sends the bytes until they end, or until the reader is gone. `spare` has the buffers of chunks that were read.
fn send_chunks(
    mut source: impl Read,
    sender: &SyncSender<Chunk>,
    spare: &Receiver<Vec<u8>>,
) -> io::Result<()> {
    loop {
        let mut chunk = spare.try_recv().unwrap_or_default();
        chunk.resize(CHUNK, 0);
        match source.read(&mut chunk) {
            Ok(count) => chunk.truncate(count),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        }
        if chunk.is_empty() || sender.send(Ok(chunk)).is_err() {
            return Ok(());
        }
    }
}

/// The decompressed bytes of one object.
#[derive(Debug)]
pub struct ObjectReader {
    /// `None` if the thread has died.
    chunks: Option<Receiver<Chunk>>,
    /// Returns buffers to the thread. A new one has to be zeroed, and often has to get its pages from the kernel.
    give_back: Sender<Vec<u8>>,
    chunk: Vec<u8>,
    used: usize,
    done: bool,
}

impl BufRead for ObjectReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.used == self.chunk.len() && !self.done {
            let next = self.chunks.as_ref().and_then(|chunks| chunks.recv().ok());
            let next = next
                .ok_or_else(|| io::Error::other("the thread that reads the snapshot ended unexpectedly"))??;
            let buffer = mem::replace(&mut self.chunk, next);
            if !buffer.is_empty() {
                // The thread may have ended.
                let _ = self.give_back.send(buffer);
            }
            self.used = 0;
            self.done = self.chunk.is_empty();
        }
        Ok(&self.chunk[self.used..])
    }

    fn consume(&mut self, count: usize) {
        self.used += count;
    }
}

impl Read for ObjectReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use super::*;
    use crate::compression::Compression;

    #[test]
    fn objects_are_opened_ahead_and_one_that_is_left_or_fails_spares_the_others() {
        let opened = Arc::new(AtomicUsize::new(0));
        let object = |byte: u8| {
            let opened = Arc::clone(&opened);
            Object {
                name: byte.to_string(),
                compression: Compression::None,
                start: 0,
                last: 0,
                is_pinned: false,
                open: Box::new(move || {
                    opened.fetch_add(1, Ordering::Relaxed);
                    match byte {
                        0 => Ok(Box::new(io::repeat(0))),
                        1 => Err(io::ErrorKind::NotFound.into()),
                        _ => Ok(Box::new(io::repeat(byte).take(CHUNK as u64))),
                    }
                }),
            }
        };
        let objects: Vec<_> = (0..100).map(object).collect();
        read_ahead(&Vec::from_iter(&objects), |readers| {
            let endless = readers.next();
            assert_eq!(opened.load(Ordering::Relaxed), MAX_OPEN_OBJECTS);
            drop(endless);
            let error = readers.next().unwrap().1.read(&mut [0]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            for byte in 2..80 {
                let mut bytes = Vec::new();
                readers.next().unwrap().1.read_to_end(&mut bytes).unwrap();
                assert!(bytes == vec![byte; CHUNK], "object {byte}");
            }
        });
    }

    #[test]
    fn a_buffer_that_is_used_again_has_only_new_bytes() {
        let (give_back, spare) = channel();
        give_back.send(vec![1; CHUNK]).unwrap();
        give_back.send(vec![1; 3]).unwrap();
        let (sender, chunks) = sync_channel(MAX_CHUNKS_AHEAD);
        send_chunks(b"ab".as_slice().chain(&b"cdefg"[..]), &sender, &spare).unwrap();
        let sent: Vec<_> = chunks.try_iter().map(Result::unwrap).collect();
        assert_eq!(sent, [b"ab".to_vec(), b"cdefg".to_vec()]);
    }
}
