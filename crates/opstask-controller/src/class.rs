//! Decides which installation of Druid carries out a task: the one whose class the task's Etcd has. Without an Etcd,
//! the task's own label decides.

use api::{
    Namespaced,
    labels::{CLASS, class_of},
    v1alpha1::{Etcd, EtcdOpsTask},
};
use kube::{
    Api, Client, Resource as _, ResourceExt as _,
    api::{Patch, PatchParams},
    runtime::{Controller, reflector::ObjectRef},
};
use operator::{Context, RequestError, cache, reconcile::Guarded, request_error};
use serde_json::json;

/// The class of a task. The Etcd is read from the API server, because a cache could lack one that was created together
/// with the task.
pub(crate) async fn of_task(client: &Client, task: &Guarded<EtcdOpsTask>) -> Result<String, RequestError> {
    if let Some(name) = etcd_name(task) {
        let etcds = Api::<Guarded<Etcd>>::namespaced(client.clone(), &task.namespace_any());
        let etcd = etcds.get_opt(name).await;
        if let Some(etcd) = etcd.map_err(request_error("read the class of the Etcd"))? {
            return Ok(class_of(&etcd).to_owned());
        }
    }
    Ok(class_of(task).to_owned())
}

/// Labels a task with the class of this installation, which has to remove its finalizer even if its Etcd is gone.
pub(crate) async fn claim(context: &Context, task: EtcdOpsTask) -> Result<EtcdOpsTask, RequestError> {
    let class = context.scope.class();
    if class_of(&task) == class {
        return Ok(task);
    }
    let tasks = Api::<EtcdOpsTask>::namespaced(context.client.clone(), &task.namespace_any());
    let patch = Patch::Merge(json!({"metadata": {"labels": {CLASS: class}}}));
    let labeled = tasks
        .patch(&task.name_any(), &PatchParams::default(), &patch)
        .await;
    labeled.map_err(request_error("label the task with its class"))
}

/// Has the tasks of an Etcd reconciled when it gets another class, or is deleted.
pub(crate) fn follow_etcds(
    context: &Context,
    controller: Controller<Guarded<EtcdOpsTask>>,
) -> Controller<Guarded<EtcdOpsTask>> {
    let tasks = controller.store();
    controller.watches_stream(cache::watch_classes(context.watched()), move |etcd| {
        let etcd = etcd.meta();
        let own = tasks.state_filter(|task| {
            task.meta().namespace == etcd.namespace && etcd_name(task) == etcd.name.as_deref()
        });
        own.into_iter().map(|task| ObjectRef::from_obj(&*task))
    })
}

fn etcd_name(task: &Guarded<EtcdOpsTask>) -> Option<&str> {
    let name = task.0.as_ref().ok()?.spec.etcd_name.as_deref();
    name.filter(|name| !name.is_empty())
}
