//! The controller that has Etcds defragmented, by schedule and by the sizes that their members report. It creates a task,
//! which has the same name each time, so that an Etcd never has more than one.

mod decision;

use std::sync::Arc;

use api::{
    Namespaced,
    labels::{self, annotation},
    member_record, names, quantity,
    takeover::TAKEN_OVER,
    v1alpha1::{
        Etcd, EtcdConfig, EtcdMember, EtcdMemberStatus, EtcdOpsTask, EtcdOpsTaskConfig, EtcdOpsTaskSpec,
        EtcdSpec, EtcdStatus, LastError, LastOperation, OnDemandMaintenanceConfig,
    },
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::{
    Api, Client, Resource, ResourceExt as _,
    runtime::{
        Controller,
        controller::Action,
        reflector::{ObjectRef, Store},
    },
};
use operator::{
    Context, RequestError,
    cache::{self, Cache},
    children::{create, delete},
    reconcile::{Guarded, Reconciler},
    request_error,
};
use process_basics::{backoff::until, clock};

pub(crate) use self::decision::is_outdated;
use self::decision::{Decision, NEEDED_CONDITIONS, decide};
use crate::{preconditions::needs_every_member, status::etcd::set_defragmentation, work::watch::Trigger};

/// The outcome of the task stays in the status of the Etcd.
const TASK_TTL_SECONDS: i32 = 600;

pub(crate) type EtcdTrigger = Trigger<ObjectRef<Guarded<Etcd>>>;

pub(crate) struct DefragmentationController {
    pub(crate) client: Client,
    pub(crate) tasks: Store<Guarded<EtcdOpsTask>>,
    pub(crate) members: Cache<EtcdMember>,
}

#[async_trait]
impl Reconciler for DefragmentationController {
    type Error = RequestError;
    type Object = Etcd;

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, RequestError> {
        // etcd-backup-restore defragments by itself.
        if etcd.is_of_etcd_druid() {
            return Ok(Action::await_change());
        }
        let (name, namespace) = (
            names::defragmentation_task(&etcd.name_any()),
            etcd.namespace_any(),
        );
        let task = self.tasks.get(&ObjectRef::new(&name).within(&namespace));
        let task = task.as_ref().and_then(|task| task.0.as_ref().ok());
        let members: Vec<_> = member_names(&etcd)
            .filter_map(|name| self.cached_status(&namespace, &name))
            .collect();
        let time = match decide(&etcd, &members, task, clock::now()) {
            Decision::Wait(time) => time,
            _ => Box::pin(self.act(&namespace, &etcd.name_any())).await?,
        };
        Ok(time.map_or_else(Action::await_change, |time| Action::requeue(until(time))))
    }
}

impl DefragmentationController {
    /// Decides again on what the API server has, since the caches may lack the last write. Returns when to look again, if no
    /// change will trigger that.
    async fn act(&self, namespace: &str, name: &str) -> Result<Option<Timestamp>, RequestError> {
        let client = &self.client;
        let etcd = Api::<Etcd>::namespaced(client.clone(), namespace)
            .get_opt(name)
            .await;
        let Some(etcd) = etcd.map_err(request_error("read the Etcd"))? else {
            return Ok(None);
        };
        let tasks = Api::<EtcdOpsTask>::namespaced(client.clone(), namespace);
        let last = tasks
            .get_opt(&names::defragmentation_task(name))
            .await
            .map_err(request_error("read the task"))?;
        let members = self.statuses(&etcd).await?;
        match (decide(&etcd, &members, last.as_ref(), clock::now()), last) {
            (Decision::Wait(time), _) => return Ok(time),
            (Decision::Record(record), _) => set_defragmentation(client, &etcd, &record).await?,
            (Decision::Start { .. }, Some(finished)) => {
                delete(client, &finished).await?;
            }
            (
                Decision::Start {
                    record,
                    min_reclaimable,
                },
                None,
            ) => {
                create(
                    client,
                    &task(&etcd, record.reason.clone().unwrap_or_default(), min_reclaimable),
                )
                .await?;
                set_defragmentation(client, &etcd, &record).await?;
            }
        }
        Ok(None)
    }

    fn cached_status(&self, namespace: &str, name: &str) -> Option<EtcdMemberStatus> {
        let member = self.members.get(namespace, name)?;
        member.0.as_ref().ok()?.status.clone()
    }

    /// What the members report, also in their Leases. Those aren't watched, because each heartbeat changes them.
    async fn statuses(&self, etcd: &Etcd) -> Result<Vec<EtcdMemberStatus>, RequestError> {
        let namespace = etcd.namespace_any();
        let leases = Api::<Lease>::namespaced(self.client.clone(), &namespace);
        let mut statuses = Vec::new();
        for name in member_names(etcd) {
            if let Some(status) = self.cached_status(&namespace, &name) {
                statuses.push(status);
                continue;
            }
            let lease = leases
                .get_opt(&name)
                .await
                .map_err(request_error(format!("read Lease {name}")))?;
            let record = member_record::choose(None::<member_record::Record>, lease.as_ref());
            statuses.extend(record.and_then(|record| record.0.ok()?.status));
        }
        Ok(statuses)
    }
}

fn member_names(etcd: &Etcd) -> impl Iterator<Item = String> {
    etcd.intended_members().into_iter().map(|member| member.name)
}

fn task(etcd: &Etcd, reason: String, min_reclaimable: u64) -> EtcdOpsTask {
    let config = OnDemandMaintenanceConfig {
        etcd_defragmentation: Some(true),
        min_reclaimable: Some(quantity::from_bytes(min_reclaimable)),
        force: Some(needs_every_member(etcd)),
        ..OnDemandMaintenanceConfig::default()
    };
    let spec = EtcdOpsTaskSpec {
        config: EtcdOpsTaskConfig {
            on_demand_maintenance: Some(config),
            ..EtcdOpsTaskConfig::default()
        },
        ttl_seconds_after_finished: TASK_TTL_SECONDS,
        etcd_name: Some(etcd.name_any()),
        timeout_seconds: None,
        intent_generation: None,
    };
    let mut task = EtcdOpsTask::new(&names::defragmentation_task(&etcd.name_any()), spec);
    task.metadata.namespace = etcd.namespace();
    task.labels_mut()
        .insert(labels::OWNED_BY.to_owned(), etcd.name_any());
    task.annotations_mut()
        .insert(annotation::DEFRAGMENTATION_REASON.to_owned(), reason);
    task.owner_references_mut().extend(etcd.controller_owner_ref(&()));
    task
}

pub(crate) fn watch(context: &Context) -> Controller<Guarded<Etcd>> {
    let api = context.watched();
    let (etcds, changes) = cache::watch_trimmed(api, cache::everything(), &context.readiness, trim);
    Controller::for_stream(changes, etcds)
}

/// Keeps what the decision reads.
fn trim(etcd: &mut Etcd) {
    (etcd.metadata.annotations, etcd.metadata.labels) = (None, None);
    let spec = std::mem::take(&mut etcd.spec);
    etcd.spec = EtcdSpec {
        replicas: spec.replicas,
        member_name_prefix: spec.member_name_prefix,
        maintenance: spec.maintenance,
        etcd: EtcdConfig {
            quota: spec.etcd.quota,
            defragmentation_schedule: spec.etcd.defragmentation_schedule,
            defragmentation_threshold: spec.etcd.defragmentation_threshold,
            ..EtcdConfig::default()
        },
        ..EtcdSpec::default()
    };
    etcd.status = etcd.status.take().map(|mut status| {
        status.conditions.retain(|condition| {
            NEEDED_CONDITIONS.contains(&condition.type_.as_str()) || condition.type_ == TAKEN_OVER
        });
        status.last_errors.retain(LastError::is_outdated_steward);
        EtcdStatus {
            conditions: status.conditions,
            last_errors: status.last_errors,
            intended_members: status.intended_members,
            last_operation: status.last_operation.map(|last| LastOperation {
                description: String::new(),
                ..last
            }),
            recovery: status.recovery,
            selector: status.selector,
            default_schedules: status.default_schedules,
            default_quota: status.default_quota,
            defragmentation: status.defragmentation,
            ..EtcdStatus::default()
        }
    });
}

/// Triggers a reconcile of the Etcd that has this member or this automatic task.
pub(crate) fn trigger_owner(etcds: &EtcdTrigger, object: &impl Resource) {
    if let Some(etcd) = object.labels().get(labels::OWNED_BY) {
        etcds.reconcile(ObjectRef::new(etcd).within(&object.namespace_any()));
    }
}
