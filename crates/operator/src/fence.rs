//! Fencing for controllers: a layer of the Kubernetes client that sends a write only while this replica leads.
//!
//! # Invariants
//!
//! - Each request other than a GET is checked when it is sent, against the monotonic clock. So the fence closes by
//!   itself, even if the task that renews the Lease doesn't get to run.
//! - The client must not retry behind the fence, because a retry wouldn't be checked.
//!
//! The API server doesn't know the fence, so a write that has passed it can still arrive late. The margin for that is
//! the difference between the lease duration and the renew deadline. [`crate::leader`] has an example.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{self, Poll},
    time::Duration,
};

use http::{Method, Request};
use tokio::{sync::watch, time::Instant};
use tower::{BoxError, Layer, Service};

/// Until when this replica may write.
#[derive(Debug, Clone)]
pub struct Fence {
    until: Arc<watch::Sender<Option<Instant>>>,
    unlimited: bool,
}

/// A write was stopped because another replica may lead by now.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("request not sent: this replica doesn't hold the leader lease")]
pub struct Fenced;

impl Fence {
    /// A fence that stays shut until [`Fence::extend`] opens it.
    pub fn shut() -> Self {
        Self {
            until: Arc::new(watch::Sender::new(None)),
            unlimited: false,
        }
    }

    /// A fence that is always open, for a controller that runs without election.
    pub fn open() -> Self {
        Self {
            until: Arc::new(watch::Sender::new(None)),
            unlimited: true,
        }
    }

    /// Lets writes pass until `validity` after `since`. `since` must be an instant before the renewal was sent, because
    /// other replicas may start counting before its answer arrives.
    pub fn extend(&self, since: Instant, validity: Duration) {
        self.until.send_replace(Some(since + validity));
    }

    /// Stops all writes.
    pub fn close(&self) {
        self.until.send_replace(None);
    }

    /// Whether a write may be sent now.
    pub fn is_open(&self) -> bool {
        self.unlimited || self.until.borrow().is_some_and(|until| Instant::now() < until)
    }
}

impl<S> Layer<S> for Fence {
    type Service = FencedService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        FencedService {
            fence: self.clone(),
            inner,
        }
    }
}

/// A service behind a [`Fence`].
#[derive(Debug, Clone)]
pub struct FencedService<S> {
    fence: Fence,
    inner: S,
}

impl<S, B> Service<Request<B>> for FencedService<S>
where
    S: Service<Request<B>>,
    S::Error: Into<BoxError>,
    S::Future: Send + 'static,
{
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, BoxError>> + Send>>;
    type Response = S::Response;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if request.method() != Method::GET && !self.fence.is_open() {
            return Box::pin(async { Err(Fenced.into()) });
        }
        let response = self.inner.call(request);
        Box::pin(async { response.await.map_err(Into::into) })
    }
}

#[cfg(test)]
mod tests {
    use tower::ServiceExt as _;

    use super::*;

    async fn send(fence: &Fence, method: Method) -> Result<(), String> {
        let service = fence.layer(tower::service_fn(|_: Request<()>| async {
            Ok::<_, BoxError>(())
        }));
        let request = Request::builder().method(method).body(()).unwrap();
        service.oneshot(request).await.map_err(|e| e.to_string())
    }

    /// A leader that was paused (SIGSTOP, a live migration of its VM) must not write when it continues.
    #[tokio::test(start_paused = true)]
    async fn allows_writes_only_while_the_lease_is_valid() {
        let fence = Fence::shut();
        assert_eq!(send(&fence, Method::PATCH).await, Err(Fenced.to_string()));
        assert!(send(&fence, Method::GET).await.is_ok());

        fence.extend(Instant::now(), Duration::from_secs(10));
        assert!(send(&fence, Method::PATCH).await.is_ok());
        tokio::time::advance(Duration::from_secs(11)).await;
        assert_eq!(send(&fence, Method::DELETE).await, Err(Fenced.to_string()));
        assert!(send(&fence, Method::GET).await.is_ok());

        fence.extend(Instant::now(), Duration::from_secs(10));
        fence.close();
        assert_eq!(send(&fence, Method::POST).await, Err(Fenced.to_string()));
        assert!(send(&Fence::open(), Method::POST).await.is_ok());
    }
}
