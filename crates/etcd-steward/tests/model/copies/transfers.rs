//! Druid's two kinds of copies, and what the target of each owes afterwards.

use std::{mem, rc::Rc, sync::Arc};

use anyhow::{Result, bail};
use etcd_backup::key_counts::{KeyCountReader, KeyCountVerdict};
use snapstore::{
    ManifestIndex, SnapshotKind,
    copy::{self, Comparison, CopyOptions},
    manifest::Keyring,
    retention::{self, KeepFulls, Policy},
};
use testkit::rng::Rng;

use super::{Copies, Place, command, owed::Owed, step::Target};
use crate::{
    prefix::folder::{Folder, Taken},
    state::{State, time},
};

/// The target of copies.
pub(super) struct Replica {
    pub(super) folder: Folder,
    pub(super) owed: Owed,
    /// A reader needs the signing keys from this time on.
    pub(super) signed_since: i64,
}

impl Replica {
    pub(super) fn empty(source: &Folder) -> Self {
        Self {
            folder: source.sibling(),
            owed: Owed {
                states: Vec::new(),
                may_refuse: true,
            },
            signed_since: 0,
        }
    }
}

impl Copies {
    /// Until its next finished copy, the second store may give any state that has been the newest.
    pub(super) fn offer_to_second_store(&mut self) {
        let (owed, second) = (self.owed(), &mut self.second);
        // The first copy begins with the chain that is the newest then.
        if second.folder.bucket.writes() == 0
            && let Some(base) = self.base()
        {
            self.second
                .owed
                .states
                .retain(|newest| newest.state.includes(&base.last));
        }
        self.second.owed.states.extend(owed.states);
    }

    /// The steward's regular copy.
    pub(super) async fn sync(&mut self, stop: Option<usize>, rng: &mut Rng) -> Result<()> {
        let copied = self
            .interrupted(&self.second.folder, stop, Box::pin(self.copy_to_second_store()))
            .await;
        let owed = self.owed();
        match copied.err() {
            _ if owed.may_refuse => {}
            None => {
                (self.second.owed, self.second.signed_since) = (owed, self.keys.since);
                self.synced_address = self.address;
            }
            Some(failure) if stop.is_none() => {
                bail!(
                    "a copy to the second store fails{}: {failure}{}",
                    self.circumstance(),
                    self.first
                )
            }
            Some(_) => {}
        }
        let unexplained = self.before_lost_deletions(&self.second.folder, self.keys.since);
        for newest in &mut self.second.owed.states {
            newest.loss.good.extend(unexplained.iter().cloned());
        }
        let reader = self.keys.reader(self.second.signed_since, rng);
        let (second, rules) = (&self.second, self.any_rules(rng));
        let seen = self.check(Place::SecondStore, &second.folder, &second.owed, &reader, rules);
        self.seen.extend(seen.await?);
        Ok(())
    }

    /// The command `copy`.
    pub(super) async fn copy(
        &mut self,
        target: Target,
        is_newest_only: bool,
        stop: Option<usize>,
        rng: &mut Rng,
    ) -> Result<()> {
        let mut replica = Replica::empty(&self.first);
        if target == Target::Nightly {
            mem::swap(&mut replica, &mut self.nightly);
        }
        // A copy needs no signing keys.
        let keyring = if rng.below(2) == 0 {
            self.keys.all()
        } else {
            Keyring::default()
        };
        let writes = replica.folder.bucket.writes();
        let (from, to) = (self.first.open(&keyring), replica.folder.open(&keyring));
        let command = Box::pin(command::run(&from, &to, is_newest_only));
        let failure = self.interrupted(&replica.folder, stop, command).await.err();
        let owed = self.owed();
        // After a switch, the target may have writes that the source never got.
        let may_fail = stop.is_some()
            || owed.may_refuse
            || self.may_seem_rivals()
            || (writes > 0 && self.has_switched());
        if let Some(failure) = failure.as_ref().filter(|_| !may_fail) {
            let which = if writes == 0 { "an empty" } else { "its earlier" };
            bail!(
                "a copy to {which} target fails{}: {failure}{}\n  to{}",
                self.circumstance(),
                self.first,
                replica.folder
            );
        }
        if failure.is_none() || replica.folder.bucket.writes() > writes {
            replica.signed_since = self.keys.since;
            replica.owed = Owed {
                may_refuse: owed.may_refuse || failure.is_some(),
                ..owed
            };
        }
        let place = if failure.is_some() {
            Place::UnfinishedCopy
        } else {
            Place::FinishedCopy
        };
        let reader = self.keys.reader(replica.signed_since, rng);
        let seen = self.check(
            place,
            &replica.folder,
            &replica.owed,
            &reader,
            self.rules_of_stranger(),
        );
        self.seen.extend(seen.await?);
        if target == Target::Nightly {
            self.nightly = replica;
        }
        Ok(())
    }

    /// The states before each deletion whose delta the `target` can no longer get: it has expired, or was signed before
    /// `signed_since`. Without that delta, the deletion looks exactly like a loss of keys.
    fn before_lost_deletions(&self, target: &Folder, signed_since: i64) -> Vec<Rc<State>> {
        let mut snapshots = self.first.complete();
        snapshots.retain(|taken| taken.at >= signed_since);
        snapshots.extend(target.complete());
        let is_lost_deletion = |state: &&Rc<State>| {
            let has_it = |taken: &Rc<Taken>| {
                taken.name.kind == SnapshotKind::Delta
                    && taken.name.start_revision <= state.revision
                    && taken.last.includes(state)
            };
            state.previous.iter().any(|before| before.keys > state.keys) && !snapshots.iter().any(has_it)
        };
        let deletions = self
            .cluster
            .stored
            .iter()
            .flat_map(State::history)
            .filter(is_lost_deletion);
        deletions
            .flat_map(|state| state.history().skip(1))
            .cloned()
            .collect()
    }

    async fn interrupted<T>(&self, target: &Folder, stop: Option<usize>, copy: impl Future<Output = T>) -> T {
        target.bucket.set_clock(time(self.now));
        target.bucket.break_after(stop);
        let copied = copy.await;
        target.bucket.break_after(None);
        copied
    }

    async fn copy_to_second_store(&self) -> Result<()> {
        let keyring = self.keys.present();
        let (source, mut manifests) = (self.first.open(&keyring), ManifestIndex::default());
        let listing = source.list().await?;
        manifests.refresh(&source, &listing).await?;
        let rules = retention::Rules {
            // Retention reads the real clock, by which all snapshots of the model are years old.
            policy: Policy {
                fulls: KeepFulls::All,
                ..Policy::default()
            },
            cluster: Some(self.cluster.id()),
            ..retention::Rules::default()
        };
        let mut verdicts = Vec::new();
        if !self.loss.good.is_empty() {
            verdicts = KeyCountReader::default()
                .compare(&source, &listing, &manifests, &rules)
                .await?;
            verdicts.retain(|(_, verdict)| *verdict != KeyCountVerdict::Plausible);
        }
        let options = CopyOptions {
            retention: Some((rules, Arc::new(manifests))),
            unverified: verdicts.into_iter().map(|(full, _)| full.name).collect(),
            comparison: Comparison::ManifestOrSize,
            ..CopyOptions::default()
        };
        let target = self.second.folder.open(&keyring);
        let summary = Box::pin(copy::copy(&source, &target, &options, Arc::new(|_| {}))).await?;
        // The steward can't verify what an earlier key has signed.
        let mut failed = summary.failed.into_iter();
        let failed = failed.find(|(name, _)| self.first.taken(name).at >= self.keys.since);
        failed.map_or(Ok(()), |(_, error)| Err(error.into()))
    }
}
