//! The judgments of a run, as pure functions of its records.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{bail, ensure};
use api::{
    conditions::{ALL_MEMBERS_READY, READY},
    quorum::majority,
    v1alpha1::{Condition, find_condition},
};
use reason_codes::Reason;

use super::history::Sample;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The status may lag behind by so many samples: a minute, and more on a busy machine.
pub(super) const LAG: usize = 30;
/// An outage of so many samples is more than an election.
const OUTAGE: usize = 10;

/// Fails if the newest samples all show the same contradiction, or an outage that only Druid can have caused.
pub(super) fn check_samples(samples: &[Sample]) -> anyhow::Result<()> {
    let refuse = |number: usize, what: &str, is: fn(&Sample) -> bool| {
        let lasted = samples.iter().rev().take_while(|sample| is(sample)).count();
        ensure!(lasted < number, "{what}: {:?}", samples.last());
        Ok(())
    };
    refuse(OUTAGE, "no client is served, without a fault", |sample| {
        !sample.is_served && !sample.may_be_down
    })?;
    refuse(LAG, "Ready is true, and no client is served", |sample| {
        says(sample, READY) && !sample.is_served
    })?;
    refuse(LAG, "Ready isn't true, and clients are served", |sample| {
        !says(sample, READY) && sample.is_served
    })?;
    refuse(LAG, "the quorum is called lost, and a member serves", |sample| {
        let reason = find_condition(&sample.conditions, READY).map(|ready| ready.reason.as_str());
        reason == Some(Reason::QuorumLost.as_str()) && sample.serving_members > 0
    })?;
    refuse(
        LAG,
        "AllMembersReady is true, and a member doesn't serve",
        |sample| says(sample, ALL_MEMBERS_READY) && sample.serving_members < sample.wanted_members,
    )
}

fn says(sample: &Sample, condition: &str) -> bool {
    find_condition(&sample.conditions, condition).is_some_and(Condition::is_true)
}

/// Whether the samples since a mistake name its cause. Fails when they should have by now.
pub(super) fn names_cause(samples: &[Sample], cause: &str) -> anyhow::Result<bool> {
    let mut messages = samples.iter().flat_map(|sample| &sample.messages);
    let is_named = messages.any(|message| message.contains(cause));
    ensure!(
        is_named || samples.len() < LAG,
        "the status doesn't name the cause {cause:?}: {:?}",
        samples.last().map(|sample| &sample.messages)
    );
    Ok(is_named)
}

/// Fails if Druid has deleted the pod of a voter, and the `others` that have served are no majority. Fewer than three
/// voters can't be updated without an outage.
pub(super) fn check_deletion(
    pod: &str,
    others: &BTreeSet<String>,
    voters: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let left = voters.intersection(others).count();
    if voters.len() >= 3 && voters.contains(pod) && left < majority(voters.len()) {
        bail!("Druid has cost the quorum: it deleted {pod}, which leaves {others:?} of {voters:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
