//! As much of Raft as start-ups depend on: who has a quorum, and that followers catch up.

use api::quorum::majority;

use crate::{
    member::{Database, Member},
    world::World,
};

impl World {
    /// The data of each leader. There must never be two.
    pub(crate) fn leaders(&self) -> Vec<&Database> {
        let mut leaders: Vec<_> = self
            .wanted()
            .iter()
            .filter_map(Member::running)
            .chain(&self.guests)
            .collect();
        leaders.retain(|candidate| {
            self.votes_for(candidate) >= majority(candidate.voters.len() + candidate.guests)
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

    /// The data, if each member serves it.
    pub(crate) fn healthy(&self) -> Option<Database> {
        self.serving()
            .filter(|leader| self.followers(leader).count() == self.replicas)
    }

    /// The ordinals of the running voters that would elect a member with this data.
    pub(crate) fn followers(&self, leader: &Database) -> impl Iterator<Item = usize> {
        (0..self.replicas).filter(move |ordinal| {
            let member = &self.members[*ordinal];
            leader.voters.get(ordinal) == Some(&member.volume.member_id)
                && member.running().is_some_and(|own| is_behind(own, leader))
        })
    }

    pub(crate) fn commit(&mut self, mut database: Database) {
        database.index += 1;
        self.replicate(&database);
    }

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
        self.guests = (leader.guests > 0).then(|| leader.clone());
    }

    fn votes_for(&self, candidate: &Database) -> usize {
        let guests = self.guests.as_ref().filter(|guests| is_behind(guests, candidate));
        self.followers(candidate).count() + guests.map_or(0, |_| candidate.guests)
    }
}

fn is_behind(own: &Database, leader: &Database) -> bool {
    own.state.cluster == leader.state.cluster && own.index <= leader.index
}
