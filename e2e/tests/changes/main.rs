//! A model of changes. A seed chooses edits, tasks and faults. The real etcd-controller, custodian and opstask-controller answer
//! them, against a simulated API server, kubelets and members, in simulated time. See e2e/README.md.

#![allow(clippy::unwrap_used, reason = "in a test that is how an error is shown")]

mod api_server;
mod edits;
mod judge;
mod kubernetes;
mod life;
mod members;
mod objects;
mod stewards;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use testkit::machine::setting;
use tokio::{runtime, task::LocalSet};

use self::{judge::Seen, life::Life, world::SharedWorld};

const DEFAULT_LIVES: u64 = 60;
/// How many lines of a life are printed if it is the only one.
const TRACE_LINES: usize = 2000;

/// Lives `MODEL_LIVES` lives with the seeds from `MODEL_SEED` on.
#[test]
fn each_change_ends_as_asked_or_is_refused() {
    let (lives, first) = (
        setting("MODEL_LIVES", DEFAULT_LIVES).unwrap(),
        setting("MODEL_SEED", 1).unwrap(),
    );
    let (mut seen, mut violations) = (BTreeMap::<Seen, u64>::new(), 0);
    for seed in first..first + lives {
        let world = SharedWorld::default();
        match live(seed, &world) {
            Ok(events) => {
                for event in events {
                    *seen.entry(event).or_default() += 1;
                }
            }
            Err(violation) => {
                violations += 1;
                println!("seed {seed}: violation: {violation:#}");
            }
        }
        if lives == 1 {
            for line in world.lock().trace.iter().take(TRACE_LINES) {
                println!("{line}");
            }
        }
    }
    println!("{lives} lives, {violations} violations: {seen:?}");
    assert_eq!(violations, 0, "MODEL_LIVES=1 MODEL_SEED=<seed> prints a life");
    assert!(
        lives < DEFAULT_LIVES || seen.keys().eq(&Seen::ALL),
        "a rule was never put to the test"
    );
}

/// Time only passes in this runtime while all of its tasks wait.
fn live(seed: u64, world: &SharedWorld) -> anyhow::Result<BTreeSet<Seen>> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()?;
    LocalSet::new().block_on(&runtime, Life::new(seed, world.clone()).live())
}
