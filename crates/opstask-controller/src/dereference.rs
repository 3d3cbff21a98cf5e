//! Reads tasks and what they refer to.

use std::sync::Arc;

use api::{
    Namespaced,
    v1alpha1::{Etcd, EtcdMember, EtcdOpsTask},
};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use operator::{
    RequestError,
    cache::{self, Cache, Cacheable},
    reconcile::Guarded,
    request_error,
};

use crate::{queue::is_same_queue, status::lifecycle::belongs_to, task::TaskContext};

const PAGE_SIZE: u32 = 50;

/// The task as the API server has it. The cache may lack the status that was written last, and the next step
/// depends on it. `None`: it is gone.
pub(crate) async fn live_task(
    client: &Client,
    cached: &EtcdOpsTask,
) -> Result<Option<EtcdOpsTask>, RequestError> {
    let api = Api::<EtcdOpsTask>::namespaced(client.clone(), &cached.namespace_any());
    let task = api.get_opt(&cached.name_any()).await;
    task.map_err(request_error("read the task"))
}

/// The tasks of the same queue, this one included, as the API server has them.
pub(crate) async fn live_queue(
    client: &Client,
    task: &EtcdOpsTask,
) -> Result<Vec<EtcdOpsTask>, RequestError> {
    let etcd = task.spec.etcd_name.as_deref().unwrap_or_default();
    let api = Api::<Guarded<EtcdOpsTask>>::namespaced(client.clone(), &task.namespace_any());
    let of_etcd = match task.spec.config.etcd_copy_backups {
        Some(_) => ListParams::default(),
        None => ListParams::default().fields(&format!("spec.etcdName={etcd}")),
    };
    // Tasks that can't be decoded never run, so they block no others.
    let tasks = list_filtered(&api, of_etcd, |other| is_same_queue(task, other)).await;
    tasks.map_err(request_error("list the queued tasks"))
}

/// The objects that can be decoded and that `keep` accepts. They are read in pages, because a namespace may have
/// thousands.
pub(crate) async fn list_filtered<K: Cacheable>(
    api: &Api<Guarded<K>>,
    params: ListParams,
    mut keep: impl FnMut(&K) -> bool,
) -> kube::Result<Vec<K>> {
    let (mut params, mut kept) = (params.limit(PAGE_SIZE), Vec::new());
    loop {
        let page = api.list(&params).await?;
        kept.extend(
            page.items
                .into_iter()
                .filter_map(|object| object.0.ok())
                .filter(&mut keep),
        );
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(kept);
        }
    }
}

/// Reads the task's Etcd from the API server, and that Etcd's members from the cache.
pub(crate) async fn task_context(
    client: &Client,
    members: &Cache<EtcdMember>,
    task: EtcdOpsTask,
) -> Result<TaskContext, RequestError> {
    let Some(name) = task.spec.etcd_name.as_ref().filter(|name| !name.is_empty()) else {
        return Ok(TaskContext::without_etcd(task));
    };
    let namespace = task.namespace_any();
    let etcd = Api::<Etcd>::namespaced(client.clone(), &namespace)
        .get_opt(name)
        .await;
    Ok(TaskContext {
        etcd: etcd
            .map_err(request_error("read the Etcd"))?
            .filter(|etcd| belongs_to(&task, etcd))
            .map(Arc::new),
        members: cache::decoded(cache::members_of(members, &namespace, name)),
        task,
    })
}
