//! Hashes a long stream on a thread of its own. Without SHA instructions, hashing takes as long as all else that a reader does.

use std::{
    mem,
    panic::resume_unwind,
    sync::mpsc::{SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use super::{Sha256, Sha256Sum};

/// Bytes that are passed to the thread at a time. Shorter streams, like most deltas, aren't worth a thread.
const BLOCK: usize = 256 << 10;
const MAX_QUEUED_BLOCKS: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct BackgroundSha256 {
    /// Has all bytes before those that `worker` has got.
    hasher: Sha256,
    worker: Option<Worker>,
    /// The newest bytes.
    block: Vec<u8>,
}

#[derive(Debug)]
struct Worker {
    blocks: SyncSender<Vec<u8>>,
    thread: JoinHandle<Sha256>,
}

impl BackgroundSha256 {
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while self.block.len() + bytes.len() >= BLOCK {
            let (first, rest) = bytes.split_at(BLOCK - self.block.len());
            self.block.extend_from_slice(first);
            self.submit();
            bytes = rest;
        }
        self.block.extend_from_slice(bytes);
    }

    /// The hash of all bytes so far. More may follow.
    pub(crate) fn sum(&mut self) -> Sha256Sum {
        if let Some(Worker { blocks, thread }) = self.worker.take() {
            drop(blocks);
            self.hasher = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
        self.hasher.update(&mem::take(&mut self.block));
        self.hasher.clone().finish()
    }

    fn submit(&mut self) {
        let block = mem::replace(&mut self.block, Vec::with_capacity(BLOCK));
        if self.worker.is_none() {
            self.worker = Worker::start(self.hasher.clone());
        }
        match &self.worker {
            // This fails only after a panic of the thread, which `sum` passes on.
            Some(worker) => drop(worker.blocks.send(block)),
            None => self.hasher.update(&block),
        }
    }
}

impl Worker {
    /// `None` if the process can't have another thread.
    fn start(mut hasher: Sha256) -> Option<Self> {
        let (blocks, received) = sync_channel::<Vec<u8>>(MAX_QUEUED_BLOCKS);
        let thread = thread::Builder::new().name("sha256".to_owned()).spawn(move || {
            for block in received {
                hasher.update(&block);
            }
            hasher
        });
        thread.ok().map(|thread| Self { blocks, thread })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_the_sum_of_all_bytes_so_far_at_any_size_of_an_update() {
        let data: Vec<u8> = (0..=250).cycle().take(8 * BLOCK + 17).collect();
        for size in [1000, BLOCK - 1, BLOCK, 3 * BLOCK + 1] {
            let (mut hasher, mut len) = (BackgroundSha256::default(), 0);
            for half in data.chunks(data.len() / 2 + 1) {
                half.chunks(size).for_each(|bytes| hasher.update(bytes));
                len += half.len();
                assert_eq!(hasher.sum(), Sha256Sum::of(&data[..len]), "{size}");
            }
        }
    }
}
