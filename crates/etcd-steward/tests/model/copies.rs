//! A third model, of one owner's backups: its store, its second store, and the copies that Druid and other tools make of them.
//! The copies, the listings and the restore plan are Druid's own code, and the steward is that of [`crate::prefix`]. No
//! stranger stores here, so a complete store must never be refused.

mod advice;
mod command;
mod keys;
mod mirror;
mod oracle;
mod owed;
mod step;
mod transfers;

use std::{mem, rc::Rc};

use anyhow::Result;
use etcd_backup::etcd::hex_id;
use snapstore::{MIN_REVISION_BUMP, SnapshotKind, timeline::Owner};
use testkit::rng::Rng;

use self::{
    keys::Keys,
    owed::{Loss, Owed},
    step::{Setting, Step, Tool},
    transfers::Replica,
};
use crate::{
    Model,
    prefix::{
        PRODUCTION,
        cluster::Cluster,
        folder::{Folder, Taken},
    },
    state::State,
};

/// Situations that must occur in a full run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    Exact(Place),
    Refused(Place),
    ExactIdleTime,
    FollowedArrived,
    FollowedChoice,
    FollowedLastGood,
    Switched,
}

/// What a reader restores from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    OwnStore,
    SecondStore,
    FinishedCopy,
    UnfinishedCopy,
    /// The copy of another tool.
    Mirror,
}

pub(crate) struct Copies {
    setting: Setting,
    /// The true time, in seconds.
    now: i64,
    keys: Keys,
    first: Folder,
    second: Replica,
    nightly: Replica,
    cluster: Cluster,
    /// Counts the members that the cluster has had.
    address: u64,
    /// The address that the second store knows.
    synced_address: u64,
    /// Whether the cluster was restored onto an address that its store didn't know, which looks exactly like a drill.
    has_moved_unseen: bool,
    loss: Loss,
    /// Each state that was stored, in order.
    stored: Vec<Rc<State>>,
    /// The seconds in which a steward was watching, and had stored all writes.
    watched: Vec<Watch>,
    /// The steps so far, for messages and for what a reader can't know after them.
    past: Vec<Step>,
    is_doomed: bool,
    seen: Vec<Seen>,
}

struct Watch {
    state: Rc<State>,
    from: i64,
    until: i64,
}

impl Model for Copies {
    type Setting = Setting;
    type Step = Step;
    type Seen = Seen;

    const DEFAULT_LIVES: u64 = 500;
    const SITUATIONS: &[Seen] = &[
        Seen::Exact(Place::OwnStore),
        Seen::Exact(Place::SecondStore),
        Seen::Exact(Place::FinishedCopy),
        Seen::Exact(Place::Mirror),
        Seen::Refused(Place::UnfinishedCopy),
        Seen::Refused(Place::Mirror),
        Seen::ExactIdleTime,
        Seen::FollowedArrived,
        Seen::FollowedChoice,
        Seen::FollowedLastGood,
        Seen::Switched,
    ];

    fn draw(rng: &mut Rng) -> (Setting, Vec<(Step, u64)>) {
        step::draw(rng)
    }

    #[tokio::main(flavor = "current_thread")]
    async fn live(setting: &Setting, steps: &[(Step, u64)]) -> Result<Vec<Seen>> {
        let mut copies = Self::new(*setting).await?;
        for &(step, seed) in steps {
            Box::pin(copies.take(step, &mut Rng(seed))).await?;
        }
        copies.seen.retain(|seen| Self::SITUATIONS.contains(seen));
        Ok(copies.seen)
    }
}

impl Copies {
    async fn new(setting: Setting) -> Result<Self> {
        let state = Rc::new(State {
            cluster: 1,
            revision: 1,
            keys: 110,
            ..State::default()
        });
        let first = Folder::new(setting.is_large);
        let mut copies = Self {
            setting,
            now: 0,
            keys: Keys::new(setting.may_ignore),
            second: Replica::empty(&first),
            nightly: Replica::empty(&first),
            first,
            cluster: Cluster::new(Owner::default(), state),
            address: 1,
            synced_address: 1,
            has_moved_unseen: false,
            loss: Loss::default(),
            stored: Vec::new(),
            watched: Vec::new(),
            past: Vec::new(),
            is_doomed: false,
            seen: Vec::new(),
        };
        copies.cluster.owner = copies.owner(Tool::Etcdutl, "first");
        copies.cluster.compression = setting.compression;
        if setting.is_signed {
            copies.change_key()?;
        }
        copies.back_up(true).await?;
        Ok(copies)
    }

    /// Advances the clock. The returned time is unique, so it also serves as an ID.
    fn tick(&mut self) -> i64 {
        self.now += 5;
        self.now
    }

    async fn take(&mut self, step: Step, rng: &mut Rng) -> Result<()> {
        let is_possible = match step {
            Step::ComeBackEmpty | Step::ReplaceMember => !self.setting.is_etcd_of_druid,
            Step::ChangeKey => self.setting.is_signed,
            Step::Switch => !self.second.owed.may_refuse,
            _ => true,
        };
        if !is_possible {
            return Ok(());
        }
        self.past.push(step);
        let now = self.tick();
        match step {
            Step::Write => self.write(1),
            Step::Flood => self.write(250),
            Step::CleanUp => self.write(-self.cluster.state.keys * 2 / 3),
            Step::FullSnapshot => {}
            Step::Idle => self.now += 200,
            Step::Restore { back, tool } => self.restore(back, tool).await?,
            Step::RestoreOften => self.check_requests_of_many_timelines().await?,
            Step::ComeBackEmpty => {
                let empty = State {
                    content: now,
                    ..State::default()
                };
                let state = Rc::new(empty).restored_as(now, 1);
                self.loss = self.loss_after_replacement(true);
                self.replace(self.owner(Tool::Etcdutl, ""), state, None).await?;
            }
            Step::ReplaceMember => {
                self.address += 1;
                self.cluster.owner.peer_urls = self.owner(Tool::Etcdutl, "").peer_urls;
            }
            Step::ChangeKey => self.change_key()?,
            Step::Switch => self.switch().await?,
            // The steward does nothing in the other steps, so they meet what a killed one has left.
            Step::Doom => {
                self.is_doomed = true;
                return Ok(());
            }
            Step::Clock(hours) => {
                // The odd second keeps the names of snapshots apart.
                self.cluster.clock_error = hours * 3601;
                return Ok(());
            }
            Step::Expire(percent) => {
                self.expire(percent);
                return self.check_own_store(rng).await;
            }
            Step::LookBack => return self.check_watched_times(rng).await,
            Step::Sync { stop } => return self.sync(stop, rng).await,
            Step::Copy {
                target,
                is_newest_only,
                stop,
            } => return self.copy(target, is_newest_only, stop, rng).await,
            Step::Mirror { is_shuffled, percent } => return self.mirror(is_shuffled, percent, rng).await,
        }
        self.back_up(matches!(step, Step::FullSnapshot | Step::ChangeKey))
            .await?;
        self.check_own_store(rng).await
    }

    fn write(&mut self, added_keys: i64) {
        let now = self.tick();
        self.cluster.state = self.cluster.state.write(now, added_keys);
        // Later deletions may explain why a cluster that had recovered is small again.
        self.loss.certain = self.loss.newest(&self.cluster.state).loss.certain;
    }

    async fn back_up(&mut self, wants_full: bool) -> Result<()> {
        let (now, before) = (self.tick(), self.cluster.stored.clone());
        self.cluster.back_up(&self.first, wants_full, now).await?;
        let last = self
            .first
            .bucket
            .paths()
            .pop()
            .and_then(|path| self.first.taken_at(&path));
        if let Some(last) = last.filter(|last| self.is_doomed && last.at == now) {
            (self.is_doomed, self.cluster.watched) = (false, None);
            self.first.bucket.remove(&last.manifest_path());
            if last.name.kind == SnapshotKind::Delta || before.is_none() {
                self.cluster.stored = before;
            }
        } else {
            let state = Rc::clone(&self.cluster.state);
            match self.watched.last_mut() {
                Some(watch) if Rc::ptr_eq(&watch.state, &state) => watch.until = now,
                _ => {
                    self.stored.push(Rc::clone(&state));
                    self.watched.push(Watch {
                        state,
                        from: now,
                        until: now,
                    });
                }
            }
        }
        self.offer_to_second_store();
        Ok(())
    }

    /// What the first store owes.
    fn owed(&self) -> Owed {
        let Cluster { stored, state, .. } = &self.cluster;
        // The snapshots of killed stewards have no manifests, and may be used or not.
        let is_owed = |state: &&Rc<State>| stored.as_ref().is_none_or(|stored| state.includes(stored));
        let states = state.history().take_while(is_owed);
        let mut states: Vec<_> = states.map(|state| self.loss.newest(state)).collect();
        if stored.is_none() {
            // Nothing is missing from the last good state either.
            let good = self.loss.certain.iter().map(|good| Loss::default().newest(good));
            states.extend(good);
        }
        Owed {
            states,
            may_refuse: stored.is_none(),
        }
    }

    async fn restore(&mut self, back: usize, tool: Tool) -> Result<()> {
        let restored = Rc::clone(self.stored.iter().rev().nth(back).unwrap_or(&self.stored[0]));
        if tool != Tool::Druid && !self.setting.is_etcd_of_druid {
            let noticed = (tool == Tool::Etcdutl).then_some(&restored);
            self.loss = noticed.map_or_else(|| self.loss_after_replacement(false), |_| Loss::default());
            let state = restored.restored_as(self.tick(), restored.revision);
            return self.replace(self.owner(tool, ""), state, noticed).await;
        }
        if self.setting.is_etcd_of_druid && tool == Tool::Druid {
            // A rewind stores the state that it gives up.
            self.back_up(true).await?;
        } else if self.setting.is_etcd_of_druid {
            // A recovery follows the loss of the stewards, and of what they have seen since their last snapshot.
            let last = self.first.complete().iter().map(|taken| taken.at).max();
            let watch = self.watched.last_mut().unwrap();
            watch.until = watch.until.min(last.unwrap_or_default());
        }
        let uid = self.cluster.owner.etcd_uid.clone().unwrap_or_default();
        self.restore_with_druid(&restored, &uid).await
    }

    async fn restore_with_druid(&mut self, restored: &Rc<State>, uid: &str) -> Result<()> {
        let revisions = self
            .stored
            .iter()
            .chain([&self.cluster.state])
            .map(|state| state.revision);
        let revision = revisions.max().unwrap() + MIN_REVISION_BUMP;
        let state = restored.restored_as(self.tick(), revision);
        self.loss = Loss::default();
        self.replace(self.owner(Tool::Druid, uid), state, Some(restored))
            .await
    }

    async fn replace(&mut self, owner: Owner, state: Rc<State>, restored: Option<&Rc<State>>) -> Result<()> {
        let mut next = Cluster::new(owner, state);
        next.restored_from = restored.cloned();
        next.succeed(&self.cluster, &self.first).await?;
        self.cluster = next;
        Ok(())
    }

    fn loss_after_replacement(&self, is_accident: bool) -> Loss {
        // If the replaced cluster has stored nothing, nobody knows how many keys it had.
        let is_known = self.cluster.stored.is_some();
        let last = self.cluster.stored.as_ref().or_else(|| self.stored.last());
        let mut loss = self.loss.after(last.unwrap(), is_accident && is_known);
        if !is_known {
            loss.good.clone_from(&self.stored);
        }
        // A killed steward has left this state without a manifest.
        loss.good.push(Rc::clone(&self.cluster.state));
        loss
    }

    async fn switch(&mut self) -> Result<()> {
        let rules = self.rules_of_stranger();
        let Ok(restored) = self.second.folder.restore(&self.keys.all(), rules).await? else {
            return Ok(());
        };
        (self.second.owed, self.second.signed_since) = (self.owed(), self.keys.since);
        mem::swap(&mut self.first, &mut self.second.folder);
        self.seen.push(Seen::Switched);
        self.has_moved_unseen |= self.synced_address != self.address;
        self.synced_address = self.address;
        self.cluster.watched = None;
        self.restore_with_druid(&restored, &self.now.to_string()).await
    }

    fn change_key(&mut self) -> Result<()> {
        self.keys.change(self.now)?;
        self.cluster.keyring = self.keys.present();
        // A cluster that has stored nothing yet can no longer verify the record that names its address.
        self.has_moved_unseen |= self.cluster.stored.is_none() && self.address > 1;
        // Until the next full snapshot is complete, no reader can do without the old key.
        self.is_doomed = false;
        Ok(())
    }

    /// The last complete full snapshot of the present cluster.
    fn base(&self) -> Option<Rc<Taken>> {
        let complete = self.first.complete().into_iter();
        let fulls = complete.filter(|taken| taken.name.kind == SnapshotKind::Full);
        fulls
            .filter(|full| self.cluster.state.includes(&full.last))
            .max_by_key(|full| full.at)
    }

    fn expire(&mut self, percent: usize) {
        let Some(base) = self.base() else {
            return;
        };
        let paths = self.first.bucket.paths();
        let older = paths.iter().position(|path| *path == base.path()).unwrap();
        for path in &paths[..(older * percent).div_ceil(100)] {
            self.first.bucket.remove(path);
        }
    }

    /// The Etcd with this UID, or else the etcd that the tool makes at the present address.
    fn owner(&self, tool: Tool, uid: &str) -> Owner {
        if self.setting.is_etcd_of_druid {
            return Owner {
                etcd: Some(PRODUCTION.to_owned()),
                etcd_uid: Some(uid.to_owned()),
                ..Owner::default()
            };
        }
        let id = match tool {
            Tool::Druid => self.now.cast_unsigned(),
            Tool::Etcdutl | Tool::Unnoticed => self.address << 32,
        };
        Owner {
            cluster_id: Some(hex_id(id)),
            peer_urls: [format!("http://member-{}", self.address)].into(),
            ..Owner::default()
        }
    }

    fn has_switched(&self) -> bool {
        self.seen.contains(&Seen::Switched)
    }

    fn had_wrong_clock(&self) -> bool {
        self.past
            .iter()
            .any(|step| matches!(step, Step::Clock(hours) if *hours != 0))
    }
}
