//! A model of the lives of an Etcd. A seed chooses steps, Druid's own restore plan, retention, comparison of keys and start-up
//! decision answer them, and the result is compared with what the user is owed. See e2e/README.md.

#![allow(clippy::unwrap_used, reason = "in a test that is how an error is shown")]

mod backups;
mod history;
mod judge;
mod life;
mod member;
mod raft;
mod startup;
mod step;
mod store;
mod world;

use std::collections::BTreeMap;

use testkit::machine::setting;

use self::{life::live, step::Life, world::Seen};

/// Lives `MODEL_LIVES` lives with the seeds from `MODEL_SEED` on.
#[test]
fn each_life_gives_what_the_user_is_owed() {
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

/// A violation without its details.
fn kind(violation: &anyhow::Error) -> String {
    violation.to_string().split(':').take(1).collect()
}

/// Leaves out each step without which the life still ends in a violation.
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
