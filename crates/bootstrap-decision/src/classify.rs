//! Reduces the [`Facts`] to a [`DecisionInput`], and passes that to [`decide`]. Where a rule needs an answer that the
//! facts lack, it returns the [`Question`] instead. The steward adds the answer, and classification begins again.
//!
//! The check of this member's data directory chooses the path:
//!
//! | module | question that it answers |
//! |---|---|
//! | `without_data` | The data is missing, damaged or outdated. Does a cluster run, and who else has data? |
//! | `with_data` | The data is intact. Is it safe to start on? This module uses the next four. |
//! | `data_origin` | Does the data belong to this Etcd's cluster? |
//! | `log_position` | Was the volume rolled back, so that the log lacks acknowledged entries? |
//! | `inherited_data` | This Etcd has never run on the data. Do the backups or other volumes have newer data? |
//! | `founders` | The data is only the initial member list. May the cluster still form from it? |
//! | `clusters` | Which of the clusters that answer is this Etcd's? Both paths ask this. |
//!
//! # Invariants
//!
//! - A question is asked only while its answer is missing, so the steward's loop ends.
//! - A healthy member doesn't ask the store, and needs no answer from another member. Otherwise an outage of the store,
//!   or one slow member, would keep a whole cluster from restarting.
//!
//! # Example
//!
//! `main-0` restarts after a power failure, with intact data of cluster `a`, which all three members have recorded.
//! [`next_step`] asks for `Members` and `Running`: the records confirm `a`, and no other member answers yet. Then it
//! asks for `Leases`: the member had stored Raft index 900, and its log ends at 905. Nothing contradicts the data, so
//! it is `Valid`, and the decision is `StartOnData`.

mod clusters;
mod data_origin;
mod founders;
mod inherited_data;
mod log_position;
#[cfg(test)]
mod tests;
mod with_data;
mod without_data;

pub use self::clusters::select_cluster;
use self::inherited_data::InheritedData;
use super::{
    decision::{
        Decision, decide,
        input::{DataState, DecisionInput, Intent, MemberPosition},
    },
    facts::{ClusterView, Data, Facts, NeedsInput, Question, Records},
};
use crate::facts::VolumeContents;

/// The result of [`next_step`].
#[derive(Debug)]
pub enum Step {
    Ask(Question),
    Decided(Verdict),
}

/// A decision, with what the steward needs to carry it out and to explain it.
#[derive(Debug)]
pub struct Verdict {
    pub decision: Decision,
    pub input: DecisionInput,
    /// The running cluster that the decision is about.
    pub cluster: Option<ClusterView>,
    /// Whether the member waits so that members with newer data elect the first leader. The steward limits this wait:
    /// see [`crate::facts::OwnMember::yield_timed_out`].
    pub yields_election: bool,
    /// Details for users, about everything that isn't as it should be.
    pub notes: Vec<String>,
}

/// Decides how the member gets its data, or returns the question that has to be answered first.
pub fn next_step(facts: &Facts) -> Step {
    verdict(facts).map_or_else(Step::Ask, Step::Decided)
}

fn verdict(facts: &Facts) -> NeedsInput<Verdict> {
    let mut notes = Vec::new();
    let Classified {
        input,
        cluster,
        yields_election,
    } = classify(facts, &mut notes)?;
    // Only a rejoin depends on a quorum of the other voters, and asking them takes time. So a first decision assumes
    // that they have one, and they are asked only if that decision is a rejoin.
    let missing_quorum = match (decide(&input), cluster) {
        (Decision::Rejoin, Some(cluster)) => facts.voters(cluster)?.missing_quorum.clone(),
        _ => None,
    };
    let input = DecisionInput {
        others_lack_quorum: missing_quorum.is_some(),
        ..input
    };
    notes.extend(missing_quorum);
    Ok(Verdict {
        decision: decide(&input),
        input,
        cluster: cluster.cloned(),
        yields_election,
        notes,
    })
}

/// What this member reports about its volume to the other members. `None` until the questions are answered that
/// inherited data depends on.
pub fn own_contents(facts: &Facts) -> Option<VolumeContents> {
    Some(match &facts.volume.data {
        Data::Missing => VolumeContents::Empty,
        Data::Damaged { .. } => VolumeContents::Damaged,
        Data::Locked | Data::OfOtherMember | Data::Unreadable => VolumeContents::Unknown,
        // Such data has no writes, so it must not count as a copy of a cluster's data.
        Data::Intact(data_dir) if data_dir.has_only_founders => VolumeContents::Starting,
        data @ Data::Intact(_) => match inherited_data::compare(facts, &mut Vec::new()).ok()? {
            Some(InheritedData::Outdated) => VolumeContents::Outdated,
            // The data may be outdated. If it were reported as intact, other members would count on it as usable.
            Some(InheritedData::StoreUnreadable) => VolumeContents::Unknown,
            Some(InheritedData::Usable | InheritedData::PossiblyReplaced) | None => data
                .cluster()
                .map_or(VolumeContents::Unknown, VolumeContents::Intact),
        },
    })
}

/// The input of the decision, with the parts of the [`Verdict`] that the classification determines.
struct Classified<'a> {
    input: DecisionInput,
    cluster: Option<&'a ClusterView>,
    yields_election: bool,
}

impl<'a> Classified<'a> {
    /// Takes `listed_as` from `cluster`, if there is one.
    fn new(input: DecisionInput, cluster: Option<&'a ClusterView>) -> Self {
        let listed_as = cluster.map_or(input.listed_as, |cluster| cluster.listed_as);
        Self {
            input: DecisionInput { listed_as, ..input },
            cluster,
            yields_election: false,
        }
    }
}

/// Chooses the path by the state of the data directory. Explanations for users are added to `notes`.
fn classify<'a>(facts: &'a Facts, notes: &mut Vec<String>) -> NeedsInput<Classified<'a>> {
    let without_questions = |data| Ok(Classified::new(own_input(facts, data), None));
    match &facts.volume.data {
        Data::OfOtherMember => without_questions(DataState::OtherMember),
        Data::Locked => without_questions(DataState::Locked),
        Data::Unreadable => without_questions(DataState::Unknown),
        Data::Missing => without_data::classify(facts, DataState::Missing, notes),
        Data::Damaged { .. } => without_data::classify(facts, DataState::Damaged, notes),
        data @ Data::Intact(data_dir) => match (data.cluster(), inherited_data::compare(facts, notes)?) {
            // The cluster ID comes from the WAL. Without one, there is nothing to compare.
            (None, _) => without_questions(DataState::Valid),
            (_, Some(InheritedData::Outdated)) => without_data::classify(facts, DataState::Outdated, notes),
            (Some(cluster), inherited) => with_data::classify(facts, data_dir, &cluster, inherited, notes),
        },
    }
}

/// The inputs that describe this member. The inputs about other members and the store are left unknown.
fn own_input(facts: &Facts, data: DataState) -> DecisionInput {
    let (member, unread) = (&facts.member, Records::default());
    let records = facts.members.as_ref().map_or(&unread, |members| &members.records);
    let joins_existing = member.intent.joins_existing
        || !facts.foreign_voters().is_empty()
        || (data == DataState::Outdated && lists_foreign_voter(facts));
    // When another Etcd has joined this cluster to take its place, the members of this Etcd are removed one by one.
    // Those that remain would let a removed one join again, so it counts as leaving. On the joining side, whose
    // spec names the cluster, a removed member does join again.
    let is_dismissed = data == DataState::MemberRemoved && joins_existing && !member.intent.joins_existing;
    // If a member has ever reported backups, an empty store doesn't prove that they are gone: a Local store is empty on
    // every other node.
    let may_have_backups = || member.has_store && records.describe_uncovered().is_some();
    DecisionInput {
        data,
        bootstrapped_before: member.bootstrapped_before || records.bootstrapped_before,
        position: match member.wanted.as_slice() {
            _ if records.is_leaving || is_dismissed => MemberPosition::Leaving,
            [] | [_] if !joins_existing => MemberPosition::Only,
            [first, ..] if *first == member.name => MemberPosition::First,
            _ => MemberPosition::Later,
        },
        configured_members: records.configured_members,
        created_as_learner: records.created_as_learner,
        recovery: records.recovery,
        intent: Intent {
            source: member.intent.source,
            joins_existing,
            may_start_empty: member.intent.may_start_empty && !may_have_backups(),
        },
        ..DecisionInput::default()
    }
}

/// Whether the member list in the data has a foreign voter. An Etcd that was created again has no record of foreign
/// voters, but they may still run the cluster.
fn lists_foreign_voter(facts: &Facts) -> bool {
    let member = &facts.member;
    let listed = facts
        .volume
        .data
        .intact()
        .into_iter()
        .flat_map(|data_dir| &data_dir.members);
    let mut voters = listed.filter(|listed| !listed.is_learner && !listed.name.is_empty());
    voters.any(|voter| {
        !member.wanted.contains(&voter.name) && api::voters::is_foreign(&member.name, &voter.name)
    })
}
