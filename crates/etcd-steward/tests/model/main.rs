//! A randomized model test of an Etcd's data. A seed generates a *life*: a sequence of steps such as writes, lost
//! volumes, outages and rewinds. Druid's real restore plan, retention, comparison of keys and start-up decision react
//! to each step. Raft, the storage engine, the backup owner and the controllers are modelled. A life fails if it breaks
//! one of the rules in [`invariants`]. See `e2e/README.md`.

#![allow(clippy::unwrap_used, reason = "in a test that is how an error is shown")]

mod backups;
mod invariants;
mod life;
mod member;
mod raft;
mod startup;
mod state;
mod step;
mod store;
mod world;

use std::collections::BTreeMap;

use testkit::machine::setting;

use self::{life::live, step::Life, world::Seen};

/// Runs `MODEL_LIVES` lives, with the seeds from `MODEL_SEED` on.
#[test]
fn each_life_keeps_the_invariants() {
    let (lives, first) = (
        setting("MODEL_LIVES", 1000).unwrap(),
        setting("MODEL_SEED", 1).unwrap(),
    );
    let (mut seen, mut violations) = (BTreeMap::<Seen, u64>::new(), BTreeMap::<_, Vec<_>>::new());
    for seed in first..first + lives {
        match live(&Life::from_seed(seed)) {
            Ok(events) => {
                for event in events {
                    *seen.entry(event).or_default() += 1;
                }
            }
            Err(violation) => violations.entry(kind(&violation)).or_default().push(seed),
        }
    }
    for &seed in violations.values().flat_map(|seeds| seeds.iter().take(4)) {
        let life = shrink(Life::from_seed(seed));
        println!("seed {seed}: violation: {:#}\n  {life}", live(&life).unwrap_err());
    }
    println!(
        "{lives} lives, {} violations: {seen:?}",
        violations.values().flatten().count()
    );
    assert!(violations.is_empty());
    assert!(
        lives < 1000 || seen.keys().eq(&Seen::ALL),
        "a rule was never put to the test"
    );
}

/// The message of a violation up to its first colon, by which violations are grouped.
fn kind(violation: &anyhow::Error) -> String {
    violation.to_string().split(':').take(1).collect()
}

/// Shortens a failing life: removes steps, one at a time, as long as it still fails.
fn shrink(life: Life) -> Life {
    let without = |at| {
        let mut shorter = life.clone();
        shorter.steps.remove(at);
        shorter
    };
    let shorter = (0..life.steps.len())
        .rev()
        .map(without)
        .find(|shorter| live(shorter).is_err());
    shorter.map_or(life, shrink)
}
