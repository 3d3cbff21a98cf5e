//! Limits the requests with which the controller looks for the causes of faults, for all Etcds together. When a whole fleet
//! loses its nodes, the API server is in trouble already.
//!
//! # Invariants
//!
//! - The Etcds take turns in the order in which they asked, so none waits for longer than one round.
//! - Nothing blocks here. An Etcd without a turn is reconciled as always, and only keeps the faults that it has reported.
//!
//! # Example
//!
//! The pods of 2,000 Etcds with three members get no node. The first hundred Etcds are examined at once. The others get turns
//! at even intervals, and each look books the next turn at the end of the queue.

use std::time::Duration;

use api::v1alpha1::Etcd;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{per_etcd::PerEtcd, progress::RETRY_AFTER};

/// The time that a look takes of the budget, for each member. A look makes up to three requests for a member, and
/// a new finding causes as many writes of statuses and Events. So all looks together cause at most 50 requests a second.
const TIME_PER_MEMBER: Duration = Duration::from_millis(120);
/// How much of the budget can be saved up. A few Etcds in trouble never wait, however often they are reconciled.
const SAVINGS: Duration = Duration::from_secs(36);

#[derive(Default)]
pub(crate) struct LookBudget {
    /// The time up to which the budget is spent.
    spent_until: Mutex<Option<Instant>>,
    /// The turns that are booked, by the UID of the Etcd.
    turns: PerEtcd<Instant>,
}

impl LookBudget {
    /// How long the Etcd has to wait for its turn. `None` if the look may begin.
    pub(crate) fn wait(&self, etcd: &Etcd, members: u32) -> Option<Duration> {
        let (uid, now) = (etcd.uid().unwrap_or_default(), Instant::now());
        let turn = self.turns.get(&uid).unwrap_or_else(|| self.book(members, now));
        if turn <= now {
            self.turns.forget(&uid);
            return None;
        }
        self.turns.set(&uid, turn);
        Some(turn - now)
    }

    /// The pause after a look. If there is a queue, the next turn is booked now, which saves a reconcile that would only book it.
    pub(crate) fn next(&self, etcd: &Etcd, members: u32) -> Duration {
        let usual = Instant::now() + RETRY_AFTER;
        if *self.spent_until.lock() <= Some(usual + SAVINGS) {
            return RETRY_AFTER;
        }
        self.wait(etcd, members).unwrap_or(RETRY_AFTER)
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.turns.forget(uid);
    }

    /// Spends the budget for one look, and returns when that look may begin.
    fn book(&self, members: u32, now: Instant) -> Instant {
        let mut spent_until = self.spent_until.lock();
        let end = spent_until.map_or(now, |until| until.max(now)) + TIME_PER_MEMBER * members.max(1);
        *spent_until = Some(end);
        now + (end - now).saturating_sub(SAVINGS)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use api::v1alpha1::EtcdSpec;

    use super::*;

    /// The looks at each of so many Etcds in half an hour, if each is reconciled when the budget says.
    async fn looks(fleet: usize) -> Vec<u32> {
        let (budget, begin) = (LookBudget::default(), Instant::now());
        let mut due: BTreeSet<_> = (0..fleet).map(|number| (begin, number)).collect();
        let (mut looks, mut etcd) = (vec![0; fleet], Etcd::new("main", EtcdSpec::default()));
        while let Some((time, number)) = due
            .pop_first()
            .filter(|(time, _)| *time < begin + Duration::from_mins(30))
        {
            tokio::time::advance(time.saturating_duration_since(Instant::now())).await;
            etcd.metadata.uid = Some(number.to_string());
            let pause = budget.wait(&etcd, 3).unwrap_or_else(|| {
                looks[number] += 1;
                budget.next(&etcd, 3)
            });
            due.insert((time + pause, number));
        }
        looks
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_etcds_never_wait_and_a_fleet_shares_the_budget_evenly() {
        assert_eq!(looks(25).await, [180; 25]);
        let of_fleet = looks(2000).await;
        assert!((5_000..=5_101).contains(&of_fleet.iter().sum::<u32>()));
        assert!(
            of_fleet.iter().all(|looks| (2..=4).contains(looks)),
            "{of_fleet:?}"
        );
    }
}
