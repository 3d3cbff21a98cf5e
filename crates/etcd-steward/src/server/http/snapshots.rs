//! The routes that take snapshots.
//!
//! Any steward serves the plain requests that etcd-backup-restore knows, and forwards them to the backup owner.
//! Requests with further parameters are redirected to the owner instead. They may name or return an operation, and a
//! steward knows only its own operations.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Extension,
    extract::{ConnectInfo, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse as _, Response},
};
use etcd_backup::continuous::{BackupHandle, Finality, SnapshotMarks};
use reason_codes::Reason;
use snapstore::SnapshotKind;
use steward_proto::v1::{CreateSnapshotRequest, Operation};
use tokio::{sync::watch, time::sleep};

use super::{
    ParameterQuery, Parameters, Problem, finish,
    forward::{forward, redirect},
    wait_limit,
};
use crate::server::{
    Api,
    authorization::{Access, FULL_SNAPSHOT},
    error::ApiError,
};

/// How often a request looks for the backup owner. Gardener doesn't retry its call, so the request has to outlast an
/// election.
const MAX_OWNER_SEARCHES: u32 = 15;
const OWNER_SEARCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn take(
    State(api): State<Api>,
    Extension(access): Extension<Access>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    uri: Uri,
    headers: HeaderMap,
    query: ParameterQuery,
) -> Result<Response, Problem> {
    let parameters = Parameters::new(query, &headers)?;
    let call = Call::new(&api, access, &uri, &parameters);
    let basic = Parameters {
        r#final: parameters.r#final,
        ..Parameters::default()
    };
    if parameters != basic || wait_limit(false, &headers).is_some() {
        if access.is_anonymous {
            return Err(ApiError::Unauthenticated.into());
        } else if access.is_forwarded {
            return Err(ApiError::PermissionDenied.into());
        }
        return match call.start().await {
            Err(ApiError::NotOwner(owner)) => Ok(redirect(&owner, &uri)),
            operation => finish(operation?, parameters.r#async, &headers).await,
        };
    }
    let limits = api.anonymous_snapshots.as_ref();
    let limits = limits.filter(|_| access.is_anonymous && !access.is_forwarded);
    if let Some(delay) = limits
        .map(|limits| limits.delay_of(peer.ip()))
        .filter(|delay| !delay.is_zero())
    {
        return Ok(too_many_requests(delay));
    }
    let answer = call.answer().await;
    if let Some(limits) = limits
        && answer.as_ref().is_ok_and(|answer| answer.status().is_success())
    {
        limits.count(peer.ip());
    }
    answer.map_err(|problem| {
        if access.is_anonymous {
            problem.without_detail()
        } else {
            problem
        }
    })
}

fn too_many_requests(delay: Duration) -> Response {
    let seconds = (delay.as_secs() + 1).to_string();
    let detail = format!(
        "too many snapshot requests from this address: try again in {seconds} s, or call with a client \
         certificate"
    );
    let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", detail);
    ([(header::RETRY_AFTER, seconds)], problem).into_response()
}

/// One request for a snapshot.
struct Call<'a> {
    api: &'a Api,
    access: Access,
    uri: &'a Uri,
    kind: SnapshotKind,
    marks: SnapshotMarks,
    wanted: CreateSnapshotRequest,
}

impl<'a> Call<'a> {
    fn new(api: &'a Api, access: Access, uri: &'a Uri, parameters: &Parameters) -> Self {
        Self {
            api,
            access,
            uri,
            kind: if uri.path() == FULL_SNAPSHOT {
                SnapshotKind::Full
            } else {
                SnapshotKind::Delta
            },
            marks: SnapshotMarks {
                finality: match parameters.r#final {
                    // Gardener calls without a certificate while its clients write, and fails on any refusal.
                    Finality::RequiredAndRecorded if access.is_anonymous => Finality::Preferred,
                    wanted => wanted,
                },
                accepts_fewer_keys: parameters.accept_fewer_keys,
                is_scheduled: false,
            },
            wanted: CreateSnapshotRequest {
                request_id: parameters.request_id.clone(),
                ..CreateSnapshotRequest::default()
            },
        }
    }

    /// Waits for the snapshot, whichever steward takes it.
    async fn answer(&self) -> Result<Response, Problem> {
        for _ in 1..MAX_OWNER_SEARCHES {
            match self.ask_owner().await {
                Err(problem) if problem.reason() == Reason::NotOwner => sleep(OWNER_SEARCH_INTERVAL).await,
                answer => return answer,
            }
        }
        self.ask_owner().await
    }

    async fn ask_owner(&self) -> Result<Response, Problem> {
        match self.start().await {
            // Two stewards may each take the other for the owner. To prevent a loop, a request is forwarded only once,
            // and the first steward does the retries.
            Err(ApiError::NotOwner(owner)) if self.access.is_forwarded => Ok(redirect(&owner, self.uri)),
            Err(ApiError::NotOwner(owner)) => forward(&self.api.context, &owner, self.uri, self.access).await,
            operation => finish(operation?, false, &HeaderMap::new()).await,
        }
    }

    /// Starts the snapshot at this steward.
    async fn start(&self) -> Result<watch::Receiver<Operation>, ApiError> {
        let api = self.api;
        if self.access == Access::default() {
            return api.start_snapshot(&self.wanted, self.kind, self.marks).await;
        }
        // Anonymous and forwarded requests never get a snapshot of a stopped etcd. Only the caller that has stopped all
        // members knows which one has the newest data.
        let start = api.start_snapshot_of(None, &self.wanted, self.kind, self.marks);
        let is_owner = api.backups.as_ref().is_some_and(BackupHandle::accepts_requests);
        match &api.anonymous_snapshots {
            Some(limits) if self.access.is_anonymous && is_owner => {
                limits.share(self.marks.is_final(), start).await
            }
            _ => start.await,
        }
    }
}
