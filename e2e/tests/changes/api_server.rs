//! Connects the controllers to the simulated API server, without a network.

use std::convert::Infallible;

use kube::client::Body;
use testkit::kube_objects::Request;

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
            Ok::<_, Infallible>(request.answer(&mut world.lock().objects))
        }
    });
    kube::Client::new(service, "default")
}
