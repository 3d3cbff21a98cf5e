//! A connection to a port of a pod through the API server, as `kubectl port-forward` makes it.

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::client::UpgradeConnectionError::ProtocolSwitch;
use tokio::io::DuplexStream;
use tower::BoxError;

use crate::scope::Scope;

/// Does some `work` on a connection to a port of a pod.
pub(crate) async fn forward<T>(
    scope: &Scope,
    pod: &str,
    port: u16,
    work: impl AsyncFnOnce(DuplexStream) -> Result<T, BoxError>,
) -> Result<T, BoxError> {
    let forwarder = scope.api::<Pod>().portforward(pod, &[port]).await;
    let mut forwarder = forwarder.map_err(|error| match error {
        kube::Error::UpgradeConnection(ProtocolSwitch(code)) if code == 403 => {
            "you need the permissions `get` and `create` on `pods/portforward`".into()
        }
        error => BoxError::from(error),
    })?;
    let forwarded = forwarder.take_stream(port).zip(forwarder.take_error(port));
    let (stream, fault) =
        forwarded.ok_or("the port-forward to the pod was set up, but doesn't include the requested port")?;
    // The stream only ends if the port is closed. The kubelet says why.
    let result = work(stream).await;
    result.map_err(|error| fault.now_or_never().flatten().map_or(error, BoxError::from))
}
