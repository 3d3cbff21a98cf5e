//! File operations on threads of their own, with a timeout: a network file system may hang for hours.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use crate::error::{Error, ErrorKind, Result};

/// For one operation: listing a folder, or reading, writing or syncing a chunk.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Includes operations that hang, since each blocks a thread.
const MAX_CONCURRENT_OPERATIONS: usize = 32;

/// Runs the operations of one store.
#[derive(Debug, Clone)]
pub(crate) struct Blocking {
    permits: Arc<Semaphore>,
    timeout: Duration,
}

impl Default for Blocking {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_OPERATIONS)),
            timeout: OPERATION_TIMEOUT,
        }
    }
}

impl Blocking {
    /// Runs one operation. After a timeout it continues in the background: it can't be aborted.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let unreachable = |detail: String| Error::new(ErrorKind::Unreachable, action, detail);
        let permit = timeout(self.timeout, Arc::clone(&self.permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            return Err(unreachable(format!(
                "the file system doesn't answer: {MAX_CONCURRENT_OPERATIONS} calls are still blocked"
            )));
        };
        let operation = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        match timeout(self.timeout, operation).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(Error::new(ErrorKind::Other, action, error.to_string())),
            Err(_) => Err(unreachable(format!(
                "the file system hasn't answered for {:?}",
                self.timeout
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    };

    use parking_lot::Mutex;

    use super::*;

    /// A file system that hangs until `release` is dropped.
    fn hanging(limit: u64, at_once: usize) -> (Blocking, mpsc::Sender<()>, Arc<Mutex<mpsc::Receiver<()>>>) {
        let (release, held) = mpsc::channel();
        let blocking = Blocking {
            permits: Arc::new(Semaphore::new(at_once)),
            timeout: Duration::from_millis(limit),
        };
        (blocking, release, Arc::new(Mutex::new(held)))
    }

    #[tokio::test]
    async fn operations_on_a_hanging_file_system_time_out() {
        let (blocking, release, held) = hanging(50, 2);
        let hang = || {
            let held = Arc::clone(&held);
            move || {
                let _ = held.lock().recv();
                Ok(())
            }
        };
        for expected in [
            "hasn't answered for 50ms",
            "hasn't answered for 50ms",
            "calls are still blocked",
        ] {
            let error = blocking.run("write x", hang()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unreachable);
            assert!(error.to_string().contains(expected), "{error}");
        }
        drop(release);
        let works = async || blocking.run("write x", || Ok(())).await.is_ok();
        while !works().await {}
    }

    /// The caller may have lost the leadership when the file system works again.
    #[tokio::test]
    async fn abandoned_operations_do_not_start() {
        let (blocking, release, held) = hanging(60_000, 1);
        let first = tokio::spawn({
            let (blocking, held) = (blocking.clone(), Arc::clone(&held));
            async move {
                let hang = move || {
                    let _ = held.lock().recv();
                    Ok(())
                };
                blocking.run("write x", hang).await
            }
        });
        while blocking.permits.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let begun = Arc::new(AtomicBool::new(false));
        let begins = Arc::clone(&begun);
        let second = blocking.run("write y", move || {
            begins.store(true, Ordering::Relaxed);
            Ok(())
        });
        assert!(timeout(Duration::from_millis(20), second).await.is_err());
        drop(release);
        first.await.unwrap().unwrap();
        blocking.run("write z", || Ok(())).await.unwrap();
        assert!(!begun.load(Ordering::Relaxed));
    }
}
