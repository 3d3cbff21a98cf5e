//! A member: its volume, and what Kubernetes has recorded about it.

use std::{collections::BTreeMap, rc::Rc};

use api::v1alpha1::{EtcdMemberStatus, ForeignVoter};
use bootstrap_decision::facts::{Data, OwnVolume, VolumeContents};
use etcd_backup::etcd::hex_id;
use etcd_storage::{auth::AuthState, cluster::Id, schema::StoredMember, validate::DataDir};
use snapstore::lineage::Lineage;

use crate::state::State;

pub(crate) fn name(ordinal: usize) -> String {
    format!("main-{ordinal}")
}

/// What Raft replicates.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) state: Rc<State>,
    pub(crate) auth: AuthState,
    /// The IDs of the Etcd's own voters, by ordinal.
    pub(crate) voters: BTreeMap<usize, u64>,
    /// The number of foreign voters.
    pub(crate) foreign_voters: usize,
    pub(crate) index: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Volume {
    pub(crate) database: Option<Database>,
    pub(crate) member_id: u64,
    pub(crate) etcd_uid: String,
    pub(crate) lineage: Lineage,
}

#[derive(Default)]
pub(crate) struct Member {
    pub(crate) volume: Volume,
    /// An earlier state of the volume, to which a step can roll it back.
    pub(crate) copy: Volume,
    /// Whether the pod is down: neither etcd nor the steward runs.
    pub(crate) is_down: bool,
    pub(crate) runs_etcd: bool,
    /// What the member's steward reports to the other members.
    pub(crate) contents: VolumeContents,
    pub(crate) record: Record,
}

/// The EtcdMember and the Lease, which are deleted with the Etcd.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) status: EtcdMemberStatus,
    pub(crate) stored_index: String,
    pub(crate) joins_as_learner: bool,
}

impl Member {
    pub(crate) fn stop(&mut self) {
        (self.runs_etcd, self.contents) = (false, VolumeContents::Unknown);
    }

    pub(crate) fn running(&self) -> Option<&Database> {
        self.volume.database.as_ref().filter(|_| self.runs_etcd)
    }

    /// Starts etcd on the volume, and records its cluster there and in Kubernetes.
    pub(crate) fn start(&mut self, etcd_uid: &str, lineage: Lineage) {
        let (status, cluster) = (&mut self.record.status, lineage.cluster().unwrap().to_owned());
        (status.id, status.cluster_id) = (Some(hex_id(self.volume.member_id)), Some(cluster.clone()));
        status.lineage = lineage.clone().into();
        status.raft_applied_index = self
            .volume
            .database
            .as_ref()
            .map(|database| database.index.cast_signed());
        (self.volume.etcd_uid, self.volume.lineage) = (etcd_uid.to_owned(), lineage);
        (self.runs_etcd, self.contents) = (true, VolumeContents::Intact(cluster));
    }

    pub(crate) fn follow(&mut self, leader: &Database) {
        let (record, cluster) = (&mut self.record, hex_id(leader.state.cluster));
        record.stored_index = format!("{}:{cluster}:{}", hex_id(self.volume.member_id), leader.index);
        record.status.raft_applied_index = Some(leader.index.cast_signed());
        record.status.foreign_voters = vec![ForeignVoter::default(); leader.foreign_voters];
        record.joins_as_learner = false;
        self.contents = VolumeContents::Running(cluster);
        self.volume.database = Some(leader.clone());
    }

    /// What the steward of the Etcd with this UID finds on the volume.
    pub(crate) fn check_volume(&self, etcd_uid: &str) -> OwnVolume {
        let volume = &self.volume;
        let Some(database) = &volume.database else {
            return OwnVolume {
                data: Data::Missing,
                ..OwnVolume::default()
            };
        };
        let own = database.voters.iter().map(|(&ordinal, &id)| (id, name(ordinal)));
        let voters = own.chain((0..database.foreign_voters).map(|ordinal| (0, format!("guest-{ordinal}"))));
        let members: Vec<_> = voters
            .map(|(id, name)| StoredMember {
                id,
                name,
                ..StoredMember::default()
            })
            .collect();
        let is_inherited = volume.etcd_uid != etcd_uid;
        OwnVolume {
            data: Data::Intact(Box::new(DataDir {
                revision: database.state.revision,
                consistent_index: database.index,
                last_log_index: database.index,
                commit_index: database.index,
                cluster_id: Some(Id(database.state.cluster)),
                member_id: Some(Id(volume.member_id)),
                voters: Some(members.len()),
                members,
                ..DataDir::default()
            })),
            recorded_cluster: (!is_inherited).then(|| hex_id(database.state.cluster)),
            lineage: volume.lineage.clone(),
            earlier_etcd: is_inherited.then(|| volume.etcd_uid.clone()),
            was_outdated: self.contents == VolumeContents::Outdated,
        }
    }
}
