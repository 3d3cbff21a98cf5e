//! Waits until Kubernetes has done its work, and judges the result.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use tokio::{time::sleep, try_join};

use crate::{
    application::Application,
    state::{Originals, State},
};

/// A good state counts once it has lasted so long.
const QUIET: Duration = Duration::from_millis(700);
/// A bad one must outlast the delay of a Job's next pod (10 s), and the period of the volume controller (15 s).
const PATIENCE: Duration = Duration::from_secs(20);
/// For states that never stop changing.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Knows what both copies were before the accident.
pub(crate) struct Oracle<'a> {
    copy: Known<'a>,
    twin: Known<'a>,
}

struct Known<'a> {
    application: Application<'a>,
    originals: Originals,
    token: String,
}

impl<'a> Known<'a> {
    async fn read(application: Application<'a>) -> Result<Self> {
        Ok(Self {
            application,
            originals: State::read(application).await?.originals(),
            token: application.token().await?,
        })
    }
}

impl<'a> Oracle<'a> {
    pub(crate) async fn new(copy: Application<'a>, twin: Application<'a>) -> Result<Self> {
        let (copy, twin) = try_join!(Known::read(copy), Known::read(twin))?;
        Ok(Self { copy, twin })
    }

    /// Fails unless both copies come to rest with equal objects.
    pub(crate) async fn compare_objects(&self) -> Result<()> {
        settle(&[self.copy.application, self.twin.application], |states| {
            let (copy, twin) = (
                states[0].normalized(&self.copy.originals),
                states[1].normalized(&self.twin.originals),
            );
            let differences = copy.differences(&twin);
            if differences.is_empty() {
                busy(states)
            } else {
                differences
            }
        })
        .await
        .map(drop)
    }

    /// Also asks Helm and the API server's authentication. The latter remembers a success for ten seconds, so this isn't
    /// for the time before the accident.
    pub(crate) async fn compare_all(&self) -> Result<()> {
        self.compare_objects().await?;
        let (copy, twin) = (self.copy.application, self.twin.application);
        let (found, expected, (), ()) = try_join!(
            copy.release_history(),
            twin.release_history(),
            copy.log_in(&self.copy.token),
            twin.log_in(&self.twin.token),
        )?;
        ensure!(
            found == expected,
            "Helm's history is {found:?} instead of {expected:?}"
        );
        Ok(())
    }
}

/// Waits until the applications run.
pub(crate) async fn come_to_rest(applications: &[Application<'_>]) -> Result<()> {
    settle(applications, busy).await.map(drop)
}

/// Waits until a damaged application no longer changes.
pub(crate) async fn final_state(application: Application<'_>) -> Result<State> {
    Ok(settle(&[application], |_| Vec::new()).await?.remove(0))
}

fn busy(states: &[State]) -> Vec<String> {
    states
        .iter()
        .flat_map(State::busy)
        .map(|key| format!("{key} isn't at rest"))
        .collect()
}

/// Returns the states once they have no problems and have stopped changing.
async fn settle(
    applications: &[Application<'_>],
    problems: impl Fn(&[State]) -> Vec<String>,
) -> Result<Vec<State>> {
    applications[0].plane.wait_for_controllers().await?;
    let read = || try_join_all(applications.iter().copied().map(State::read));
    let mut states = read().await?;
    let (begin, mut changed) = (Instant::now(), Instant::now());
    loop {
        sleep(QUIET).await;
        let next = read().await?;
        if next == states {
            let problems = problems(&states);
            if problems.is_empty() {
                return Ok(states);
            }
            ensure!(changed.elapsed() < PATIENCE, "\n  {}", problems.join("\n  "));
        } else if begin.elapsed() > TIMEOUT {
            bail!("the objects keep changing\n  {}", problems(&next).join("\n  "));
        } else {
            (states, changed) = (next, Instant::now());
        }
    }
}
