use futures::StreamExt as _;
use steward_proto::v1::CompactResult;

use super::{entries::MAX_OPERATIONS, *};

fn done() -> operation::Result {
    operation::Result::Compact(CompactResult { revision: 7 })
}

fn request(type_: &'static str, parameters: &str) -> OperationRequest<'static> {
    OperationRequest {
        type_,
        parameters: parameters.to_owned(),
        request_id: "key",
    }
}

#[tokio::test]
async fn an_operation_goes_on_without_its_caller_and_is_found_by_id_and_request_id() {
    let operations = Operations::default();
    let (go, gate) = tokio::sync::oneshot::channel::<()>();
    let first = operations.start(&request("Compact", ""), |_| async {
        let _ = gate.await;
        Ok(done())
    });
    let first = first.unwrap();
    let id = first.borrow().id.clone();
    drop(first);
    let again = operations.start(&request("Compact", ""), |_| async { panic!("started twice") });
    let again = again.unwrap();
    assert_eq!(again.borrow().id, id);
    assert_eq!(
        wait(again, Some(Duration::from_millis(10))).await.state(),
        OperationState::Running
    );
    go.send(()).unwrap();
    let ended = wait(operations.get(&id).unwrap(), None).await;
    assert_eq!(ended.state(), OperationState::Succeeded);
    assert_eq!(ended.result, Some(done()));
}

/// A caller that watches an operation after its end must not wait for a change that never comes.
#[tokio::test]
async fn updates_end_with_the_operation() {
    let operations = Operations::default();
    let (go, gate) = tokio::sync::oneshot::channel::<()>();
    let operation = operations.start_internal("Compact", |progress| async move {
        progress.report("compacting", 1, 2, "members");
        let _ = gate.await;
        Ok(done())
    });
    let watched = updates(operation.clone());
    go.send(()).unwrap();
    wait(operation.clone(), None).await;
    for states in [watched.boxed(), updates(operation).boxed()] {
        let states: Vec<_> = states.map(|operation| operation.state()).collect().await;
        assert_eq!(states.last(), Some(&OperationState::Succeeded));
    }
}

#[tokio::test]
async fn cancelling_stops_the_work_and_is_idempotent() {
    let operations = Operations::default();
    let running = operations.start_internal("Compact", |_| std::future::pending());
    let id = running.borrow().id.clone();
    assert!(operations.cancel(&id).is_some() && operations.cancel(&id).is_some());
    assert_eq!(wait(running, None).await.state(), OperationState::Cancelled);
    assert!(operations.cancel("nothing").is_none());
}

#[tokio::test]
async fn request_ids_are_separate_for_each_type() {
    let operations = Operations::default();
    let start = |request: &OperationRequest<'_>| operations.start(request, |_| async { Ok(done()) });
    let first = start(&request("Compact", "7")).unwrap();
    let other = start(&request("Defragment", "7")).unwrap();
    assert_ne!(first.borrow().id, other.borrow().id);
    let id = first.borrow().id.clone();
    assert_eq!(start(&request("Compact", "8")).unwrap_err(), RequestIdReused(id));
}

#[tokio::test]
async fn a_failed_operation_is_retried_with_the_same_request_id() {
    let operations = Operations::default();
    let failure = || OperationFailure {
        reason: "Unreachable".to_owned(),
        message: "no answer".to_owned(),
        retryable: true,
    };
    let failed = operations.start(&request("Compact", ""), |_| async move { Err(failure()) });
    assert_eq!(wait(failed.unwrap(), None).await.state(), OperationState::Failed);
    for _ in 0..2 {
        let again = operations.start(&request("Compact", ""), |_| async { Ok(done()) });
        assert_eq!(
            wait(again.unwrap(), None).await.state(),
            OperationState::Succeeded
        );
    }
    assert_eq!(operations.list().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_deadline_of_the_caller_cancels_the_operation() {
    let operations = Operations::default();
    let (late, early) = (
        operations.start_internal("Compact", |_| std::future::pending()),
        operations.start_internal("Compact", |_| async { Ok(done()) }),
    );
    let deadline = Instant::now() + Duration::from_secs(5);
    for operation in [&late, &early] {
        let id = operation.borrow().id.clone();
        operations.cancel_at(id, deadline);
    }
    assert_eq!(wait(late, None).await.state(), OperationState::Cancelled);
    assert!(Instant::now() >= deadline);
    assert_eq!(wait(early, None).await.state(), OperationState::Succeeded);
}

/// Two callers with the same request ID share an operation.
#[tokio::test(start_paused = true)]
async fn the_latest_deadline_of_all_callers_counts() {
    let operations = Operations::default();
    let in_seconds = |seconds| Instant::now() + Duration::from_secs(seconds);
    let (twice, unlimited) = (
        operations.start_internal("Compact", |_| std::future::pending()),
        operations.start_internal("Compact", |_| std::future::pending()),
    );
    let id = |operation: &watch::Receiver<Operation>| operation.borrow().id.clone();
    for (operation, seconds) in [(&twice, 5), (&twice, 9), (&unlimited, 5)] {
        operations.cancel_at(id(operation), in_seconds(seconds));
    }
    operations.lift_deadline(&id(&unlimited));
    let begun = Instant::now();
    assert_eq!(wait(twice, None).await.state(), OperationState::Cancelled);
    assert_eq!(begun.elapsed().as_secs(), 9);
    let unlimited = wait(unlimited, Some(Duration::from_hours(1))).await;
    assert_eq!(unlimited.state(), OperationState::Running);
}

#[tokio::test]
async fn a_panic_fails_the_operation() {
    let operations = Operations::default();
    let operation = operations.start_internal("Compact", |_| async { panic!("a fault") });
    let ended = wait(operation, None).await;
    assert_eq!(ended.error.map(|error| error.reason), Some("Panicked".to_owned()));
}

#[tokio::test]
async fn the_oldest_operations_leave_the_registry() {
    let operations = Operations::default();
    for _ in 0..MAX_OPERATIONS + 50 {
        let operation = operations.start_internal("Compact", |_| async { Ok(done()) });
        wait(operation, None).await;
    }
    assert_eq!(operations.list().len(), MAX_OPERATIONS);
}

#[tokio::test]
async fn an_operation_that_hangs_stays_and_keeps_no_others() {
    let operations = Operations::default();
    let hanging = operations.start_internal("Compact", |_| std::future::pending());
    for _ in 0..5 * MAX_OPERATIONS {
        let operation = operations.start_internal("Compact", |_| async { Ok(done()) });
        wait(operation, None).await;
    }
    assert_eq!(operations.list().len(), MAX_OPERATIONS);
    let id = hanging.borrow().id.clone();
    assert!(operations.get(&id).is_some());
}
