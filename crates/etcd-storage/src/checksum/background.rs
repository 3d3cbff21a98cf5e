//! Hashes a long stream on a thread of its own, where that saves time. Without SHA instructions, hashing takes as long as
//! all else that a reader does.

use std::{
    env, mem,
    panic::resume_unwind,
    sync::{
        LazyLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};

use super::{Sha256, Sha256Sum};

/// Bytes that are passed to the thread at a time. Shorter streams, like most deltas, aren't worth a thread.
const BLOCK: usize = 256 << 10;
const MAX_QUEUED_BLOCKS: usize = 4;

/// Cores that the reader of a stream and its decompression keep busy.
const BUSY_CORES: usize = 2;

/// A thread needs a copy of each byte, and a switch of threads for each block. That pays only if hashing is slow, or if
/// a core is free for it.
static THREAD_SAVES_TIME: LazyLock<bool> = LazyLock::new(|| {
    // With this variable, AWS-LC may ignore instructions that the processor has.
    let is_fast = has_sha_instructions() && env::var_os("OPENSSL_ia32cap").is_none();
    !is_fast || thread::available_parallelism().is_ok_and(|cores| cores.get() > BUSY_CORES)
});

#[cfg(target_arch = "x86_64")]
fn has_sha_instructions() -> bool {
    std::arch::is_x86_feature_detected!("sha")
}

#[cfg(target_arch = "aarch64")]
fn has_sha_instructions() -> bool {
    std::arch::is_aarch64_feature_detected!("sha2")
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn has_sha_instructions() -> bool {
    false
}

#[derive(Debug)]
pub(crate) struct BackgroundSha256 {
    /// If not, all bytes go straight to `hasher`.
    uses_thread: bool,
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

impl Default for BackgroundSha256 {
    fn default() -> Self {
        Self::new(*THREAD_SAVES_TIME)
    }
}

impl BackgroundSha256 {
    fn new(uses_thread: bool) -> Self {
        Self {
            uses_thread,
            hasher: Sha256::default(),
            worker: None,
            block: Vec::new(),
        }
    }

    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        if !self.uses_thread {
            self.hasher.update(bytes);
            return;
        }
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
        let sizes = [1000, BLOCK - 1, BLOCK, 3 * BLOCK + 1];
        for (size, uses_thread) in sizes.into_iter().flat_map(|size| [(size, true), (size, false)]) {
            let (mut hasher, mut len) = (BackgroundSha256::new(uses_thread), 0);
            for half in data.chunks(data.len() / 2 + 1) {
                half.chunks(size).for_each(|bytes| hasher.update(bytes));
                len += half.len();
                assert_eq!(hasher.sum(), Sha256Sum::of(&data[..len]), "{size}, {uses_thread}");
            }
        }
    }
}
