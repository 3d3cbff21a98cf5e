//! Stops kube-controller-manager for the writes, and finds out when it has examined them.
//!
//! A controller manager that can't renew its Lease exits, and the next one starts with empty caches. So the restore takes the
//! Lease, and holds it for its duration, after which no earlier leader may run any more. A [`Probe`] shows whether a garbage
//! collector runs all the same, as one without leader election does.
//!
//! # Invariants
//!
//! - Each write during a pause is guarded by the Lease, so none is applied after another process has taken it.
//! - The Lease keeps its duration. If the restore is killed, a controller manager takes the Lease back once it has seen no
//!   renewal for that time.

use std::{convert::Infallible, time::Duration};

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnResponse};
use jiff::Timestamp;
use kube_objects::{
    Metadata, Registry,
    controllers::{DEFAULT_LEASE_DURATION, Leadership, Probe},
    undelete::Problem,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::key_restore::{error::KeyRestoreError, live::LiveKeys};

/// What the holder of the Lease begins with during a restore.
const HOLDER: &str = "druid-restore-";
/// For how long a probe has to stay before the garbage collector counts as stopped.
const PROBE_TIME: Duration = Duration::from_secs(3);
/// The kubelet waits longer before each restart of a controller manager that has exited several times.
const RETURN_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the controller managers choose their leader.
#[derive(Debug)]
enum Election {
    Lease(Leadership),
    /// The API server encrypts the Lease, which had this modification revision. Druid can write neither that nor a probe.
    Encrypted(i64),
    Off,
    /// There is no such Lease, and the API server encrypts ServiceAccounts, so it might not be able to read a probe.
    Unobservable,
}

pub(super) struct Controllers<'a> {
    live: &'a LiveKeys<'a>,
    registry: &'a Registry,
    election: Election,
}

impl<'a> Controllers<'a> {
    pub(super) async fn find(
        live: &'a LiveKeys<'a>,
        registry: &'a Registry,
    ) -> Result<Self, KeyRestoreError> {
        let election = match live.get_one(&Leadership::key(registry), 0).await? {
            Some(lease) => Leadership::decode(lease.value())
                .map_or_else(|| Election::Encrypted(lease.mod_revision()), Election::Lease),
            None => match live.first(&Probe::ServiceAccount.folder(registry)).await? {
                Some(other) if Metadata::decode(other.value()).is_err() => Election::Unobservable,
                _ => Election::Off,
            },
        };
        Ok(Self {
            live,
            registry,
            election,
        })
    }

    /// Tells the user what a pause means.
    pub(super) fn announcement(&self) -> String {
        match &self.election {
            Election::Lease(lease) => format!(
                "the restore pauses Kubernetes' controllers in all namespaces for about {} seconds, and \
                 kube-controller-manager restarts. On k3s, that restarts the leading server. Pods keep running",
                lease.duration().as_secs() + 5
            ),
            _ => "Druid can't take the Lease of kube-controller-manager, so \
                 the restore refuses unless you have stopped each controller manager"
                .to_owned(),
        }
    }

    /// Waits until the controllers have taken the Lease back from a restore that was killed after its last write.
    pub(super) async fn await_freed(mut self) -> Result<Option<Problem>, KeyRestoreError> {
        let deadline = Instant::now() + RETURN_TIMEOUT;
        while matches!(&self.election, Election::Lease(lease) if lease.holder_identity.starts_with(HOLDER)) {
            if Instant::now() > deadline {
                return Ok(Some(Problem::Unchecked));
            }
            sleep(POLL_INTERVAL).await;
            self = Self::find(self.live, self.registry).await?;
        }
        Ok(None)
    }

    /// Takes the Lease, if there is one that can be written.
    pub(super) async fn pause(self) -> Result<Pause<'a>, KeyRestoreError> {
        let pause = Pause {
            holder: format!("{HOLDER}{:016x}", rand::random::<u64>()),
            revision: Mutex::new(0),
            were_running: matches!(&self.election, Election::Lease(lease)
                if !lease.has_expired(Timestamp::now()) || lease.holder_identity.starts_with(HOLDER)),
            controllers: self,
        };
        if pause.is_held() {
            pause.hand_over(None, &pause.holder).await?;
        }
        Ok(pause)
    }

    fn probe(&self) -> Probe {
        match self.election {
            Election::Lease(_) => Probe::Lease,
            _ => Probe::ServiceAccount,
        }
    }

    async fn has_probe(&self) -> Result<bool, KeyRestoreError> {
        Ok(self
            .live
            .get_one(&self.probe().key(self.registry), 0)
            .await?
            .is_some())
    }

    async fn put_probe(&self) -> Result<(), KeyRestoreError> {
        let value = self
            .probe()
            .value(&format!("{:032x}", rand::random::<u128>()), Timestamp::now());
        self.live
            .write(&Txn::new().and_then([TxnOp::put(self.probe().key(self.registry), value, None)]))
            .await?;
        Ok(())
    }

    async fn delete_probe(&self) -> Result<(), KeyRestoreError> {
        self.live
            .write(&Txn::new().and_then([TxnOp::delete(self.probe().key(self.registry), None)]))
            .await?;
        Ok(())
    }

    /// Whether a garbage collector deletes the probe before the deadline.
    async fn collects_probe(&self, deadline: Instant) -> Result<bool, KeyRestoreError> {
        while self.has_probe().await? {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    async fn lease(&self) -> Result<Option<KeyValue>, KeyRestoreError> {
        Ok(self.live.get_one(&Leadership::key(self.registry), 0).await?)
    }
}

/// What is known about the controllers after the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Examination {
    Done,
    /// The user had stopped them.
    Stopped,
    Missing,
}

pub(super) struct Pause<'a> {
    controllers: Controllers<'a>,
    holder: String,
    /// The modification revision of the Lease while the restore holds it. The lock keeps a renewal from failing a write.
    revision: Mutex<i64>,
    were_running: bool,
}

impl Pause<'_> {
    pub(super) fn is_held(&self) -> bool {
        matches!(self.controllers.election, Election::Lease(_))
    }

    /// Renews the Lease until that fails.
    pub(super) async fn hold(&self) -> Result<Infallible, KeyRestoreError> {
        let Election::Lease(lease) = &self.controllers.election else {
            return std::future::pending().await;
        };
        loop {
            sleep(lease.duration() / 8).await;
            self.hand_over(Some(&self.holder), &self.holder).await?;
        }
    }

    /// Gives the Lease to `next`. Fails unless it is held by `current`, if that is set.
    async fn hand_over(&self, current: Option<&str>, next: &str) -> Result<(), KeyRestoreError> {
        let mut revision = self.revision.lock().await;
        loop {
            let lease = self
                .controllers
                .lease()
                .await?
                .ok_or(KeyRestoreError::PauseLost)?;
            let holder = Leadership::decode(lease.value()).map(|lease| lease.holder_identity);
            let value = Leadership::hand_over(lease.value(), next, Timestamp::now());
            let value = value
                .filter(|_| current.is_none() || holder.as_deref() == current)
                .ok_or(KeyRestoreError::PauseLost)?;
            let txn = Txn::new()
                .when([Compare::mod_revision(
                    lease.key(),
                    CompareOp::Equal,
                    lease.mod_revision(),
                )])
                .and_then([TxnOp::put(lease.key(), value, None)]);
            let answer = self.controllers.live.write(&txn).await?;
            if let Some(header) = answer.header().filter(|_| answer.succeeded()) {
                *revision = header.revision();
                return Ok(());
            }
        }
    }

    /// Returns when no controller manager runs any more, and fails if one goes on.
    pub(super) async fn await_stop(&self) -> Result<(), KeyRestoreError> {
        let controllers = &self.controllers;
        // A leader whose last request hangs may need a moment longer than the duration of its Lease.
        let last_probe = match &controllers.election {
            Election::Lease(lease) => {
                sleep(lease.duration().saturating_sub(PROBE_TIME)).await;
                Instant::now() + 3 * PROBE_TIME
            }
            Election::Off => Instant::now(),
            Election::Unobservable => return Err(KeyRestoreError::NoElection),
            Election::Encrypted(revision) => {
                let deadline = Instant::now() + DEFAULT_LEASE_DURATION;
                while controllers
                    .lease()
                    .await?
                    .is_some_and(|lease| lease.mod_revision() == *revision)
                {
                    if Instant::now() > deadline {
                        return Ok(());
                    }
                    sleep(POLL_INTERVAL).await;
                }
                return Err(KeyRestoreError::ControllersRun);
            }
        };
        loop {
            controllers.put_probe().await?;
            if !controllers.collects_probe(Instant::now() + PROBE_TIME).await? {
                return Ok(());
            } else if Instant::now() > last_probe {
                return Err(KeyRestoreError::ControllersRun);
            }
        }
    }

    /// Applies the operations unless the Lease has been lost.
    pub(super) async fn transact(&self, operations: Vec<TxnOp>) -> Result<TxnResponse, KeyRestoreError> {
        let Controllers { live, registry, .. } = self.controllers;
        let revision = self.revision.lock().await;
        let guard = self
            .is_held()
            .then(|| Compare::mod_revision(Leadership::key(registry), CompareOp::Equal, *revision));
        let answer = live
            .write(&Txn::new().when(Vec::from_iter(guard)).and_then(operations))
            .await?;
        answer
            .succeeded()
            .then_some(answer)
            .ok_or(KeyRestoreError::PauseLost)
    }

    /// Lets the controllers go on. A failure only delays them until the Lease expires.
    pub(super) async fn release(&self) {
        if self.is_held()
            && let Err(error) = self.hand_over(Some(&self.holder), "").await
        {
            warn!(%error, "failed to release the Lease of kube-controller-manager, which expires by itself");
        }
    }

    /// Waits until a new garbage collector has examined all objects.
    pub(super) async fn await_examination(&self) -> Result<Examination, KeyRestoreError> {
        let controllers = &self.controllers;
        if matches!(controllers.election, Election::Encrypted(_)) {
            return Ok(Examination::Stopped);
        }
        let patience = if self.were_running {
            RETURN_TIMEOUT
        } else {
            PROBE_TIME
        };
        let deadline = Instant::now() + patience;
        if !controllers.collects_probe(deadline).await? {
            controllers.delete_probe().await?;
            return Ok(if self.were_running {
                Examination::Missing
            } else {
                Examination::Stopped
            });
        } else if !self.is_held() {
            // The garbage collector was only too busy for the probe, and has been running during the writes.
            return Err(KeyRestoreError::PauseLost);
        }
        // The first probe was among the objects that the collector has listed. The second one is queued behind all of them.
        controllers.put_probe().await?;
        let is_done = controllers
            .collects_probe(Instant::now() + RETURN_TIMEOUT)
            .await?;
        Ok(if is_done {
            Examination::Done
        } else {
            Examination::Missing
        })
    }
}
