//! The registry's content, and the execution of an operation.

use std::{
    collections::{HashMap, VecDeque},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::FutureExt as _;
use steward_proto::v1::{Operation, OperationError, OperationState, operation};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, info, info_span, warn};

use super::{OperationFailure, OperationRequest, ProgressReporter, RequestIdReused};

pub(super) const MAX_OPERATIONS: usize = 200;
/// How long an operation stays in the registry after its end.
const RETENTION: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) operation: Arc<watch::Sender<Operation>>,
    pub(super) cancel: CancellationToken,
    parameters: String,
    /// The latest deadline of its callers.
    pub(super) deadline: Option<Instant>,
    /// Whether a caller wants it without a deadline.
    pub(super) unlimited: bool,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) by_id: HashMap<String, Entry>,
    /// IDs, oldest first.
    pub(super) order: VecDeque<String>,
    /// IDs by type and request ID: the same request ID may be used for operations of different types.
    by_request: HashMap<(&'static str, String), String>,
}

impl Entries {
    /// The newest operation of any type that has this request ID.
    pub(super) fn newest_of_request(&self, request_id: &str) -> Option<&Entry> {
        let mut entries = self.order.iter().rev().filter_map(|id| self.by_id.get(id));
        entries.find(|entry| !request_id.is_empty() && entry.operation.borrow().request_id == request_id)
    }

    /// Finds the running or succeeded operation with the same type and request ID, which makes requests idempotent.
    /// Fails if that request ID was used with other parameters.
    pub(super) fn find(
        &self,
        request: &OperationRequest<'_>,
    ) -> Result<Option<watch::Receiver<Operation>>, RequestIdReused> {
        let key = (request.type_, request.request_id.to_owned());
        let Some(id) = self.by_request.get(&key) else {
            return Ok(None);
        };
        let Some(entry) = self.by_id.get(id) else {
            return Ok(None);
        };
        if entry.parameters != request.parameters {
            return Err(RequestIdReused(id.clone()));
        }
        let state = entry.operation.borrow().state();
        let failed = matches!(state, OperationState::Failed | OperationState::Cancelled);
        Ok((!failed).then(|| entry.operation.subscribe()))
    }

    pub(super) fn start<F, Fut>(
        &mut self,
        request: &OperationRequest<'_>,
        work: F,
    ) -> watch::Receiver<Operation>
    where
        F: FnOnce(ProgressReporter) -> Fut,
        Fut: Future<Output = Result<operation::Result, OperationFailure>> + Send + 'static,
    {
        let id = format!("{:016x}", rand::random::<u64>());
        let OperationRequest {
            type_, request_id, ..
        } = *request;
        let operation = Arc::new(watch::Sender::new(Operation {
            id: id.clone(),
            r#type: type_.to_owned(),
            state: OperationState::Running.into(),
            create_time: Some(now()),
            start_time: Some(now()),
            request_id: request_id.to_owned(),
            ..Operation::default()
        }));
        let cancel = CancellationToken::new();
        info!(id, type_, request_id, "operation started");
        let span = info_span!("operation", id, type_);
        let work = work(ProgressReporter {
            operation: Arc::clone(&operation),
        });
        tokio::spawn(execute(work, Arc::clone(&operation), cancel.clone()).instrument(span));
        let receiver = operation.subscribe();
        let entry = Entry {
            operation,
            cancel,
            parameters: request.parameters.clone(),
            deadline: None,
            unlimited: false,
        };
        self.insert(id, (type_, request_id), entry);
        receiver
    }

    /// The oldest operation that is done, if it has to leave the registry. Running ones are passed over, or one that hangs
    /// would keep all later ones.
    fn expired(&self) -> Option<String> {
        let (oldest, ended) = self.order.iter().find_map(|id| {
            let ended = self.by_id.get(id)?.operation.borrow().end_time?;
            Some((id, ended))
        })?;
        let ended = SystemTime::try_from(ended).ok();
        let age = ended.and_then(|ended| ended.elapsed().ok()).unwrap_or_default();
        (age > RETENTION || self.order.len() >= MAX_OPERATIONS).then(|| oldest.clone())
    }

    fn insert(&mut self, id: String, (type_, request_id): (&'static str, &str), entry: Entry) {
        while let Some(expired) = self.expired() {
            self.order.retain(|id| *id != expired);
            self.by_id.remove(&expired);
            self.by_request.retain(|_, id| *id != expired);
        }
        if !request_id.is_empty() {
            self.by_request.insert((type_, request_id.to_owned()), id.clone());
        }
        self.order.push_back(id.clone());
        self.by_id.insert(id, entry);
    }
}

/// Runs an operation to its end, and records its result.
async fn execute(
    work: impl Future<Output = Result<operation::Result, OperationFailure>>,
    operation: Arc<watch::Sender<Operation>>,
    cancel: CancellationToken,
) {
    let work = AssertUnwindSafe(work).catch_unwind();
    let result = tokio::select! {
        result = work => Some(result.unwrap_or_else(|_| Err(OperationFailure::panicked()))),
        () = cancel.cancelled() => None,
    };
    operation.send_modify(|operation| {
        operation.end_time = Some(now());
        match result {
            Some(Ok(result)) => {
                operation.state = OperationState::Succeeded.into();
                operation.result = Some(result);
            }
            Some(Err(failure)) => {
                warn!(
                    reason = failure.reason,
                    message = failure.message,
                    "operation failed"
                );
                operation.state = OperationState::Failed.into();
                operation.error = Some(OperationError {
                    reason: failure.reason,
                    message: failure.message,
                    retryable: failure.retryable,
                });
            }
            None => operation.state = OperationState::Cancelled.into(),
        }
    });
}

fn now() -> prost_types::Timestamp {
    SystemTime::now().into()
}
