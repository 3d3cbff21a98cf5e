//! The API in HTTP: for people with curl, for scripts, and for clients of etcd-backup-restore, whose paths
//! and responses are kept.

mod forward;
mod json;
mod problem;
mod snapshots;

use std::{io::ErrorKind, time::Duration};

use axum::{
    Json, Router,
    body::HttpBody as _,
    extract::{Path, Query, Request, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use process_basics::error_chain;
use reason_codes::Reason;
use serde::{Deserialize, Deserializer, de};
use serde_json::json;
use steward_proto::v1::{DefragmentRequest, Operation, OperationState, operation::Result as OperationResult};
use tokio::sync::watch;

pub(super) use self::problem::Problem;
use etcd_backup::continuous::{Finality, NewestChain};

use super::{
    Api,
    authorization::{DELTA_SNAPSHOT, FULL_SNAPSHOT},
    error::ApiError,
};
use crate::operations::{is_done, wait};

pub(super) fn routes(api: Api) -> Router {
    Router::new()
        .route("/healthz", get(|| async { Json(json!({"health": true})) }))
        .route("/member", get(member))
        // GET is for clients of etcd-backup-restore.
        .route(FULL_SNAPSHOT, post(snapshots::take).get(snapshots::take))
        .route(DELTA_SNAPSHOT, post(snapshots::take).get(snapshots::take))
        .route("/snapshot/latest", get(latest_snapshots))
        .route("/maintenance/defrag", post(defragment))
        .route("/maintenance/compact", post(compact))
        .route("/operations", get(operations))
        .route("/operations/{id}", get(operation).delete(cancel))
        .route("/config", get(config))
        .route("/metrics", get(metrics))
        .fallback(|| async {
            Problem::new(
                StatusCode::NOT_FOUND,
                Reason::NotFound,
                "no such path: see /member, /operations, /snapshot/… and /maintenance/…",
            )
        })
        .method_not_allowed_fallback(|| async {
            Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "MethodNotAllowed",
                "this path doesn't support that method",
            )
        })
        .layer(middleware::from_fn(reject_bodies))
        .with_state(api)
}

/// Rejects requests with a body. All parameters are in the query, and a client that sends them in a body must not get
/// an operation with the defaults.
async fn reject_bodies(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Reason::InvalidArgument,
        "request bodies aren't supported: put the parameters into the query string",
    )
    .into_response()
}

/// The parameters of all operations. Each operation ignores those of the others.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Parameters {
    #[serde(deserialize_with = "finality")]
    r#final: Finality,
    accept_fewer_keys: bool,
    r#async: bool,
    request_id: String,
    min_reclaimable_bytes: i64,
    min_quota_percent: u32,
    force: bool,
    revision: i64,
}

/// Reads `preferred`, and what etcd-backup-restore accepts for a boolean.
fn finality<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Finality, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(Finality::RequiredAndRecorded),
        "" | "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(Finality::None),
        "preferred" => Ok(Finality::Preferred),
        other => Err(de::Error::invalid_value(
            de::Unexpected::Str(other),
            &"true, false or preferred",
        )),
    }
}

type ParameterQuery = Result<Query<Parameters>, QueryRejection>;

impl Parameters {
    /// The request ID may also be in the header `Idempotency-Key`.
    fn new(query: ParameterQuery, headers: &HeaderMap) -> Result<Self, Problem> {
        let invalid = |message: &str| Problem::new(StatusCode::BAD_REQUEST, Reason::InvalidArgument, message);
        let Query(mut parameters) = query.map_err(|error| invalid(&error.body_text()))?;
        if let Some(key) = headers.get("idempotency-key") {
            let key = key
                .to_str()
                .map_err(|_| invalid("Idempotency-Key: only visible ASCII characters are allowed"))?;
            if !parameters.request_id.is_empty() && parameters.request_id != key {
                return Err(invalid("requestId: it differs from the header Idempotency-Key"));
            }
            key.clone_into(&mut parameters.request_id);
        }
        Ok(parameters)
    }
}

async fn defragment(
    State(api): State<Api>,
    headers: HeaderMap,
    query: ParameterQuery,
) -> Result<Response, Problem> {
    let parameters = Parameters::new(query, &headers)?;
    let operation = api.start_defragmentation(&DefragmentRequest {
        min_reclaimable_bytes: parameters.min_reclaimable_bytes,
        min_quota_percent: parameters.min_quota_percent,
        force: parameters.force,
        request_id: parameters.request_id,
        r#async: parameters.r#async,
        ..DefragmentRequest::default()
    })?;
    finish(operation, parameters.r#async, &headers).await
}

async fn compact(
    State(api): State<Api>,
    headers: HeaderMap,
    query: ParameterQuery,
) -> Result<Response, Problem> {
    let parameters = Parameters::new(query, &headers)?;
    let operation = api.start_compaction(parameters.revision, &parameters.request_id)?;
    finish(operation, parameters.r#async, &headers).await
}

async fn latest_snapshots(State(api): State<Api>) -> Result<Response, Problem> {
    let NewestChain { full, deltas } = api
        .backups()?
        .latest()
        .await
        .map_err(|error| Problem::new(StatusCode::BAD_GATEWAY, error.reason(), error_chain(&error)))?;
    let deltas = (!deltas.is_empty()).then(|| deltas.iter().map(json::stored_snapshot).collect::<Vec<_>>());
    let full = full.as_ref().map(json::stored_snapshot);
    Ok(Json(json!({"fullSnapshot": full, "deltaSnapshots": deltas})).into_response())
}

/// The member's status as its EtcdMember has it.
async fn member(State(api): State<Api>) -> Response {
    Json(api.context.status.read(Clone::clone)).into_response()
}

async fn operations(State(api): State<Api>) -> Response {
    let operations: Vec<_> = api.operations.list().iter().map(json::operation).collect();
    Json(json!({"operations": operations})).into_response()
}

/// Returns at once, or with `Prefer: wait=SECONDS` when the operation is done.
async fn operation(
    State(api): State<Api>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let operation = api.operation(id)?;
    let limit = wait_limit(false, &headers).unwrap_or_default();
    Ok(Json(json::operation(&wait(operation, Some(limit)).await)).into_response())
}

/// Returns the configuration of the running etcd. It names files with secrets, but contains none.
async fn config(State(api): State<Api>) -> Result<Response, Problem> {
    let text = api.running_config.text().map_err(|error| {
        if error.kind() == ErrorKind::NotFound {
            let message = "etcd hasn't been started yet";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "NotStarted", message)
        } else {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            Problem::new(status, "ConfigUnreadable", error.to_string())
        }
    })?;
    Ok(([(header::CONTENT_TYPE, "application/yaml")], text).into_response())
}

/// The metrics, which the health port also serves, there without a certificate.
async fn metrics(State(api): State<Api>) -> Response {
    process_basics::health::metrics(&api.registry)
}

async fn cancel(State(api): State<Api>, Path(id): Path<String>) -> Result<Response, Problem> {
    Ok(Json(json::operation(&api.cancel(id)?)).into_response())
}

/// How long the client wants to wait for the result: RFC 7240's `respond-async` and `wait`, or the parameter
/// `async`. `None`: until it is there.
fn wait_limit(asynchronous: bool, headers: &HeaderMap) -> Option<Duration> {
    let preferences = headers
        .get_all("prefer")
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split([',', ';']))
        .map(str::trim);
    let mut limit = asynchronous.then_some(Duration::ZERO);
    for preference in preferences {
        let wait = preference
            .strip_prefix("wait=")
            .and_then(|seconds| seconds.parse().ok());
        match (preference, wait) {
            (_, Some(seconds)) => limit = Some(Duration::from_secs(seconds)),
            ("respond-async", None) => limit = limit.or(Some(Duration::ZERO)),
            _ => {}
        }
    }
    limit
}

/// Returns the result of an operation, or where to ask for it if the client doesn't wait for so long.
async fn finish(
    operation: watch::Receiver<Operation>,
    asynchronous: bool,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let operation = wait(operation, wait_limit(asynchronous, headers)).await;
    if asynchronous || !is_done(&operation) {
        let location = [(header::LOCATION, format!("/operations/{}", operation.id))];
        return Ok((StatusCode::ACCEPTED, location, Json(json::operation(&operation))).into_response());
    }
    if operation.state() == OperationState::Cancelled {
        let message = format!("operation {} was cancelled", operation.id);
        return Err(Problem::new(StatusCode::CONFLICT, Reason::Cancelled, message));
    }
    if let Some(error) = operation.error {
        return Err(ApiError::from(error).into());
    }
    Ok(match &operation.result {
        // As etcd-backup-restore does: the snapshot, or null if there was nothing to store.
        Some(OperationResult::Snapshot(result)) => {
            Json(result.snapshot.as_ref().map(json::snapshot)).into_response()
        }
        _ => Json(json::operation(&operation)).into_response(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_is_read_as_go_reads_it() {
        let read = |value: &str| {
            let uri = format!("/snapshot/full?final={value}").parse().unwrap();
            Query::<Parameters>::try_from_uri(&uri).map(|query| query.r#final)
        };
        for (values, expected) in [
            (&["true", "1", "T"][..], Finality::RequiredAndRecorded),
            (&["False", ""], Finality::None),
            (&["preferred"], Finality::Preferred),
        ] {
            for value in values {
                assert_eq!(read(value).unwrap(), expected, "{value}");
            }
        }
        assert!(
            read("yes")
                .unwrap_err()
                .body_text()
                .contains("expected true, false or preferred")
        );
    }

    #[test]
    fn the_header_prefer_sets_the_wait() {
        let seconds = |value: &'static str, asynchronous| {
            let mut headers = HeaderMap::new();
            headers.insert("prefer", value.parse().unwrap());
            wait_limit(asynchronous, &headers).map(|limit| limit.as_secs())
        };
        assert_eq!(seconds("handling=strict", false), None);
        assert_eq!(seconds("respond-async", false), Some(0));
        assert_eq!(seconds("respond-async, wait=10", false), Some(10));
        assert_eq!(seconds("wait=10, respond-async", false), Some(10));
        assert_eq!(seconds("handling=strict", true), Some(0));
    }
}
