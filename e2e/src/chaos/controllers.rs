//! Stops the installed controllers, which all runs share.

use std::{sync::Arc, time::Duration};

use kube::Client;
use tokio::{sync::Mutex, task::JoinHandle, time::sleep};

use crate::controllers::scale_installed;

/// The lock is held while a controller is stopped.
#[derive(Debug, Clone, Default)]
pub struct Controllers(Arc<Mutex<()>>);

impl Controllers {
    /// Stops a controller for a time. The task starts it again even if the run fails meanwhile.
    pub(super) async fn stop(
        &self,
        client: Client,
        name: &'static str,
        time: Duration,
    ) -> JoinHandle<anyhow::Result<()>> {
        let stopped = Arc::clone(&self.0).lock_owned().await;
        tokio::spawn(async move {
            let _stopped = stopped;
            let result = scale_installed(&client, &[name], 0).await;
            sleep(time).await;
            scale_installed(&client, &[name], 1).await.and(result)
        })
    }

    pub(super) fn are_running(&self) -> bool {
        self.0.try_lock().is_ok()
    }

    pub async fn wait_until_running(&self) {
        drop(self.0.lock().await);
    }
}
