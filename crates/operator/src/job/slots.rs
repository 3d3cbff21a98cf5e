//! Limits the Jobs that run in a namespace at one time, in the restricted profile.

use std::{sync::Arc, time::Duration};

use api::labels::{COMPONENT, MANAGED_BY, MANAGED_BY_VALUE};
use k8s_openapi::api::batch::v1::Job;
use kube::{Api, api::ListParams};
use tokio::sync::OwnedMutexGuard;

use super::result::is_running;
use crate::{
    keyed_mutex::KeyedMutex,
    request::{RequestError, request_error},
    runtime::Context,
};

/// How many Jobs of one component may run in one namespace.
pub const MAX_RUNNING_JOBS: usize = 16;
/// When to try again to start a queued Job. The end of another Job wakes only its owner.
pub const QUEUE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Jobs in one page of a listing, which is decoded as a whole.
const PAGE_SIZE: u32 = 20;

/// Lets one reconcile at a time count the Jobs of a namespace and add one. Clones share the locks.
#[derive(Debug, Clone, Default)]
pub(super) struct JobSlots(Arc<KeyedMutex>);

/// The right to create one Job. Keep it until the Job exists.
#[derive(Debug)]
pub(super) struct JobSlot {
    _counting: Option<OwnedMutexGuard<()>>,
}

impl JobSlots {
    /// `None` if the namespace is at its limit. A cache could lack the newest Jobs, so this asks the API server.
    pub(super) async fn take(
        &self,
        context: &Context,
        namespace: &str,
        component: &str,
    ) -> Result<Option<JobSlot>, RequestError> {
        if !context.policy.is_restricted() {
            return Ok(Some(JobSlot { _counting: None }));
        }
        let slot = JobSlot {
            _counting: Some(self.0.lock(namespace.to_owned()).await),
        };
        let api = Api::<Job>::namespaced(context.client.clone(), namespace);
        let mut params = ListParams::default()
            .labels(&format!(
                "{MANAGED_BY}={MANAGED_BY_VALUE},{COMPONENT}={component}"
            ))
            .fields("status.successful=0")
            .limit(PAGE_SIZE);
        let mut running = 0;
        loop {
            let page = api.list(&params).await.map_err(request_error("count the Jobs"))?;
            running += page.iter().filter(|job| is_running(job)).count();
            if running >= MAX_RUNNING_JOBS {
                return Ok(None);
            }
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(Some(slot));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use kube::{Client, client::Body};
    use serde_json::json;

    use super::*;
    use crate::policy::Profile;

    #[tokio::test]
    async fn running_jobs_of_all_pages_count() {
        let (service, mut server) = tower_test::mock::pair::<Request<Body>, Response<Body>>();
        let mut context = Context::new(Client::new(service, "ns"), "test", "test-0", "ns".to_owned());
        let slots = JobSlots::default();
        assert!(slots.take(&context, "ns", "a").await.unwrap().is_some());
        context.policy.profile = Profile::Restricted;
        let _elsewhere = slots.0.lock("other".to_owned()).await;
        for (more, has_room) in [(0, true), (1, false)] {
            let answer = async {
                for (count, token) in [(MAX_RUNNING_JOBS - 1, "next"), (more, "")] {
                    let page = json!({"metadata": {"continue": token}, "items": vec![Job::default(); count]});
                    let (_, send) = server.next_request().await.unwrap();
                    send.send_response(Response::new(Body::from(page.to_string().into_bytes())));
                }
            };
            let (slot, ()) = tokio::join!(slots.take(&context, "ns", "a"), answer);
            assert_eq!(slot.unwrap().is_some(), has_room);
        }
    }
}
