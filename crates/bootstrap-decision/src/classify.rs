//! Draws the input of the decision from the [`Facts`], without side effects. Where it needs an answer that they lack, it asks
//! for that instead, so a healthy member neither reads the store nor waits for anything slow.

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
    facts::{Asking, ClusterView, Data, Facts, Question, Records},
};
use crate::facts::VolumeContents;

#[derive(Debug)]
pub enum Step {
    Ask(Question),
    Decided(Verdict),
}

#[derive(Debug)]
pub struct Verdict {
    pub decision: Decision,
    pub input: DecisionInput,
    /// The running cluster that the decision is about.
    pub cluster: Option<ClusterView>,
    /// Whether the member leaves the first election to members with newer data.
    pub yields_election: bool,
    /// Details for users, about everything that isn't as it should be.
    pub notes: Vec<String>,
}

/// Decides how the member gets its data, or says what has to be known for that.
pub fn next_step(facts: &Facts) -> Step {
    verdict(facts).map_or_else(Step::Ask, Step::Decided)
}

fn verdict(facts: &Facts) -> Asking<Verdict> {
    let mut notes = Vec::new();
    let Classified {
        input,
        cluster,
        yields_election,
    } = classify(facts, &mut notes)?;
    // Only a rejoin depends on a quorum of the other voters, and asking them takes time.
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

/// What other members get to know about this volume. `None` while that depends on an open question.
pub fn own_contents(facts: &Facts) -> Option<VolumeContents> {
    Some(match &facts.volume.data {
        Data::Missing => VolumeContents::Empty,
        Data::Damaged { .. } => VolumeContents::Damaged,
        Data::Locked | Data::OfOtherMember | Data::Unreadable => VolumeContents::Unknown,
        Data::Intact(data_dir) if data_dir.has_only_founders => VolumeContents::Starting,
        data @ Data::Intact(_) => match inherited_data::compare(facts, &mut Vec::new()).ok()? {
            Some(InheritedData::Outdated) => VolumeContents::Outdated,
            // Other members would rely on intact data to catch up.
            Some(InheritedData::Uncompared) => VolumeContents::Unknown,
            Some(InheritedData::Usable | InheritedData::Abandoned) | None => data
                .cluster()
                .map_or(VolumeContents::Unknown, VolumeContents::Intact),
        },
    })
}

struct Classified<'a> {
    input: DecisionInput,
    cluster: Option<&'a ClusterView>,
    yields_election: bool,
}

impl<'a> Classified<'a> {
    fn new(input: DecisionInput, cluster: Option<&'a ClusterView>) -> Self {
        let listed_as = cluster.map_or(input.listed_as, |cluster| cluster.listed_as);
        Self {
            input: DecisionInput { listed_as, ..input },
            cluster,
            yields_election: false,
        }
    }
}

fn classify<'a>(facts: &'a Facts, notes: &mut Vec<String>) -> Asking<Classified<'a>> {
    let alone = |data| Ok(Classified::new(own_input(facts, data), None));
    match &facts.volume.data {
        Data::OfOtherMember => alone(DataState::OtherMember),
        Data::Locked => alone(DataState::Locked),
        Data::Unreadable => alone(DataState::Unknown),
        Data::Missing => without_data::classify(facts, DataState::Missing, notes),
        Data::Damaged { .. } => without_data::classify(facts, DataState::Damaged, notes),
        data @ Data::Intact(data_dir) => match (data.cluster(), inherited_data::compare(facts, notes)?) {
            // Without a log there is nothing to compare.
            (None, _) => alone(DataState::Valid),
            (_, Some(InheritedData::Outdated)) => without_data::classify(facts, DataState::Outdated, notes),
            (Some(cluster), inherited) => with_data::classify(facts, data_dir, &cluster, inherited, notes),
        },
    }
}

/// The inputs that describe this member. Those about other members and the store say that nothing is known.
fn own_input(facts: &Facts, data: DataState) -> DecisionInput {
    let (member, unread) = (&facts.member, Records::default());
    let records = facts.members.as_ref().map_or(&unread, |members| &members.records);
    let joins_existing = member.intent.joins_existing
        || !facts.foreign_voters().is_empty()
        || (data == DataState::Outdated && lists_foreign_voter(facts));
    // A move ends with the removal of one side's members, which the rest of that side would let join again.
    let is_dismissed = data == DataState::MemberRemoved && joins_existing && !member.intent.joins_existing;
    // Backups that were reported may still exist: a Local store is empty on another node.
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

/// An Etcd that was created again has no records, but its data says who else has voted.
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
