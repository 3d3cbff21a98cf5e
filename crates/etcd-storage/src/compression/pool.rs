//! Processes blocks on several threads, and returns the results in the order of the blocks.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, SyncSender, channel, sync_channel},
    },
    thread,
};

use parking_lot::Mutex;

pub(super) type Block = io::Result<Vec<u8>>;

type Work = dyn Fn(&[u8]) -> Block + Send + Sync;

/// A queue of blocks for up to `threads` threads, which are started with the first block.
pub(super) struct Pool {
    threads: usize,
    work: Arc<Work>,
    jobs: Option<Sender<Job>>,
    queue: VecDeque<Slot>,
}

struct Job {
    block: Vec<u8>,
    reply: SyncSender<Block>,
}

enum Slot {
    Done(Block),
    Working(Receiver<Block>),
}

impl Pool {
    pub(super) fn new(threads: usize, work: impl Fn(&[u8]) -> Block + Send + Sync + 'static) -> Self {
        Self {
            threads,
            work: Arc::new(work),
            jobs: None,
            queue: VecDeque::new(),
        }
    }

    /// Blocks in the queue.
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Adds a block. `is_last` avoids starting threads for a single block.
    pub(super) fn push(&mut self, block: Vec<u8>, is_last: bool) -> io::Result<()> {
        if self.threads < 2 || (self.jobs.is_none() && is_last) {
            self.queue.push_back(Slot::Done((self.work)(&block)));
            return Ok(());
        }
        let jobs = match &mut self.jobs {
            Some(jobs) => jobs,
            none => none.insert(start_threads(self.threads, &self.work)?),
        };
        let (reply, done) = sync_channel(1);
        jobs.send(Job { block, reply }).map_err(|_| lost_thread())?;
        self.queue.push_back(Slot::Working(done));
        Ok(())
    }

    /// Waits for the result of the oldest block. `None` when the queue is empty.
    pub(super) fn pop(&mut self) -> Option<Block> {
        Some(match self.queue.pop_front()? {
            Slot::Done(block) => block,
            Slot::Working(done) => done.recv().unwrap_or_else(|_| Err(lost_thread())),
        })
    }
}

/// Starts threads that take jobs from one channel and end when that is dropped.
fn start_threads(threads: usize, work: &Arc<Work>) -> io::Result<Sender<Job>> {
    let (jobs, channel) = channel::<Job>();
    let channel = Arc::new(Mutex::new(channel));
    for _ in 0..threads {
        let (channel, work) = (Arc::clone(&channel), Arc::clone(work));
        thread::Builder::new()
            .name("compression".to_owned())
            .spawn(move || {
                loop {
                    // The guard is dropped at the end of the statement, before the work.
                    let job = channel.lock().recv();
                    let Ok(Job { block, reply }) = job else { break };
                    // Nobody waits for the result when the encoder or decoder was dropped.
                    let _ = reply.send(work(&block));
                }
            })?;
    }
    Ok(jobs)
}

fn lost_thread() -> io::Error {
    io::Error::other("a compression thread ended unexpectedly")
}
