//! A model of changes. A seed chooses edits, tasks and faults. The real etcd-controller, custodian and opstask-controller answer
//! them, against a simulated API server, kubelets and members, in simulated time. See e2e/README.md.

#![allow(clippy::unwrap_used, reason = "in a test that is how an error is shown")]

mod api_server;
mod edits;
mod judge;
mod kubernetes;
mod life;
mod members;
mod stewards;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use testkit::machine::setting;
use tokio::{runtime, task::LocalSet};

use self::{judge::Seen, life::Life, world::SharedWorld};

const DEFAULT_LIVES: u64 = 60;
/// How many lines of a life are printed.
const TRACE_LINES: usize = 2000;

/// Lives `MODEL_LIVES` lives with the seeds from `MODEL_SEED` on, until one has a violation.
#[test]
fn each_change_ends_as_asked_or_is_refused() {
    let (lives, first) = (
        setting("MODEL_LIVES", DEFAULT_LIVES).unwrap(),
        setting("MODEL_SEED", 1).unwrap(),
    );
    let mut seen = BTreeMap::<Seen, u64>::new();
    for seed in first..first + lives {
        for event in check(seed, lives == 1) {
            *seen.entry(event).or_default() += 1;
        }
    }
    println!("{lives} lives without a violation: {seen:?}");
    assert!(
        lives < DEFAULT_LIVES || seen.keys().eq(&Seen::ALL),
        "a rule was never put to the test"
    );
}

#[test]
fn rare_lives_have_no_violation() {
    let seeds = include_str!("rare_seeds.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    for seed in seeds.flat_map(str::split_whitespace) {
        check(seed.parse().unwrap(), false);
    }
}

/// A life with a violation is always printed, because a seed doesn't fix the order of requests within a second.
#[expect(clippy::print_stdout, reason = "the life is the output of the test")]
fn check(seed: u64, prints: bool) -> BTreeSet<Seen> {
    let world = SharedWorld::default();
    let result = live(seed, &world);
    if prints || result.is_err() {
        for line in world.lock().trace.iter().take(TRACE_LINES) {
            println!("{line}");
        }
    }
    result
        .map_err(|violation| format!("seed {seed}: violation: {violation:#}"))
        .unwrap()
}

/// Time only passes in this runtime while all of its tasks wait.
fn live(seed: u64, world: &SharedWorld) -> anyhow::Result<BTreeSet<Seen>> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    LocalSet::new().block_on(&runtime, Life::new(seed, world.clone()).live())
}
