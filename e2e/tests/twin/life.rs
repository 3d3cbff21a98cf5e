//! The course of a life: the set-up, the accident, the undelete and the aftermath.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use tokio::{time::sleep, try_join};

use crate::{
    application::Application,
    control_plane::{COPY, ControlPlane, TWIN},
    oracle::{Oracle, come_to_rest, final_state},
    plan::{Accident, Plan, Shape},
    state::State,
    undelete::undelete,
};

/// The undelete takes deletions that are at most 2 s apart for one accident, and rollouts delete pods.
const TIME_BEFORE_ACCIDENT: Duration = Duration::from_secs(3);

/// The exit code of a Rust program that has panicked.
const PANIC: i32 = 101;

/// The ways in which a life may end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Equal,
    /// The undelete has failed before its first write.
    Refused,
}

pub(crate) async fn live(plane: &mut ControlPlane, plan: &Plan) -> Result<Outcome> {
    set_up(plane, plan.shape).await.context("in the set-up")?;
    if plan.accident == Accident::Nothing {
        plane.api.stop_elected_controllers();
        plane.api.start_elected_controllers()?;
    }
    let [copy, twin] = both(plane);
    let oracle = Oracle::new(copy, twin).await?;
    let pause = async {
        sleep(TIME_BEFORE_ACCIDENT).await;
        Ok(())
    };
    try_join!(oracle.compare_objects(), pause).context("before the accident")?;

    if plan.accident != Accident::Nothing && !is_undeleted_after_accident(copy, plan).await? {
        return Ok(Outcome::Refused);
    }
    oracle.compare_all().await.context("after the undelete")?;
    for &change in &plan.aftermath {
        try_join!(copy.change(change), twin.change(change))?;
        oracle
            .compare_objects()
            .await
            .with_context(|| format!("after {change:?}"))?;
    }
    oracle.compare_all().await.context("in the end")?;
    Ok(Outcome::Equal)
}

fn both(plane: &ControlPlane) -> [Application<'_>; 2] {
    [COPY, TWIN].map(|namespace| Application { plane, namespace })
}

/// Leaves `web` in a rollout that is stuck, with an earlier one in its history.
async fn set_up(plane: &mut ControlPlane, shape: Shape) -> Result<()> {
    try_join_all(both(plane).map(|application| application.create(shape))).await?;
    // An operator that saw only the first custom resource would give the shared Secret a single owner.
    plane.start_operator(COPY);
    plane.start_operator(TWIN);
    let applications = both(plane);
    let step = |line| try_join_all(applications.map(|application| application.step(line)));
    come_to_rest(&applications).await?;
    step("kubectl set image deployment/web main=good:2").await?;
    if shape.release_was_upgraded {
        step("helm upgrade api ./chart --set version=2").await?;
    }
    come_to_rest(&applications).await?;
    step("kubectl set image deployment/web main=bad:3").await?;
    come_to_rest(&applications).await
}

/// Returns whether the undelete reports success. Fails if it doesn't, but has written.
async fn is_undeleted_after_accident(copy: Application<'_>, plan: &Plan) -> Result<bool> {
    let is_rescue = plan.accident == Accident::NamespaceTerminating;
    copy.plane.kubelet.stop_slowly(is_rescue);
    let selection = copy.suffer(plan.accident, plan.selects_narrowly).await?;
    let before = if is_rescue {
        copy.wait_until_pods_stop().await?;
        State::read(copy).await?
    } else {
        final_state(copy).await?
    };
    let status = undelete(copy.plane, &selection, plan.kill).await?;
    copy.plane.kubelet.stop_slowly(false);
    if status.success() {
        return Ok(true);
    }

    ensure!(
        status.code().is_some_and(|code| code != PANIC),
        "the undelete has crashed"
    );
    let after = State::read(copy).await?;
    let written = if is_rescue {
        // Kubernetes goes on with its deletions meanwhile.
        after.revived_since(&before)
    } else {
        let originals = before.originals();
        after
            .normalized(&originals)
            .differences(&before.normalized(&originals))
    };
    ensure!(
        written.is_empty(),
        "the undelete has failed after a write:\n  {}",
        written.join("\n  ")
    );
    Ok(false)
}
