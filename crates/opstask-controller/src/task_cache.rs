//! The cache of tasks, with an index by queue: a fleet has a task for each Etcd when a common schedule is due.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use api::v1alpha1::EtcdOpsTask;
use kube::{
    ResourceExt as _,
    runtime::{reflector::Store, watcher::Event},
};
use operator::{
    cache::{Storage, Writer, decoded},
    reconcile::Guarded,
};

use crate::{queue, work::watch::TaskRef};

/// The namespace, the queue and the name of a task. None of them can be edited.
type IndexEntry = [String; 3];

#[derive(Clone, Debug)]
pub(crate) struct TaskCache {
    pub(crate) store: Store<Guarded<EtcdOpsTask>>,
    index: Arc<Mutex<BTreeSet<IndexEntry>>>,
}

impl TaskCache {
    /// The tasks in the queue of this [name](queue::name).
    pub(crate) fn queue(&self, namespace: &str, queue: &str) -> Vec<Arc<EtcdOpsTask>> {
        let index = self.index.lock().unwrap_or_else(PoisonError::into_inner);
        let entries = index.range([namespace, queue, ""].map(str::to_owned)..);
        let entries = entries.take_while(|entry| entry[..2] == [namespace, queue]);
        decoded(entries.filter_map(|[.., name]| self.store.get(&TaskRef::new(name).within(namespace))))
    }

    /// The tasks that share a queue with this one.
    pub(crate) fn queue_of(&self, task: &EtcdOpsTask) -> Vec<Arc<EtcdOpsTask>> {
        let tasks = queue::name(task).map(|queue| self.queue(&task.namespace().unwrap_or_default(), &queue));
        tasks.unwrap_or_default()
    }
}

impl Storage<EtcdOpsTask> for TaskCache {
    fn with_writer() -> (Self, Writer<EtcdOpsTask>) {
        let (store, mut write) = Store::<Guarded<EtcdOpsTask>>::with_writer();
        let cache = Self {
            store,
            index: Arc::default(),
        };
        let Self { store, index } = cache.clone();
        let writer = move |event: &Event<Guarded<EtcdOpsTask>>| {
            let mut index = index.lock().unwrap_or_else(PoisonError::into_inner);
            write(event);
            match event {
                Event::Apply(task) => index.extend(index_entry(task)),
                Event::Delete(task) => {
                    if let Some(entry) = index_entry(task) {
                        index.remove(&entry);
                    }
                }
                Event::InitDone => {
                    *index = store
                        .state()
                        .iter()
                        .filter_map(|task| index_entry(task))
                        .collect();
                }
                Event::Init | Event::InitApply(_) => {}
            }
        };
        (cache, Box::new(writer))
    }

    fn lookup(&self, task: &TaskRef) -> Option<Arc<Guarded<EtcdOpsTask>>> {
        self.store.lookup(task)
    }

    fn references(&self) -> Vec<TaskRef> {
        self.store.references()
    }
}

fn index_entry(task: &Guarded<EtcdOpsTask>) -> Option<IndexEntry> {
    Some([
        task.namespace()?,
        queue::name(task.0.as_ref().ok()?)?,
        task.name_any(),
    ])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_queue_has_the_tasks_of_one_etcd() {
        let task = |namespace: &str, etcd: &str, name: &str| {
            let spec = json!({"etcdName": etcd, "config": {"onDemandSnapshot": {"type": "full"}}});
            serde_json::from_value(json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec}))
                .unwrap()
        };
        let (cache, mut write) = TaskCache::with_writer();
        write(&Event::Init);
        write(&Event::InitApply(task("ns", "main", "a")));
        write(&Event::InitApply(task("ns", "main", "b")));
        write(&Event::InitDone);
        write(&Event::Apply(task("ns", "main", "c")));
        write(&Event::Apply(task("other", "main", "d")));
        write(&Event::Delete(task("ns", "main", "b")));
        write(&Event::Apply(task("ns", "main-2", "b")));
        let names: String = cache
            .queue("ns", "main")
            .iter()
            .map(|task| task.name_any())
            .collect();
        assert_eq!(names, "ac");
    }
}
