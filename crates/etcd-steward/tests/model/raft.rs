//! The part of Raft that start-up decisions depend on: who has a quorum, and that followers catch up.

use api::quorum::majority;

use crate::{
    member::{Database, Member},
    world::World,
};

impl World {
    /// The data of the leader of each cluster that has a quorum. Two leaders mean split brain.
    pub(crate) fn leaders(&self) -> Vec<&Database> {
        let mut leaders: Vec<_> = self
            .wanted()
            .iter()
            .filter_map(Member::running)
            .chain(&self.foreign_data)
            .collect();
        leaders.retain(|candidate| {
            self.votes_for(candidate) >= majority(candidate.voters.len() + candidate.foreign_voters)
        });
        leaders.sort_by_key(|leader| (leader.state.cluster, std::cmp::Reverse(leader.index)));
        leaders.dedup_by_key(|leader| leader.state.cluster);
        leaders
    }

    /// The data that this Etcd's members serve.
    pub(crate) fn serving(&self) -> Option<Database> {
        self.leaders()
            .into_iter()
            .find(|leader| self.followers(leader).next().is_some())
            .cloned()
    }

    /// The data that is served, if all wanted members serve it.
    pub(crate) fn healthy(&self) -> Option<Database> {
        self.serving()
            .filter(|leader| self.followers(leader).count() == self.replicas)
    }

    /// The ordinals of the running voters that would elect a member with this data.
    pub(crate) fn followers(&self, leader: &Database) -> impl Iterator<Item = usize> {
        (0..self.replicas).filter(move |ordinal| {
            let member = &self.members[*ordinal];
            leader.voters.get(ordinal) == Some(&member.volume.member_id)
                && member.running().is_some_and(|own| would_vote_for(own, leader))
        })
    }

    pub(crate) fn commit(&mut self, mut database: Database) {
        database.index += 1;
        self.replicate(&database);
    }

    /// Brings the leader's followers up to date, and stops every other running member.
    pub(crate) fn replicate(&mut self, leader: &Database) {
        let followers: Vec<_> = self.followers(leader).collect();
        for (ordinal, member) in self.members.iter_mut().enumerate() {
            if followers.contains(&ordinal) {
                member.follow(leader);
            } else if member.runs_etcd {
                // A removed member exits, and a steward stops an etcd whose cluster was replaced.
                member.stop();
            }
        }
        self.foreign_data = (leader.foreign_voters > 0).then(|| leader.clone());
    }

    fn votes_for(&self, candidate: &Database) -> usize {
        let foreign = self
            .foreign_data
            .as_ref()
            .filter(|foreign| would_vote_for(foreign, candidate));
        self.followers(candidate).count() + foreign.map_or(0, |_| candidate.foreign_voters)
    }
}

/// Raft's election rule: a member votes only for a candidate of its cluster whose log is at least as long.
fn would_vote_for(own: &Database, leader: &Database) -> bool {
    own.state.cluster == leader.state.cluster && own.index <= leader.index
}
