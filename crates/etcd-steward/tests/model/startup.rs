//! Stands in for the steward: answers the questions of Druid's start-up decision, and carries the decision out.

use std::rc::Rc;

use anyhow::Result;
use bootstrap_decision::{
    classify::{Step, next_step, own_contents},
    decision::{
        Decision,
        input::{ConfiguredMembers, ListedAs, RecoveryRole},
    },
    facts::{
        ClusterView, Facts, Members, OtherVoters, OwnMember, PeerVolume, Question, Records, StoredTimelines,
    },
};
use etcd_backup::{
    etcd::hex_id,
    restore::{MIN_REVISION_BUMP, Purpose, Replaces, Rules},
};
use etcd_storage::auth::AuthState;
use serde_json::json;
use snapstore::lineage::Lineage;

use crate::{
    member::{Database, name},
    state::{State, time},
    store::{Restored, Store},
    world::{ETCD, Seen, World},
};

impl World {
    /// One attempt of a steward to start its etcd.
    pub(crate) fn start(&mut self, ordinal: usize, yield_timed_out: bool) -> Result<()> {
        let (decision, facts) = self.decide(ordinal, RecoveryRole::None, yield_timed_out);
        match decision {
            Decision::StartOnData => {
                let lineage = Lineage::of(&facts.volume.data.cluster().unwrap(), &facts.lineages());
                self.members[ordinal].start(&self.uid, lineage);
            }
            Decision::FormCluster => self.form()?,
            Decision::Restore => {
                let rules = self.rules(Purpose::Restore, Replaces::LostData);
                if let Ok((_, restored)) = self.store().unwrap().restore(&rules, &self.spec.keys)? {
                    self.check_automatic_restore(&restored)?;
                    self.make_cluster(ordinal, &restored, &facts);
                    self.seen.push(Seen::Restore);
                }
            }
            Decision::StartAsLearner | Decision::Join | Decision::Rejoin => self.join(ordinal, &facts),
            Decision::Recover | Decision::Wait(_) | Decision::Refuse(_) => {}
        }
        Ok(())
    }

    /// Stops all members that are up, and has the first of them make a new cluster, as a rewind or a recovery does.
    pub(crate) fn replace_cluster(&mut self, restored: &Restored) {
        let reached: Vec<_> = (0..self.replicas)
            .filter(|ordinal| !self.members[*ordinal].is_down)
            .collect();
        for &ordinal in &reached {
            self.members[ordinal].stop();
            self.decide(ordinal, RecoveryRole::Stop, false);
        }
        if let Some(&first) = reached.first() {
            let (_, facts) = self.decide(first, RecoveryRole::Restore, false);
            self.make_cluster(first, restored, &facts);
        }
    }

    fn form(&mut self) -> Result<()> {
        self.check_empty_start()?;
        let time = self.tick();
        let database = Database {
            state: Rc::new(State {
                cluster: time.cast_unsigned(),
                revision: 1,
                time,
                ..State::default()
            }),
            auth: AuthState::INITIAL,
            voters: (0..self.replicas).zip(1..).collect(),
            foreign_voters: 0,
            index: 1,
        };
        for ordinal in 0..self.replicas {
            self.start_with(
                ordinal,
                &database,
                Lineage::of(&hex_id(database.state.cluster), []),
            );
        }
        Ok(())
    }

    fn make_cluster(&mut self, ordinal: usize, restored: &Restored, facts: &Facts) {
        let now = self.tick();
        let id = now.cast_unsigned();
        let revision = self.served.last().unwrap().revision + MIN_REVISION_BUMP;
        let database = Database {
            state: restored.state.restored_as(now, revision),
            auth: restored.auth,
            voters: [(ordinal, id)].into(),
            foreign_voters: 0,
            index: 1,
        };
        let lineage = Lineage::succeeding(&hex_id(id), &facts.lineages());
        let restoration = json!({
            "type": "FromSnapshot", "status": "Success", "startTime": time(now),
            "clusterID": hex_id(id), "replacedClusterIDs": lineage.replaced(),
        });
        self.members[ordinal].record.status.last_restoration = serde_json::from_value(restoration).unwrap();
        self.start_with(ordinal, &database, lineage);
    }

    fn join(&mut self, ordinal: usize, facts: &Facts) {
        let mut database = self.leaders()[0].clone();
        let replaced = database.voters.insert(ordinal, self.tick().cast_unsigned());
        self.seen.extend(replaced.map(|_| Seen::Rejoin));
        self.start_with(
            ordinal,
            &database,
            Lineage::of(&hex_id(database.state.cluster), &facts.lineages()),
        );
        self.commit(database);
    }

    fn start_with(&mut self, ordinal: usize, database: &Database, lineage: Lineage) {
        let member = &mut self.members[ordinal];
        (member.volume.database, member.volume.member_id) =
            (Some(database.clone()), database.voters[&ordinal]);
        member.start(&self.uid, lineage);
    }

    /// Runs the real decision for one member, and publishes the member's report about its volume.
    fn decide(&mut self, ordinal: usize, recovery: RecoveryRole, yield_timed_out: bool) -> (Decision, Facts) {
        let status = &self.members[ordinal].record.status;
        let mut facts = Facts {
            member: OwnMember {
                name: name(ordinal),
                wanted: (0..self.replicas).map(name).collect(),
                etcd: ETCD.to_owned(),
                has_store: self.spec.store.is_some(),
                bootstrapped_before: status.id.is_some(),
                record_lacks_cluster: status.cluster_id.is_none(),
                yield_timed_out,
                ..OwnMember::default()
            },
            volume: self.members[ordinal].check_volume(&self.uid),
            ..Facts::default()
        };
        let verdict = loop {
            match next_step(&facts) {
                Step::Ask(question) => self.answer(&question, ordinal, recovery, &mut facts),
                Step::Decided(verdict) => break verdict,
            }
        };
        self.members[ordinal].contents = own_contents(&facts).unwrap_or_default();
        (verdict.decision, facts)
    }

    fn answer(&self, question: &Question, asker: usize, recovery: RecoveryRole, facts: &mut Facts) {
        let store = || self.store().filter(|_| !self.has_outage).ok_or_else(String::new);
        match question {
            Question::HasBackups => facts.has_backups = Some(store().map(|store| !store.is_empty())),
            Question::Timelines => facts.timelines = Some(store().map(|store| self.stored_timelines(store))),
            Question::Members => facts.members = Some(self.others(asker, recovery)),
            Question::Running { .. } => {
                let leaders = self.leaders();
                let views = leaders
                    .iter()
                    .flat_map(|leader| self.followers(leader).map(|_| view(leader, asker, true)));
                facts.running = Some(views.collect());
            }
            Question::Foreign { .. } => {
                let leader = self
                    .leaders()
                    .into_iter()
                    .find(|leader| leader.foreign_voters > 0);
                facts.foreign = Some(vec![
                    leader
                        .map(|leader| view(leader, asker, false))
                        .ok_or_else(String::new);
                    3
                ]);
            }
            Question::Leases { .. } => {
                let lease = |ordinal: usize| {
                    Some((
                        name(ordinal),
                        self.members[ordinal].record.stored_index.parse().ok()?,
                    ))
                };
                facts.leases = Some((0..self.replicas).filter_map(lease).collect());
            }
            Question::Voters { .. } => {
                let index = Some(self.leaders()[0].index);
                facts.voters = Some(OtherVoters {
                    applied_index: index,
                    commit_index: index,
                    ..OtherVoters::default()
                });
            }
        }
    }

    fn stored_timelines(&self, store: &Store) -> StoredTimelines {
        let plan = store
            .plan(&Rules::newest(Purpose::Survey, Some(&self.uid)), &[])
            .ok();
        StoredTimelines {
            clusters: store.stored_timelines(),
            last_revision: plan.as_ref().map_or(0, |plan| plan.revision),
            newest: plan.map(|plan| (plan.cluster_id().unwrap().to_owned(), plan.revision)),
        }
    }

    fn others(&self, asker: usize, recovery: RecoveryRole) -> Members {
        let report = |ordinal: usize| {
            let member = &self.members[ordinal];
            let report = PeerVolume {
                member: name(ordinal),
                contents: member.contents.clone(),
                ..PeerVolume::default()
            };
            match member.volume.database.as_ref().filter(|_| !report.is_unknown()) {
                Some(database) => PeerVolume {
                    applied_index: database.index,
                    revision: database.state.revision,
                    reachable_revision: database.state.revision,
                    lineage: member.volume.lineage.clone(),
                    ..report
                },
                None => report,
            }
        };
        Members {
            records: Records {
                statuses: (0..self.replicas)
                    .map(|ordinal| (name(ordinal), self.members[ordinal].record.status.clone()))
                    .collect(),
                is_readable: true,
                is_complete: true,
                created_as_learner: self.members[asker].record.joins_as_learner,
                configured_members: ConfiguredMembers::Complete,
                recovery,
                ..Records::default()
            },
            volumes: (0..self.replicas)
                .filter(|ordinal| *ordinal != asker)
                .map(report)
                .collect(),
        }
    }
}

fn view(leader: &Database, asker: usize, is_from_wanted_member: bool) -> ClusterView {
    ClusterView {
        id: hex_id(leader.state.cluster),
        is_from_wanted_member,
        listed_as: if leader.voters.contains_key(&asker) {
            ListedAs::Started
        } else {
            ListedAs::NotListed
        },
        members: leader.voters.values().map(|id| (*id, String::new())).collect(),
        voters: leader.voters.len() + leader.foreign_voters,
        ..ClusterView::default()
    }
}
