//! What the user is owed. These rules go by what really happened, and use none of Druid's code. A later cluster has a higher ID.

use std::rc::Rc;

use anyhow::{Context as _, Result, ensure};
use etcd_backup::restore::{Purpose, Replaces, RestorePoint, Rules};
use etcd_steward::etcd::hex_id;
use testkit::rng::Rng;

use crate::{
    history::{State, time},
    store::Restored,
    world::{Seen, World},
};

const DAY: i64 = 24 * 3600;

impl World {
    /// Never two histories: neither at one time, nor an older one while anything shows a newer one.
    pub(crate) fn judge_leaders(&mut self) -> Result<()> {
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

    /// Never empty unasked.
    pub(crate) fn judge_empty_start(&mut self) -> Result<()> {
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

    /// Without consent, nothing newer is given up.
    pub(crate) fn judge_automatic_restore(&mut self, Restored { state, .. }: &Restored) -> Result<()> {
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

    /// Backups that are ready or proven give what the owner has recorded: to this Etcd, and to one that is created again.
    pub(crate) fn judge_backups(&mut self) -> Result<()> {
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

    /// A restore to a time gives the state of that time or is refused. By default, none of the last day is refused.
    pub(crate) fn judge_a_second(&mut self, chance: &mut Rng) -> Result<()> {
        let at = chance.below(self.served.len());
        let (owed, end) = (
            &self.served[at],
            self.served.get(at + 1).map_or(self.now + 1, |next| next.time),
        );
        let second = owed.time + i64::try_from(chance.below(usize::try_from(end - owed.time)?))?;
        // A store can't know what was written before a cluster's first snapshot there, or after its last one.
        let Some(store) = self.store().filter(|store| {
            store
                .reached
                .get(&owed.cluster)
                .is_some_and(|reach| reach.since < second && reach.last.includes(owed))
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
            && store.reached[&owed.cluster].until < second;
        let is_owed = !has_ended
            && self
                .covered_since
                .is_some_and(|since| second >= since.max(self.now - DAY));
        match store.restore(&rules, &self.spec.keys)? {
            Ok((_, Restored { state, .. })) => ensure!(
                state.content == owed.content,
                "a time gives another state: second {second} gives {state:?}, not {owed:?}"
            ),
            Err(refusal) => ensure!(!is_owed, "a second of the last day is refused: {refusal}"),
        }
        self.seen.extend(is_owed.then_some(Seen::OwedSecond));
        Ok(())
    }

    fn on_volumes(&self) -> impl Iterator<Item = &Rc<State>> {
        let databases = self
            .wanted()
            .iter()
            .filter_map(|member| member.volume.database.as_ref());
        databases.chain(&self.guests).map(|database| &database.state)
    }

    fn newest_stored(&self) -> Option<&Rc<State>> {
        self.store()?
            .reached
            .values()
            .next_back()
            .map(|reach| &reach.last)
    }
}

pub(crate) fn is_same(one: &Restored, other: &Restored) -> bool {
    (one.state.content, one.auth) == (other.state.content, other.auth)
}

fn is_newer(one: &State, other: &State) -> bool {
    (one.cluster, one.revision) > (other.cluster, other.revision)
}
