//! Judges the restores of a life: each is exact, or is refused with the choices, of which the right one is then exact.

use anyhow::{Context as _, Result, bail, ensure};
use rand::{rngs::StdRng, seq::IteratorRandom as _};
use testkit::standalone::StockCluster;

use super::site::History;

const REVISIONS: usize = 4;
/// What the refusals of a time say that no steward can vouch for.
const UNKNOWN_TIME: [&str; 4] = [
    "the state at the requested time isn't known",
    "no delta snapshot records",
    "no full snapshot was taken before",
    // A delta that is dated in the future is left out.
    "are missing between",
];

pub(super) struct Oracle<'a> {
    /// Any of the clusters: they share the store.
    pub(super) store: &'a StockCluster,
    /// Whether the prefix has had only one cluster, so that there is nothing to choose.
    pub(super) is_alone: bool,
    pub(super) exact: usize,
    pub(super) refused: usize,
}

impl Oracle<'_> {
    /// Checks the history that the user means.
    pub(super) fn check(&mut self, meant: &History, rng: &mut StdRng) -> Result<()> {
        self.restore(meant, &[], meant.last().0, false)?;
        for revision in meant.states.keys().sample(rng, REVISIONS) {
            self.restore(meant, &["--revision", &revision.to_string()], *revision, false)?;
        }
        self.check_moments(meant)
    }

    pub(super) fn check_moments(&mut self, meant: &History) -> Result<()> {
        meant.moments.iter().try_for_each(|moment| {
            let point = ["--at", &moment.time.to_string()];
            self.restore(meant, &point, moment.revision, moment.may_be_unknown)
        })
    }

    /// The timeline of another etcd must end with a state of that etcd, however far its steward got.
    pub(super) fn check_other(&mut self, other: &History) -> Result<()> {
        if let Some(timeline) = other.timelines.values().last() {
            let restored = self.store.restored(&["--timeline", timeline])?;
            ensure!(
                other.states.values().any(|state| *state == restored),
                "timeline {timeline} has a state that {} never had",
                other.name
            );
            self.exact += 1;
        }
        Ok(())
    }

    /// `point` means the state at `revision`.
    fn restore(
        &mut self,
        meant: &History,
        point: &[&str],
        revision: i64,
        may_be_unknown: bool,
    ) -> Result<()> {
        let (_, timeline) = meant
            .timelines
            .range(revision..)
            .next()
            .context("nothing was stored")?;
        let picked = [point, &["--timeline", timeline]].concat();
        for flags in [point, &picked] {
            let refusal = match self.store.restored(flags) {
                Ok(restored) => {
                    ensure!(
                        restored == meant.states[&revision],
                        "restore {flags:?} isn't the state of {}",
                        meant.name
                    );
                    self.exact += 1;
                    return Ok(());
                }
                Err(error) => format!("{error:#}"),
            };
            self.refused += 1;
            if may_be_unknown && UNKNOWN_TIME.iter().any(|words| refusal.contains(words)) {
                return Ok(());
            }
            if let Some(offered) = way_to_last_good_state(&refusal) {
                ensure!(
                    self.store.restored(&offered)? == meant.states[&revision],
                    "the offered restore {offered:?} isn't the state of {}",
                    meant.name
                );
                self.exact += 1;
            }
            let names_choice = refusal.contains("--timeline") || way_to_last_good_state(&refusal).is_some();
            let has_choices = names_choice && refusal.contains(timeline);
            ensure!(has_choices && !self.is_alone, "restore {refusal}");
        }
        bail!("restore {picked:?} asks for a choice again")
    }
}

/// The flags that a refusal offers if the newest state has lost most of its keys.
fn way_to_last_good_state(refusal: &str) -> Option<Vec<&str>> {
    let (_, offer) = refusal.split_once("To restore that state, run `etcd-steward restore ")?;
    Some(offer.split('`').next()?.split(' ').collect())
}
