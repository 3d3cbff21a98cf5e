//! Reads a busy connection in batches. etcd sends each event of a watch in a packet of its own, and waking up for it costs
//! more than all else that a backup does with the event.
//!
//! The connection runs on a runtime whose thread sleeps for a moment whenever it runs out of work. Meanwhile the packets
//! gather in the socket, and wake nobody. After a quiet time, the next packet is read at once.

use std::{future::pending, io, sync::LazyLock, thread, time::Duration};

use etcd_client::Client;
use tokio::runtime::{Builder, Handle};
use tokio_util::task::AbortOnDropHandle;

use super::{EtcdError, target::Target};

/// How long packets gather before the next read.
const PAUSE: Duration = Duration::from_millis(10);

static RUNTIME: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .on_thread_park(|| thread::sleep(PAUSE))
        .build()?;
    let handle = runtime.handle().clone();
    let thread = thread::Builder::new().name("batching".to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
});

/// Like [`Target::connect`], which is also the fallback if the process can't have another thread.
pub(super) async fn connect(target: &Target) -> Result<Client, EtcdError> {
    if let Ok(runtime) = &*RUNTIME {
        let target = target.clone();
        let connecting = runtime.spawn(async move { target.connect().await });
        if let Ok(connected) = AbortOnDropHandle::new(connecting).await {
            return connected;
        }
    }
    target.connect().await
}
