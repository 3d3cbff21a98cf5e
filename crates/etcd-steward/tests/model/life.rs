//! Runs the steps of a life. A step that Druid's controllers would refuse or defer does nothing.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::{v1alpha1::Etcd, voters};
use etcd_backup::{
    etcd::hex_id,
    restore::{OnDamage, Purpose, Replaces, RestorePoint, Rules},
};
use serde_json::json;
use snapstore::retention::{KeepFulls, Policy};
use testkit::rng::Rng;

use crate::{
    Model,
    backups::Full,
    invariants::is_same,
    member::{Database, Member, Record, Volume},
    state::time,
    step::{self, Point, Retention, Step, Volumes},
    store::Store,
    world::{Seen, Spec, World},
};

/// How often a steward tries to start its etcd after a step. In the last two attempts, its wait for members with newer
/// data to elect the first leader has timed out.
const ATTEMPTS: usize = 5;

impl Model for World {
    /// The number of members.
    type Setting = usize;
    type Step = Step;
    type Seen = Seen;

    const DEFAULT_LIVES: u64 = 1000;
    const SITUATIONS: &[Seen] = &Seen::ALL;

    fn draw(rng: &mut Rng) -> (usize, Vec<(Step, u64)>) {
        step::draw(rng)
    }

    fn live(&replicas: &usize, steps: &[(Step, u64)]) -> Result<Vec<Seen>> {
        let spec = Spec {
            store: Some(0),
            ..Spec::default()
        };
        let mut world = Self {
            uid: "first".to_owned(),
            replicas,
            mounted: spec.clone(),
            spec,
            ..Self::default()
        };
        world.settle(&mut Rng(0))?;
        world.back_up(Full::IfNeeded);
        for &(step, seed) in steps {
            let rng = &mut Rng(seed);
            world.tick();
            world.take(step)?;
            // Changes of the spec and its Secrets may reach the pods late, and snapshots may lag behind the writes.
            if rng.below(3) > 0 {
                world.mounted = world.spec.clone();
            }
            world.settle(rng)?;
            if world.is_over {
                return Ok(world.seen);
            }
            if rng.below(4) > 0 {
                world.back_up(Full::IfNeeded);
            }
            match rng.below(6) {
                0 => world.check_backups()?,
                1 | 2 => world.check_point_in_time(rng)?,
                _ => {}
            }
        }
        world.check_backups()?;
        Ok(world.seen)
    }
}

impl World {
    fn take(&mut self, step: Step) -> Result<()> {
        let now = self.now;
        match step {
            Step::Write => self.write(1),
            Step::Lease => {
                self.leased_keys += 1;
                self.write(1);
            }
            Step::AddUser => self.change(|database| database.auth.revision += 1),
            Step::EnableAuth => {
                self.spec.has_password = true;
                self.change(|database| database.auth.enabled = true);
            }
            Step::Snapshots(count) => self.take_snapshots(count)?,
            Step::WaitHours(hours) => self.wait(hours * 3600),
            Step::Retention(retention) => self.end_coverage().retention = policy(retention),
            Step::AddKey => self.spec.keys.push(now.to_string()),
            Step::ReplaceKeys => self.end_coverage().keys = vec![now.to_string()],
            Step::DropOldKeys => self.end_coverage().keys = self.spec.keys.pop().into_iter().collect(),
            Step::Store(store) => self.end_coverage().store = store,
            Step::ToggleOutage => self.has_outage = !self.has_outage,
            Step::Quota(keys) => self.spec.quota = Some(keys),
            Step::Scale(replicas) => self.scale(replicas),
            Step::ToggleForeignVoters if self.healthy().is_some() => {
                self.change(|database| database.foreign_voters ^= 3);
            }
            Step::ToggleHibernation if self.foreign_data.is_none() => self.toggle_hibernation(),
            Step::Rehearse(point) => self.rehearse(point)?,
            Step::Rewind(point) => self.rewind(point)?,
            Step::Recover => self.recover()?,
            Step::Recreate(volumes) if self.foreign_data.is_none() => self.recreate(volumes),
            Step::Volumes(volumes) => self.lose_or_roll_back(volumes),
            Step::CopyVolumes => self
                .members
                .iter_mut()
                .for_each(|member| member.copy = member.volume.clone()),
            Step::Silence(ordinals) => {
                for (ordinal, member) in self.members.iter_mut().enumerate() {
                    member.is_down = ordinals.contains(&ordinal);
                }
                self.members
                    .iter_mut()
                    .filter(|member| member.is_down)
                    .for_each(Member::stop);
            }
            Step::ToggleForeignVoters | Step::ToggleHibernation | Step::Recreate(_) => {}
        }
        Ok(())
    }

    /// Lets the stewards start their members, in a random order.
    fn settle(&mut self, rng: &mut Rng) -> Result<()> {
        let (first, stride) = (rng.below(3), 1 + rng.below(2));
        self.elect()?;
        for turn in 0..ATTEMPTS * self.replicas {
            let ordinal = (first + turn * stride) % self.replicas;
            let member = &self.members[ordinal];
            if !(member.runs_etcd || member.is_down || self.hibernates || self.is_over) {
                self.mounted = self.spec.clone();
                let is_late_attempt = turn / self.replicas + 2 >= ATTEMPTS;
                self.start(ordinal, is_late_attempt)?;
                self.elect()?;
            }
        }
        Ok(())
    }

    fn elect(&mut self) -> Result<()> {
        self.check_leaders()?;
        if let Some(leader) = self.serving() {
            self.replicate(&leader);
        }
        Ok(())
    }

    /// Returns the spec for an edit by which the user gives up point-in-time recovery to earlier times.
    fn end_coverage(&mut self) -> &mut Spec {
        self.covered_since = None;
        &mut self.spec
    }

    fn change(&mut self, change: impl FnOnce(&mut Database)) {
        if let Some(mut database) = self.serving() {
            change(&mut database);
            self.commit(database);
        }
    }

    fn write(&mut self, added_keys: i64) {
        let now = self.tick();
        self.change(|database| database.state = database.state.write(now, added_keys));
    }

    /// Lets time pass, in which the schedule causes two full snapshots, and leased keys expire.
    fn wait(&mut self, seconds: i64) {
        self.back_up(Full::IfNeeded);
        for _ in 0..2 {
            self.now += seconds / 2;
            let expired = std::mem::take(&mut self.leased_keys);
            if expired > 0 {
                self.write(-expired);
            }
            self.back_up(Full::Scheduled);
        }
    }

    fn take_snapshots(&mut self, count: usize) -> Result<()> {
        // The first snapshot lets retention delete what has expired anyway. The others must leave the oldest one.
        self.request_snapshot();
        let oldest = self.store().and_then(Store::oldest);
        for _ in 0..count {
            self.request_snapshot();
        }
        ensure!(
            self.store().and_then(Store::oldest) == oldest,
            "unscheduled snapshots have pushed one out: {}",
            oldest.unwrap()
        );
        Ok(())
    }

    fn scale(&mut self, replicas: usize) {
        if self.healthy().is_none() {
            return;
        }
        self.change(|database| database.voters.retain(|ordinal, _| *ordinal < replicas));
        for member in &mut self.members[replicas.min(self.replicas)..] {
            member.stop();
            (member.volume, member.record) = (
                Volume::default(),
                Record {
                    joins_as_learner: true,
                    ..Record::default()
                },
            );
        }
        self.replicas = replicas;
    }

    /// Wakes the Etcd up, or hibernates it. A serving cluster with a store hibernates only after a snapshot.
    fn toggle_hibernation(&mut self) {
        self.hibernates = !self.hibernates
            && (self.spec.store.is_none() || self.serving().is_none() || self.request_snapshot());
        if self.hibernates {
            self.members.iter_mut().for_each(Member::stop);
        }
    }

    fn rehearse(&mut self, point: Point) -> Result<()> {
        self.mounted = self.spec.clone();
        let Some(database) = self.healthy().filter(|_| self.back_up(Full::IfNeeded)) else {
            return Ok(());
        };
        let (Point::Revision(back) | Point::Time(back)) = point;
        let at = self.served.len().saturating_sub(back + 1);
        let mut rules = Rules {
            point: match point {
                Point::Revision(_) => RestorePoint::Revision(self.served[at].revision),
                Point::Time(_) => RestorePoint::Time(time(
                    self.served.get(at + 1).map_or(self.now, |next| next.time - 1),
                )),
            },
            running_cluster: Some(hex_id(database.state.cluster)),
            ..self.rules(Purpose::Check, Replaces::Serving(database.auth))
        };
        self.rehearsed = self
            .store()
            .unwrap()
            .restore(&rules, &self.spec.keys)?
            .ok()
            .map(|(plan, shown)| {
                rules.point = RestorePoint::Revision(shown.state.revision);
                rules.pinned = Some(plan.pin(shown.state.revision, Some(shown.state.keys)));
                (rules, shown)
            });
        Ok(())
    }

    fn rewind(&mut self, point: Point) -> Result<()> {
        if self.rehearsed.is_none() {
            self.rehearse(point)?;
        }
        if let Some((rules, shown)) = self.rehearsed.take()
            && self.healthy().is_some()
            && self.may_make_cluster()
            && self.request_snapshot()
            && let Ok((_, restored)) = self.store().unwrap().restore(&rules, &self.spec.keys)?
        {
            ensure!(
                is_same(&restored, &shown),
                "a rewind differs from its rehearsal: {restored:?}, not {shown:?}"
            );
            self.replace_cluster(&restored);
            self.seen.push(Seen::Rewind);
        }
        Ok(())
    }

    fn recover(&mut self) -> Result<()> {
        let rules = Rules {
            on_damage: OnDamage::FallBack { min_revision: 0 },
            ..self.rules(Purpose::Restore, Replaces::LostData)
        };
        if self.serving().is_none()
            && !self.hibernates
            && self.may_make_cluster()
            && let Some(store) = self.store().filter(|_| !self.has_outage)
            && let Ok((_, restored)) = store.restore(&rules, &self.spec.keys)?
        {
            self.covered_since = None;
            self.replace_cluster(&restored);
            self.seen.push(Seen::Recovery);
        }
        Ok(())
    }

    /// Whether Druid allows a rewind or a recovery. Foreign voters forbid both.
    fn may_make_cluster(&self) -> bool {
        let etcd = Etcd::new(
            "main",
            serde_json::from_value(json!({"replicas": self.replicas})).unwrap(),
        );
        voters::reason_to_refuse_new_cluster(&etcd, self.wanted().iter().map(|member| &member.record.status))
            .is_none()
    }

    fn recreate(&mut self, volumes: Volumes) {
        (self.uid, self.hibernates, self.rehearsed) = (self.now.to_string(), false, None);
        for member in &mut self.members {
            member.stop();
            member.record = Record::default();
        }
        self.lose_or_roll_back(volumes);
    }

    fn lose_or_roll_back(&mut self, volumes: Volumes) {
        let (Volumes::Lost(ordinals) | Volumes::PutBack(ordinals)) = volumes;
        for &ordinal in ordinals {
            let member = &mut self.members[ordinal];
            member.stop();
            member.volume = match volumes {
                Volumes::Lost(_) => Volume::default(),
                Volumes::PutBack(_) => member.copy.clone(),
            };
        }
    }
}

fn policy(retention: Retention) -> Policy {
    let unset = Policy::default();
    match retention {
        Retention::Unset => unset,
        Retention::Limit(limit) => Policy {
            max_backups: Some(limit),
            ..unset
        },
        Retention::NoWindow => Policy {
            delta_retention: Some(Duration::ZERO),
            ..unset
        },
        Retention::Exponential => Policy {
            fulls: KeepFulls::Exponential,
            ..unset
        },
    }
}
