//! Reads the requests that reach the proxy, and passes them on.

use axum::{
    body::to_bytes,
    extract::Request,
    http::{Method, StatusCode, Uri, header::HOST},
    response::{IntoResponse as _, Response},
};
use kube::{Client, client::Body};

/// The value of a query parameter, which isn't decoded.
pub(super) fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = uri.query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Dry runs prepare the steps of a controller and Events report them, but neither is one.
pub(super) fn is_write(request: &Request) -> bool {
    let uri = request.uri();
    request.method() != Method::GET && parameter(uri, "dryRun").is_none() && !uri.path().contains("/events")
}

pub(super) async fn send(client: &Client, request: Request) -> Response {
    let sent = async {
        let (mut parts, body) = request.into_parts();
        parts.headers.remove(HOST);
        let body = Body::from(to_bytes(body, usize::MAX).await?);
        let response = client.send(Request::from_parts(parts, body)).await?;
        anyhow::Ok(response.map(axum::body::Body::new))
    };
    sent.await
        .unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, format!("{error:#}")).into_response())
}
