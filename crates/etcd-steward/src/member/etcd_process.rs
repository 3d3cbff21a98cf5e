//! The etcd process beside the steward, as the launcher reports it, and requests to restart it.

use tokio::sync::watch;

use crate::etcd_config::ConfigHash;

/// Shared by the session with the launcher and by all that follow the process. Clones are the same process.
#[derive(Debug, Clone, Default)]
pub struct EtcdProcess {
    running: watch::Sender<Option<ConfigHash>>,
    crash_loop: watch::Sender<Option<String>>,
    version: watch::Sender<String>,
    restart_requests: watch::Sender<u64>,
}

impl EtcdProcess {
    /// The hash of the configuration that etcd runs with; `None` while it doesn't run, or the launcher hasn't
    /// connected.
    pub fn running(&self) -> watch::Receiver<Option<ConfigHash>> {
        self.running.subscribe()
    }

    pub(crate) fn set_running(&self, config: Option<ConfigHash>) {
        self.crash_loop.send_replace(None);
        self.running.send_replace(config);
    }

    /// Describes the crashes, while etcd doesn't run because it keeps ending soon after its start.
    pub(super) fn crash_loop(&self) -> Option<String> {
        self.crash_loop.borrow().clone()
    }

    pub(crate) fn set_crashed(&self, crash_loop: Option<String>) {
        // First, since it is read when `running` changes.
        self.crash_loop.send_replace(crash_loop);
        self.running.send_replace(None);
    }

    /// The version of the etcd binary; empty until the launcher has connected.
    pub fn version(&self) -> watch::Receiver<String> {
        self.version.subscribe()
    }

    pub(crate) fn set_version(&self, version: &str) {
        self.version.send_replace(version.to_owned());
    }

    /// Has etcd shut down cleanly and bootstrapped again, with the configuration as it is then.
    pub fn request_restart(&self) {
        self.restart_requests.send_modify(|count| *count += 1);
    }

    /// Changes with each request.
    pub(crate) fn restart_requests(&self) -> watch::Receiver<u64> {
        self.restart_requests.subscribe()
    }
}
