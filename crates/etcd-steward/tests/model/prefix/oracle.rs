//! The result that each reader of the prefix must get. It follows from what really happened, which Druid doesn't see.

use std::rc::Rc;

use anyhow::{Context as _, Result, bail, ensure};
use etcd_backup::{
    etcd::hex_id,
    restore::{Mismatch, Owner, Purpose, Recorded, Refusal, RestorePoint, Rules},
};
use snapstore::manifest::Keyring;
use testkit::rng::Rng;

use super::{PRODUCTION, Prefix, Seen, Stranger, cluster::Cluster};
use crate::state::{State, time};

impl Prefix {
    pub(super) async fn check(&mut self, rng: &mut Rng) -> Result<()> {
        // No reader can know of a cluster that has stored nothing.
        let Some(newest) = self.production.stored.clone() else {
            return Ok(());
        };
        if self.setting.is_etcd_of_druid {
            let rules = Rules::newest(Purpose::Restore, self.production.owner.etcd_uid.as_deref());
            let restored = self
                .folder
                .restore(&Keyring::default(), rules)
                .await?
                .context("an Etcd's own backups are refused")?;
            ensure_same("an Etcd gets other data than its own", &restored, &newest)?;
            self.check_copied_manifest().await?;
        }
        if self.has_unanswered_twin() {
            return Ok(());
        }
        self.check_newest(Rules::default(), &newest).await?;
        let at = rng.below(self.served.len());
        self.check_earlier_state(at, rng).await
    }

    /// Returns the state that production's Etcd restores by itself when it is created again.
    pub(super) async fn check_recreated(&mut self) -> Result<Option<Rc<State>>> {
        let Some(newest) = self.production.stored.clone() else {
            return Ok(None);
        };
        self.check_newest(rules_of_new_etcd(PRODUCTION), &newest).await?;
        Ok(Some(newest))
    }

    /// Until production's steward has answered, a twin looks exactly like a cluster that was set up again.
    fn has_unanswered_twin(&self) -> bool {
        self.strangers.iter().any(|(stranger, cluster)| {
            *stranger != Stranger::Drill && !self.folder.is_outlived(&cluster.id())
        })
    }

    /// The newest state is production's. Only a stranger may cause a refusal, and the choice of the timeline ends it.
    async fn check_newest(&mut self, rules: Rules, owed: &Rc<State>) -> Result<()> {
        let seen = match self.folder.restore(&Keyring::default(), rules).await? {
            Ok(restored) => {
                ensure_same("the newest state is another", &restored, owed)?;
                if self.strangers.is_empty() {
                    Seen::Exact
                } else {
                    Seen::ExactBesideStranger
                }
            }
            Err(Refusal::Undecided(undecided, _)) if !self.strangers.is_empty() => {
                let id = self.production.id();
                ensure!(
                    undecided.choices.iter().any(|choice| choice.id == id),
                    "production isn't among the choices: {undecided}"
                );
                self.check_picked(RestorePoint::Latest, owed).await?;
                Seen::RefusedWithChoices
            }
            Err(refusal) => bail!("the newest state is refused: {refusal}"),
        };
        self.seen.push(seen);
        Ok(())
    }

    async fn check_picked(&self, point: RestorePoint, owed: &Rc<State>) -> Result<()> {
        let rules = Rules {
            point,
            timeline: Some(hex_id(owed.cluster)),
            ..Rules::default()
        };
        let restored = self
            .folder
            .restore(&Keyring::default(), rules)
            .await?
            .context("a picked timeline is refused")?;
        ensure_same("a picked timeline gives another state", &restored, owed)
    }

    /// An Etcd of a namespace that has never stored here restores nothing by itself.
    async fn check_copied_manifest(&mut self) -> Result<()> {
        match self
            .folder
            .restore(&Keyring::default(), rules_of_new_etcd("copied/main"))
            .await?
        {
            Ok(restored) => bail!("a copied manifest restores foreign backups: {restored:?}"),
            Err(Refusal::Unexpected(Mismatch::Foreign { .. })) => self.seen.push(Seen::RefusedAsForeign),
            Err(Refusal::Undecided(..)) => {}
            Err(refusal) => bail!("a copied manifest is refused for another reason: {refusal}"),
        }
        Ok(())
    }

    /// The revision and the time of a state that production has served and stored give that state, or are refused.
    async fn check_earlier_state(&mut self, at: usize, rng: &mut Rng) -> Result<()> {
        let owed = Rc::clone(&self.served[at]);
        let has_stored_it = |cluster: &Cluster| cluster.stored.iter().any(|stored| stored.includes(&owed));
        if !self.replaced.iter().chain([&self.production]).any(has_stored_it) {
            return Ok(());
        }
        let end = self.served.get(at + 1).map_or(self.now + 1, |next| next.time);
        let second = owed.time + i64::try_from(rng.below(usize::try_from(end - owed.time)?))?;
        let mut points = Vec::new();
        if self.folder.has_revision_of(&owed) {
            let point = RestorePoint::Revision(owed.revision);
            self.check_picked(point.clone(), &owed).await?;
            points.push((point, Seen::ExactRevision));
        }
        // With a wrong clock, the steward's times aren't those of the user.
        if !self.had_wrong_clock {
            points.push((RestorePoint::Time(time(second)), Seen::ExactTime));
        }
        for (point, seen) in points {
            let violation = format!("an earlier point gives another state: {point:?}");
            let rules = Rules {
                point,
                ..Rules::default()
            };
            if let Ok(restored) = self.folder.restore(&Keyring::default(), rules).await? {
                ensure_same(&violation, &restored, &owed)?;
                self.seen.push(seen);
            }
        }
        Ok(())
    }
}

/// The rules by which an Etcd that has never run restores from its store.
pub(crate) fn rules_of_new_etcd(name: &str) -> Rules {
    let owner = Owner {
        uid: "new".to_owned(),
        name: name.to_owned(),
        ..Owner::default()
    };
    Rules {
        etcd: Some(name.to_owned()),
        recorded: Recorded {
            owner: Some(owner),
            ..Recorded::default()
        },
        ..Rules::newest(Purpose::Restore, Some("new"))
    }
}

fn ensure_same(violation: &str, restored: &State, owed: &State) -> Result<()> {
    ensure!(
        restored.content == owed.content,
        "{violation}: {restored:?}, not {owed:?}"
    );
    Ok(())
}
