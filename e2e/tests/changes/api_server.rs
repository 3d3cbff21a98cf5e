//! Connects the controllers to the simulated API server, without a network.

use std::convert::Infallible;

use axum::response::IntoResponse as _;
use kube::client::Body;
use serde_json::json;
use testkit::kube_objects::{PODS, Request};

use crate::world::SharedWorld;

/// The client of one controller. Once that is killed, it gets no answer.
pub(crate) fn client(world: &SharedWorld, controller: &'static str) -> kube::Client {
    let world = world.clone();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let world = world.clone();
        async move {
            let (head, body) = request.into_parts();
            let request = Request::new(controller, &head, &body.collect_bytes().await.unwrap());
            if !world.lock().admits(controller, &request) {
                return std::future::pending().await;
            }
            let mut world = world.lock();
            let key = request.key();
            let policy = world
                .policy
                .filter(|_| request.method == http::Method::POST && key.plural == PODS);
            Ok::<_, Infallible>(
                match policy.and_then(|policy| policy.refusal(key.name, &request.body)) {
                    Some(message) => {
                        let status = json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden", "message": message});
                        (http::StatusCode::FORBIDDEN, status.to_string()).into_response()
                    }
                    None => request.answer(&mut world.objects),
                },
            )
        }
    });
    kube::Client::new(service, "default")
}
