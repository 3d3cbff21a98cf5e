//! Changes the number of members. A cluster is scaled out by learners, scaled in one member at a time, and
//! hibernates after a final snapshot.
//!
//! Each reconcile takes at most one step, and all state is that of the cluster: scaling continues after a crash
//! between any two steps, and can be taken back at any time.

mod decision;
mod final_snapshot;
mod founders;

use std::sync::Arc;

use api::{
    labels::{annotation, of_member_pods},
    names,
    v1alpha1::{Etcd, EtcdMember, MemberRole},
};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use kube::ResourceExt as _;
use operator::{
    RequestError,
    cache::decoded,
    children::{delete, is_controlled_by},
};
use steward_client::{locator, members::remove_member};
use tracing::info;

use self::decision::{ScalingStep, Size, next_step};
use crate::{
    cluster::ValidatedCluster,
    controller::{EtcdController, ReconcileError, is_observed},
    observe::caches::cached,
    progress::Progress,
    validate::ValidateError,
};

impl EtcdController {
    /// Takes the next step towards the wanted size, and sets how many members `cluster` runs until then.
    pub(crate) async fn scale(
        &self,
        etcd: &Etcd,
        cluster: &mut ValidatedCluster,
    ) -> Result<Progress, ReconcileError> {
        let members = decoded(self.caches.members_of(etcd));
        let size = self.size(etcd, cluster).await?;
        cluster.replicas = size.running;
        cluster.accepts_clients = size.wanted > 0;
        let progress = match next_step(size) {
            ScalingStep::Run(replicas) => {
                cluster.replicas = replicas;
                progress_with(size, replicas)
            }
            ScalingStep::Remove(ordinal) => self.remove_last(etcd, cluster, ordinal).await?,
            ScalingStep::Hibernate => self.hibernate(etcd, cluster).await?,
            ScalingStep::Refuse => {
                return Err(ValidateError::NotFormed {
                    replicas: size.wanted,
                    running: size.running,
                }
                .into());
            }
        };
        let progress = match progress {
            // One of two members is about to leave, and until then each restart would cost the quorum.
            Progress::InProgress(text) if size.wanted == 1 && cluster.replicas == 2 => {
                Progress::Preparing(text)
            }
            progress => progress,
        };
        let is_joining = |ordinal| cluster.has_formed && is_joining(cluster, &members, ordinal, size.running);
        let voters = (0..cluster.replicas)
            .filter(|ordinal| !is_joining(*ordinal) && cluster.leaving != Some(*ordinal))
            .count();
        cluster.voters = u32::try_from(voters).unwrap_or(u32::MAX);
        Ok(progress)
    }

    async fn size(&self, etcd: &Etcd, cluster: &ValidatedCluster) -> Result<Size, RequestError> {
        let members = self.caches.members_of(etcd);
        let ordinals = members
            .iter()
            .filter(|member| is_controlled_by(&***member, etcd))
            .filter_map(|member| {
                let prefix = cluster.member_name_prefix.as_deref();
                names::ordinal(&cluster.name, prefix, &member.name_any())
            });
        let (wanted, recorded) = (cluster.replicas, ordinals.max().map_or(0, |last| last + 1));
        let running = match &cluster.applied {
            Some(set) => replicas(set),
            // Pods outlive a StatefulSet that was deleted without them. They need a final snapshot too.
            None if wanted == 0 && !is_observed(etcd) => recorded,
            None => 0,
        };
        Ok(Size {
            wanted,
            running,
            recorded,
            // The last writes need a final snapshot, also those to a cluster that no member has recorded.
            has_formed: cluster.has_formed || (wanted == 0 && !cluster.is_forming),
            must_start_over: self.must_start_over(etcd, cluster).await?,
        })
    }

    /// Removes the last member from the cluster, then its pod, then its records.
    async fn remove_last(
        &self,
        etcd: &Etcd,
        cluster: &mut ValidatedCluster,
        ordinal: u32,
    ) -> Result<Progress, ReconcileError> {
        let name = cluster.member_name(ordinal);
        cluster.leaving = Some(ordinal);
        let record = self.caches.member(&cluster.namespace, &name);
        let must_leave = record
            .as_ref()
            .is_some_and(|record| record.annotations().contains_key(annotation::LEAVES_CLUSTER));
        if !must_leave && ordinal < cluster.replicas {
            // It has a pod, and without the annotation its steward would have it join again.
            return Ok(Progress::InProgress(format!(
                "member {name} is to leave the cluster"
            )));
        }
        let stewards: Vec<_> = (0..ordinal)
            .filter_map(|other| locator::in_pod(etcd, &names::pod(&cluster.name, other)))
            .collect();
        match remove_member(&*self.stewards, &stewards, &name).await {
            Ok(true) => {
                info!(member = name, "removed a member from the cluster");
                let note = format!("member {name} has left the cluster, which is scaled in");
                let events = &self.context.events;
                events.normal(etcd, "Scale", "MemberRemoved", note).await;
            }
            Ok(false) => {}
            Err(error) => {
                let consequence = format!("member {name} can't leave the cluster");
                return Ok(Progress::blocked_by(&consequence, &error));
            }
        }
        cluster.replicas = cluster.replicas.min(ordinal);
        if self
            .caches
            .stateful_set(etcd)
            .is_some_and(|set| has_pod(&set, ordinal))
        {
            return Ok(Progress::InProgress(format!(
                "member {name} has left the cluster, and its pod terminates"
            )));
        }
        if etcd.spec.deletes_claims_when_scaled() {
            let claim = names::volume_claim(etcd.volume_claim_template(), &cluster.name, ordinal);
            self.delete_claim(etcd, &claim).await?;
        }
        self.delete_records(cluster, &name).await?;
        Ok(Progress::InProgress(format!(
            "member {name} has left the cluster"
        )))
    }

    /// The last one that is deleted is a record of the member: as long as it exists, these steps are repeated.
    async fn delete_records(&self, cluster: &ValidatedCluster, name: &str) -> Result<(), RequestError> {
        let client = &self.context.client;
        if let Some(lease) = cached(&self.caches.leases, &cluster.namespace, name) {
            delete(client, &*lease).await?;
        }
        if let Some(member) = cached(&self.caches.members, &cluster.namespace, name) {
            delete(client, &*member).await?;
        }
        Ok(())
    }

    /// Takes the clients off, then a final snapshot, and then all pods.
    async fn hibernate(
        &self,
        etcd: &Etcd,
        cluster: &mut ValidatedCluster,
    ) -> Result<Progress, ReconcileError> {
        let service = names::client_service(&cluster.name);
        let service = cached(&self.caches.services, &cluster.namespace, &service);
        let selects_pods = service
            .and_then(|service| service.0.as_ref().ok()?.spec.as_ref()?.selector.clone())
            .is_some_and(|selector| selector == of_member_pods(&cluster.name));
        if selects_pods {
            return Ok(Progress::Preparing("clients are disconnected".to_owned()));
        }
        let progress = match self.take_final_snapshot(etcd).await {
            Ok(progress) => progress,
            Err(error) => Progress::blocked_by(NOT_HIBERNATED, &error),
        };
        if progress == Progress::Done {
            cluster.replicas = 0;
            return Ok(Progress::InProgress("the pods terminate".to_owned()));
        }
        Ok(progress)
    }
}

/// The begin of messages about a final snapshot that failed.
const NOT_HIBERNATED: &str = "the members keep running, because the final snapshot isn't stored. To hibernate without \
                              one, set the annotation druid.gardener.cloud/skip-snapshot";

/// How far an Etcd is that runs so many members next.
fn progress_with(size: Size, replicas: u32) -> Progress {
    if replicas == size.wanted {
        Progress::Done
    } else if size.has_formed {
        Progress::InProgress(format!(
            "the cluster wakes up with its {replicas} members, before it is scaled in"
        ))
    } else if replicas == 0 {
        Progress::WaitingForMembers(
            "the members haven't formed a cluster yet, and start over when all pods are gone".to_owned(),
        )
    } else {
        Progress::WaitingForMembers(format!(
            "the first {replicas} members form the cluster, before it is scaled out to {}",
            size.wanted
        ))
    }
}

/// Whether a member isn't a voter yet: scaling out has just created it, or it is a learner.
fn is_joining(cluster: &ValidatedCluster, members: &[Arc<EtcdMember>], ordinal: u32, running: u32) -> bool {
    let name = cluster.member_name(ordinal);
    let Some(member) = members.iter().find(|member| member.name_any() == name) else {
        return ordinal >= running;
    };
    let role = member.status.as_ref().and_then(|status| status.role.as_ref());
    role == Some(&MemberRole::Learner) || member.annotations().contains_key(annotation::CREATE_AS_LEARNER)
}

pub(crate) fn replicas(set: &StatefulSet) -> u32 {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
    u32::try_from(replicas.unwrap_or(0)).unwrap_or(0)
}

/// Whether the pod of this ordinal exists or may still be created.
fn has_pod(set: &StatefulSet, ordinal: u32) -> bool {
    let is_observed = |status: &StatefulSetStatus| {
        status.observed_generation >= set.metadata.generation
            && u32::try_from(status.replicas).is_ok_and(|pods| pods <= ordinal)
    };
    replicas(set) > ordinal || !set.status.as_ref().is_some_and(is_observed)
}
