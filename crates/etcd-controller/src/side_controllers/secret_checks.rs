//! Notices changes of Secrets, which this controller may not watch. It reads the resource versions of each Etcd's Secrets
//! again and again, and wakes the driver if one differs. Unchanged Secrets cause no reconcile.
//!
//! # Invariants
//!
//! - Unless `secretCheckInterval` is set, all checks together keep within a budget of requests. Etcds take turns, so more
//!   Secrets make each wait longer, and cost no more.
//! - The first check of a Secret compares it with the version that a reconcile has read. Otherwise a change in between
//!   would be missed.
//! - A Secret that can't be read counts as unchanged. Otherwise a busy API server would cause reconciles.
//!
//! # Example
//!
//! An Etcd has two Secrets of its stewards, and one of an EtcdUser. Their check takes three requests every 45 seconds. A
//! tool writes a password into the third, so the next check has the Etcd and its users reconciled. With 5,000 such Etcds,
//! an Etcd's turn comes only every 50 minutes, and its periodic reconcile is first.

use std::{collections::BTreeSet, time::Duration};

use api::{
    names,
    v1alpha1::{Etcd, EtcdUser},
};
use futures::{StreamExt as _, channel::mpsc};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, Resource, ResourceExt as _, runtime::reflector::Store};
use operator::reconcile::Guarded;
use tokio::{
    sync::Mutex,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep_until},
};
use tracing::debug;

use crate::{
    config::Config,
    model::per_etcd::PerEtcd,
    objects::read::{caches::Caches, dereference::referenced_secrets, secret_versions::SecretVersions},
    side_controllers::{EtcdRef, Queue, reference, users},
};

/// Leaves the rest of a minute for a change to reach the members.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(45);
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The budget of the installation: five requests a second.
const TIME_PER_REQUEST: Duration = Duration::from_millis(200);
/// So many Etcds are checked at once, so that one with many Secrets doesn't hold up the others.
const CONCURRENCY: usize = 16;

/// The driver's side of the checks. Clones share their state.
#[derive(Clone)]
pub(crate) struct SecretChecks {
    /// By the Etcd's UID.
    states: PerEtcd<State>,
    versions: SecretVersions,
    turns: mpsc::UnboundedSender<Turn>,
    interval: Duration,
}

struct State {
    /// The time of the Etcd's turn. A turn with another time is from before the Etcd was forgotten.
    due: Instant,
    has_changed: bool,
}

/// An Etcd's place in the queue. All Etcds have the same interval, so the queue is in the order of their times.
struct Turn {
    etcd: EtcdRef,
    uid: String,
    due: Instant,
}

/// Makes the checks.
pub(crate) struct Checker {
    checks: SecretChecks,
    turns: mpsc::UnboundedReceiver<Turn>,
    budget: Budget,
}

impl SecretChecks {
    pub(crate) fn new(config: &Config, versions: SecretVersions) -> (Self, Checker) {
        let configured = config.secret_check_interval.map(Duration::from);
        let (sender, turns) = mpsc::unbounded();
        let checks = Self {
            states: PerEtcd::default(),
            versions,
            turns: sender,
            interval: configured.unwrap_or(DEFAULT_INTERVAL).max(MIN_INTERVAL),
        };
        let checker = Checker {
            checks: checks.clone(),
            turns,
            budget: Budget(configured.is_none().then(Budget::ticks)),
        };
        (checks, checker)
    }

    /// Whether a Secret of the Etcd has changed since the last call. The first call begins its checks.
    pub(crate) fn take_change(&self, etcd: &Etcd) -> bool {
        let mut states = self.states.lock();
        let state = states
            .entry(etcd.uid().unwrap_or_default())
            .or_insert_with_key(|uid| State {
                due: self.queue(reference(etcd), uid, Instant::now()),
                has_changed: false,
            });
        std::mem::take(&mut state.has_changed)
    }

    /// Ends the checks of an Etcd.
    pub(crate) fn forget(&self, etcd: &impl Resource) {
        let uid = etcd.uid().unwrap_or_default();
        self.states.forget(&uid);
        self.versions.forget(&uid);
    }

    /// Queues the turn that follows one at the time `last`, and returns when it is due.
    fn queue(&self, etcd: EtcdRef, uid: &str, last: Instant) -> Instant {
        let (uid, due) = (uid.to_owned(), last + self.interval);
        // Nobody listens while the process shuts down.
        let _ = self.turns.unbounded_send(Turn { etcd, uid, due });
        due
    }

    fn is_valid(&self, turn: &Turn) -> bool {
        let states = self.states.lock();
        states.get(&turn.uid).is_some_and(|state| state.due == turn.due)
    }

    /// Whether any of these Secrets has changed. Only their metadata is read, and no key or password.
    async fn find_change(
        &self,
        client: &Client,
        budget: &Budget,
        turn: &Turn,
        names: BTreeSet<String>,
    ) -> bool {
        self.versions.keep_only(&turn.uid, &names);
        let namespace = turn.etcd.namespace.as_deref().unwrap_or_default();
        let api = Api::<Secret>::namespaced(client.clone(), namespace);
        let mut has_changed = false;
        for name in names {
            budget.spend().await;
            let found = api.get_metadata_opt(&name).await;
            match found {
                Ok(_) if !self.is_valid(turn) => break,
                Ok(secret) => {
                    let version = secret.and_then(|secret| secret.metadata.resource_version);
                    has_changed |= self.versions.update(&turn.uid, name, version.as_deref());
                }
                // The reconcile that needs the Secret reports a lasting error.
                Err(error) => debug!(name, %error, "failed to check a Secret"),
            }
        }
        has_changed
    }

    /// Records the result of a check that has begun at the time `began`, and queues the next.
    fn record(&self, turn: &Turn, began: Instant, has_changed: bool) {
        let mut states = self.states.lock();
        if let Some(state) = states.get_mut(&turn.uid).filter(|state| state.due == turn.due) {
            state.has_changed |= has_changed;
            state.due = self.queue(turn.etcd.clone(), &turn.uid, began);
        }
    }
}

impl Checker {
    /// Checks the Secrets that `names_of` lists for each Etcd, and wakes the `driver` for changes. Never returns.
    pub(crate) async fn run(
        self,
        client: &Client,
        driver: &Queue,
        names_of: impl Fn(&EtcdRef) -> Option<BTreeSet<String>>,
    ) {
        let Self {
            checks,
            turns,
            budget,
        } = self;
        let (checks, budget, names_of) = (&checks, &budget, &names_of);
        let check = move |turn: Turn| async move {
            sleep_until(turn.due).await;
            if !checks.is_valid(&turn) {
                return;
            }
            let (began, names) = (Instant::now(), names_of(&turn.etcd).unwrap_or_default());
            let count = names.len();
            let has_changed = count > 0 && checks.find_change(client, budget, &turn, names).await;
            checks.record(&turn, began, has_changed);
            if has_changed {
                driver.wake(turn.etcd);
                // The reconcile reads the Secrets once more, which counts too.
                for _ in 0..count {
                    budget.spend().await;
                }
            }
        };
        turns.for_each_concurrent(CONCURRENCY, check).await;
    }
}

/// Spaces the requests of all checks. `None` if there is no limit.
struct Budget(Option<Mutex<Interval>>);

impl Budget {
    fn ticks() -> Mutex<Interval> {
        let mut ticks = interval(TIME_PER_REQUEST);
        // A quiet time saves up no requests.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Mutex::new(ticks)
    }

    /// Waits until another request may be made.
    async fn spend(&self) {
        if let Some(ticks) = &self.0 {
            ticks.lock().await.tick().await;
        }
    }
}

/// The names of all Secrets that this controller reads for an Etcd and its EtcdUsers. `None` if the cache has no such Etcd
/// that can be decoded, or if its Secrets are etcd-druid's concern.
pub(crate) fn names_of(
    caches: &Caches,
    users: &Store<Guarded<EtcdUser>>,
    etcd: &EtcdRef,
) -> Option<BTreeSet<String>> {
    let cached = caches.etcds.get(etcd)?;
    let etcd = cached.0.as_ref().ok().filter(|etcd| !etcd.is_of_etcd_druid())?;
    let (config, members) = (caches.applied_config(etcd), caches.formed_members(etcd));
    let referenced = referenced_secrets(etcd, config.as_ref(), &members).into_keys();
    let of_stewards =
        [names::steward_tls_secret, names::steward_client_secret].map(|name| name(&etcd.name_any()));
    Some(
        referenced
            .chain(of_stewards)
            .chain(users::secret_names(users, etcd))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};
    use testkit::fake_api::Server;
    use tokio::time::sleep;

    use super::*;
    use crate::side_controllers::{Wakeups, queue};

    fn etcd(number: usize) -> Etcd {
        let metadata = json!({"name": format!("e{number}"), "namespace": "ns", "uid": number.to_string()});
        from_value(json!({"metadata": metadata, "spec": {"replicas": 1}})).unwrap()
    }

    fn put_secret(server: &Server, name: &str, version: &str) {
        server.put::<Secret>(
            json!({"metadata": {"name": name, "namespace": "ns", "resourceVersion": version}}),
        );
    }

    /// Starts the checks of so many Etcds, which all have the Secrets `a` and `b`.
    fn start(server: &Arc<Server>, config: &Config, etcds: usize) -> (SecretChecks, Wakeups) {
        put_secret(server, "a", "1");
        put_secret(server, "b", "1");
        let ((checks, checker), (driver, wakeups)) =
            (SecretChecks::new(config, SecretVersions::default()), queue());
        for number in 0..etcds {
            assert!(!checks.take_change(&etcd(number)));
        }
        let client = server.client();
        let names = |_: &EtcdRef| Some(BTreeSet::from(["a".to_owned(), "b".to_owned()]));
        tokio::spawn(async move { checker.run(&client, &driver, names).await });
        (checks, wakeups)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_wakes_the_driver_and_within_a_minute() {
        let server = Server::new();
        let (checks, mut wakeups) = start(&server, &Config::default(), 1);
        checks.versions.note(&etcd(0), "a", Some("0".to_owned()));
        let mut wakes_within = async |minutes: u64| {
            sleep(Duration::from_mins(minutes)).await;
            let has_changed = checks.take_change(&etcd(0));
            assert_eq!(wakeups.take_pending(), usize::from(has_changed));
            has_changed
        };
        assert!(wakes_within(1).await, "changed since a reconcile has read it");
        assert!(!wakes_within(10).await);
        put_secret(&server, "b", "2");
        assert!(wakes_within(1).await);
        server.remove::<Secret>("a");
        assert!(wakes_within(1).await);

        checks.forget(&etcd(0));
        server.clear_requests();
        sleep(Duration::from_mins(10)).await;
        assert!(server.requests().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_fleet_keeps_within_the_budget_unless_an_interval_is_set() {
        let every_100s = Some(Duration::from_secs(100).into());
        for (secret_check_interval, etcds, expected) in
            [(None, 5000, 540..=551), (every_100s, 1000, 2000..=2000)]
        {
            let config = Config {
                secret_check_interval,
                ..Config::default()
            };
            let server = Server::new();
            let (_, mut wakeups) = start(&server, &config, etcds);
            sleep(Duration::from_secs(155)).await;
            let requests = server.requests();
            assert!(expected.contains(&requests.len()), "{}", requests.len());
            assert!(
                requests
                    .iter()
                    .all(|request| request.accept.contains("PartialObjectMetadata"))
            );
            assert_eq!(wakeups.take_pending(), 0);
        }
    }
}
