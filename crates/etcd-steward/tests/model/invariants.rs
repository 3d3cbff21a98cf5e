//! The invariants that every life must keep. They are judged by what really happened, which Druid doesn't see. A later
//! cluster has a higher ID, so the cluster ID and the revision together order all states.

use std::rc::Rc;

use anyhow::{Context as _, Result, ensure};
use etcd_backup::{
    etcd::hex_id,
    restore::{Purpose, Replaces, RestorePoint, Rules},
};
use testkit::rng::Rng;

use crate::{
    state::{State, time},
    store::Restored,
    world::{Seen, World},
};

const WEEK: i64 = 7 * 24 * 3600;

impl World {
    /// No split brain: at most one cluster has a leader. And no silent rollback: older data serves only if no volume
    /// and no store has anything newer. Also records the state that is served.
    pub(crate) fn check_leaders(&mut self) -> Result<()> {
        let leaders: Vec<_> = self
            .leaders()
            .into_iter()
            .map(|leader| Rc::clone(&leader.state))
            .collect();
        ensure!(leaders.len() < 2, "two clusters serve: {leaders:?}");
        let Some(state) = leaders.into_iter().next() else {
            return Ok(());
        };
        match self.served.last() {
            Some(last) if Rc::ptr_eq(last, &state) => {}
            Some(last) if is_newer(last, &state) => {
                let newer = self
                    .on_volumes()
                    .chain(self.newest_stored())
                    .find(|other| is_newer(other, &state));
                ensure!(
                    newer.is_none(),
                    "an abandoned history serves: {state:?}, beside {newer:?}"
                );
                self.is_over = true;
            }
            _ => self.served.push(state),
        }
        Ok(())
    }

    /// An empty cluster is formed only if no volume and no store has data, and no member is recorded as having run.
    pub(crate) fn check_empty_start(&mut self) -> Result<()> {
        let data = self.on_volumes().chain(self.newest_stored()).next();
        let has_run = self
            .wanted()
            .iter()
            .any(|member| member.record.status.id.is_some());
        ensure!(
            data.is_none() && !has_run,
            "an empty cluster starts: beside {data:?}"
        );
        self.is_over = !self.served.is_empty();
        Ok(())
    }

    /// A restore without a person's consent never gives up newer data on a volume or in the store.
    pub(crate) fn check_automatic_restore(&mut self, Restored { state, .. }: &Restored) -> Result<()> {
        let newer = self
            .on_volumes()
            .chain(self.newest_stored())
            .find(|other| is_newer(other, state));
        ensure!(
            newer.is_none(),
            "older data is restored unasked: {state:?}, beside {newer:?}"
        );
        self.covered_since = None;
        Ok(())
    }

    /// Backups that are ready or proven restore to the state that the backup owner has recorded, both for this Etcd and
    /// for one that is created again.
    pub(crate) fn check_backups(&mut self) -> Result<()> {
        let (Some(access), Some((identity, recorded))) = (self.spec.access(), self.chain.clone()) else {
            return Ok(());
        };
        if access.opens(&identity).is_err() {
            return Ok(());
        }
        let restore = |rules| self.store().unwrap().restore(&rules, &self.spec.keys);
        let is_proven = restore(self.rules(Purpose::Check, Replaces::Nothing))?.is_ok();
        for uid in [&self.uid, "created again"] {
            let mut rules = self.rules(Purpose::Restore, Replaces::LostData);
            (rules.etcd_uid, rules.destination) =
                (Some(uid.to_owned()), rules.destination.filter(|_| is_proven));
            let (_, restored) = restore(rules)?.context("ready backups are refused")?;
            ensure!(
                is_same(&restored, &recorded),
                "ready backups give something else: Etcd {uid} gets {restored:?}, not {recorded:?}"
            );
        }
        self.seen.push(Seen::Ready);
        self.seen.extend(is_proven.then_some(Seen::Proof));
        Ok(())
    }

    /// A point-in-time recovery to a random second gives the state of that second, or is refused. With the default
    /// retention, no second of the last week is refused.
    pub(crate) fn check_point_in_time(&mut self, rng: &mut Rng) -> Result<()> {
        let at = rng.below(self.served.len());
        let (owed, end) = (
            &self.served[at],
            self.served.get(at + 1).map_or(self.now + 1, |next| next.time),
        );
        let second = owed.time + i64::try_from(rng.below(usize::try_from(end - owed.time)?))?;
        // A store can't know what was written before a cluster's first snapshot there, or after its last one.
        let Some(store) = self.store().filter(|store| {
            store
                .timelines
                .get(&owed.cluster)
                .is_some_and(|timeline| timeline.since < second && timeline.last.includes(owed))
        }) else {
            return Ok(());
        };
        let rules = Rules {
            point: RestorePoint::Time(time(second)),
            running_cluster: self.serving().map(|database| hex_id(database.state.cluster)),
            ..Rules::newest(Purpose::Check, Some(&self.uid))
        };
        // Between its last snapshot and its successor, a rewound cluster serves nobody.
        let has_ended = self.served.last().unwrap().cluster != owed.cluster
            && store.timelines[&owed.cluster].until < second;
        let is_guaranteed = !has_ended
            && self
                .covered_since
                .is_some_and(|since| second >= since.max(self.now - WEEK));
        match store.restore(&rules, &self.spec.keys)? {
            Ok((_, Restored { state, .. })) => ensure!(
                state.content == owed.content,
                "a time gives another state: second {second} gives {state:?}, not {owed:?}"
            ),
            Err(refusal) => ensure!(!is_guaranteed, "a second of the last week is refused: {refusal}"),
        }
        self.seen.extend(is_guaranteed.then_some(Seen::GuaranteedSecond));
        Ok(())
    }

    fn on_volumes(&self) -> impl Iterator<Item = &Rc<State>> {
        let databases = self
            .wanted()
            .iter()
            .filter_map(|member| member.volume.database.as_ref());
        databases
            .chain(&self.foreign_data)
            .map(|database| &database.state)
    }

    fn newest_stored(&self) -> Option<&Rc<State>> {
        self.store()?
            .timelines
            .values()
            .next_back()
            .map(|timeline| &timeline.last)
    }
}

pub(crate) fn is_same(one: &Restored, other: &Restored) -> bool {
    (one.state.content, one.auth) == (other.state.content, other.auth)
}

fn is_newer(one: &State, other: &State) -> bool {
    (one.cluster, one.revision) > (other.cluster, other.revision)
}
