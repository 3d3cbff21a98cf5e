//! Watches the operations that tasks wait for, and triggers a reconcile of the task when one changes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::v1alpha1::EtcdOpsTask;
use futures::{Stream, StreamExt as _};
use kube::{Resource, ResourceExt as _, runtime::reflector::ObjectRef};
use operator::reconcile::Guarded;
use parking_lot::Mutex;
use steward_client::{StewardApi, StewardError};
use steward_proto::v1::Operation;
use tokio::{sync::mpsc, task::AbortHandle, time::Instant};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tracing::debug;

use crate::task::OperationRef;

/// The pause between two reconciles for an operation's progress, and after its watch broke.
const MIN_TRIGGER_INTERVAL: Duration = Duration::from_secs(2);

/// The key of a task in the controller's queue.
pub(crate) type TaskRef = ObjectRef<Guarded<EtcdOpsTask>>;

pub(crate) fn task_ref(task: &impl Resource) -> TaskRef {
    ObjectRef::new(&task.name_any()).within(task.meta().namespace.as_deref().unwrap_or_default())
}

/// Triggers reconciles of tasks.
#[derive(Debug, Clone)]
pub(crate) struct Trigger<R = TaskRef> {
    sender: mpsc::UnboundedSender<R>,
}

impl<R: Send + 'static> Trigger<R> {
    /// A trigger, and the stream that the controller reconciles on.
    pub(crate) fn new() -> (Self, impl Stream<Item = R> + Send + 'static) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self { sender }, UnboundedReceiverStream::new(receiver))
    }

    pub(crate) fn reconcile(&self, task: R) {
        // Fails once the controller has stopped, and then there is nothing to reconcile.
        let _ = self.sender.send(task);
    }
}

/// Watches one operation for each task.
#[derive(Debug)]
pub(crate) struct OperationWatcher {
    stewards: Arc<dyn StewardApi>,
    trigger: Trigger,
    watches: Mutex<HashMap<TaskRef, (OperationRef, AbortHandle)>>,
}

impl OperationWatcher {
    pub(crate) fn new(stewards: Arc<dyn StewardApi>, trigger: Trigger) -> Self {
        Self {
            stewards,
            trigger,
            watches: Mutex::default(),
        }
    }

    /// Triggers a reconcile of the task when the operation changes, or when it can't be watched any more.
    pub(crate) fn watch(&self, task: TaskRef, operation: OperationRef) {
        let mut watches = self.watches.lock();
        if let Some((watched, handle)) = watches.get(&task) {
            if *watched == operation && !handle.is_finished() {
                return;
            }
            handle.abort();
        }
        let watch = watch(
            Arc::clone(&self.stewards),
            self.trigger.clone(),
            task.clone(),
            operation.clone(),
        );
        let handle = tokio::spawn(watch).abort_handle();
        watches.insert(task, (operation, handle));
    }

    /// Stops the watch for a task.
    pub(crate) fn stop(&self, task: &TaskRef) {
        if let Some((_, handle)) = self.watches.lock().remove(task) {
            handle.abort();
        }
    }
}

/// Follows an operation until it ends or the watch breaks, and then triggers a reconcile of the task.
async fn watch(stewards: Arc<dyn StewardApi>, trigger: Trigger, task: TaskRef, operation: OperationRef) {
    let followed = async {
        let states = stewards.watch(&operation.steward, &operation.id).await?;
        trigger_on_progress(states, &trigger, &task).await
    };
    if let Err(error) = followed.await {
        debug!(%task, %error, "the watch of an operation broke");
        tokio::time::sleep(MIN_TRIGGER_INTERVAL).await;
    }
    trigger.reconcile(task);
}

/// Triggers reconciles for an operation's progress, at most one in [`MIN_TRIGGER_INTERVAL`]. Keeps reading during that
/// pause, and so returns as soon as the operation or the stream ends.
async fn trigger_on_progress(
    mut states: impl Stream<Item = Result<Operation, StewardError>> + Unpin,
    trigger: &Trigger,
    task: &TaskRef,
) -> Result<(), StewardError> {
    let (mut is_first, mut has_progress) = (true, false);
    let mut end_of_pause = Instant::now();
    loop {
        tokio::select! {
            // States that have arrived already come first, because one reconcile covers them all.
            biased;
            state = states.next() => {
                if state.transpose()?.is_none_or(|state| state.end_time.is_some()) {
                    return Ok(());
                }
                // The reconcile that started the watch knows the first state.
                has_progress = !std::mem::take(&mut is_first);
            }
            () = tokio::time::sleep_until(end_of_pause), if has_progress => {
                trigger.reconcile(task.clone());
                has_progress = false;
                end_of_pause = Instant::now() + MIN_TRIGGER_INTERVAL;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use steward_client::Target;
    use testkit::fake_stewards::{FakeStewards, Response};
    use tonic::Code;

    use super::*;

    fn state(is_done: bool) -> Response {
        Response::Operation(Box::new(Operation {
            end_time: is_done.then(prost_types::Timestamp::default),
            ..Operation::default()
        }))
    }

    /// How many reconciles an operation with these states triggers within ten minutes.
    async fn reconciles(states: &[Response]) -> usize {
        let (trigger, triggered) = Trigger::new();
        let watcher = OperationWatcher::new(Arc::new(FakeStewards::default().respond("x", states)), trigger);
        let operation = OperationRef {
            steward: Target {
                address: "x:1".to_owned(),
                server_name: "x".to_owned(),
                direct: None,
            },
            id: "a".to_owned(),
        };
        let task = ObjectRef::new("t").within("ns");
        watcher.watch(task.clone(), operation.clone());
        watcher.watch(task, operation);
        let limit = tokio::time::sleep(Duration::from_mins(10));
        triggered.take_until(limit).count().await
    }

    /// The operation may be done before the watch starts.
    #[tokio::test(start_paused = true)]
    async fn an_operation_that_is_done_triggers_a_reconcile() {
        assert_eq!(reconciles(&[state(true)]).await, 1);
        assert_eq!(reconciles(&[state(false), state(true)]).await, 1);
        assert_eq!(reconciles(&[state(false), state(false), state(true)]).await, 1);
    }

    /// When reconciles for progress are triggered, and when the end is noticed, for an operation that reports at
    /// `reports` and ends at `end`. All are milliseconds since the start.
    async fn timing(reports: &[u64], end: u64) -> (Vec<u128>, u128) {
        let start = Instant::now();
        let states = futures::stream::iter(reports.iter().copied().chain([end])).then(|at| async move {
            tokio::time::sleep_until(start + Duration::from_millis(at)).await;
            Ok(Operation {
                end_time: (at == end).then(prost_types::Timestamp::default),
                ..Operation::default()
            })
        });
        let (trigger, triggered) = Trigger::new();
        let ended = async move {
            let task = ObjectRef::new("t").within("ns");
            trigger_on_progress(Box::pin(states), &trigger, &task)
                .await
                .unwrap();
            start.elapsed().as_millis()
        };
        let times = triggered.map(|_| start.elapsed().as_millis()).collect();
        tokio::join!(times, ended)
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_is_noticed_during_the_pause_after_progress() {
        assert_eq!(timing(&[0, 100, 200, 300], 400).await, (vec![100], 400));
    }

    #[tokio::test(start_paused = true)]
    async fn progress_during_a_pause_triggers_one_reconcile_after_it() {
        let reports = [0, 100, 200, 300, 2200, 9000];
        assert_eq!(
            timing(&reports, 20_000).await,
            (vec![100, 2100, 4100, 9000], 20_000)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_state_triggers_no_reconcile() {
        assert_eq!(reconciles(&[state(false)]).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_watch_triggers_a_reconcile() {
        assert_eq!(
            reconciles(&[state(false), Response::Error(Code::Unavailable, "gone")]).await,
            1
        );
    }
}
