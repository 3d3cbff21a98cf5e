//! Publishes Kubernetes Events. An Event that can't be written is only logged: it must not fail a reconcile.

use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::{
    Client, Resource,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use tracing::warn;

/// The API server rejects longer notes.
const MAX_NOTE_BYTES: usize = 1024;
/// kube's `Recorder` keeps each Event for six minutes, to count its repetitions, and scans them all whenever it publishes one. In
/// a large fleet that takes unbounded memory and quadratic time, so a recorder is replaced after so many Events. The next
/// repetition of an earlier Event then becomes an Event of its own.
const EVENTS_PER_RECORDER: usize = 2048;

/// Publishes Events with one controller as their reporter.
#[derive(Clone)]
pub struct Events {
    client: Client,
    reporter: Reporter,
    current: Arc<Mutex<Option<CurrentRecorder>>>,
    related: Option<ObjectReference>,
}

struct CurrentRecorder {
    recorder: Recorder,
    published: usize,
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Events {
    /// `instance` is the name of the pod.
    pub fn new(client: Client, controller: &str, instance: &str) -> Self {
        let reporter = Reporter {
            controller: controller.to_owned(),
            instance: Some(instance.to_owned()),
        };
        Self {
            current: Arc::default(),
            client,
            reporter,
            related: None,
        }
    }

    /// A publisher of Events that also concern another object. Kubernetes counts Events that differ only in
    /// their notes as one, with the first note: the other object keeps them apart.
    pub fn related_to(&self, other: ObjectReference) -> Self {
        Self {
            related: Some(other),
            ..self.clone()
        }
    }

    /// A publisher whose Events don't count as repetitions of earlier ones, so that each shows its own note. For callers that
    /// only publish changes.
    pub fn apart(&self) -> Self {
        Self {
            current: Arc::default(),
            ..self.clone()
        }
    }

    /// Publishes an Event of type `Normal`.
    pub async fn normal<K>(&self, object: &K, action: &str, reason: &str, note: impl Into<String>)
    where
        K: Resource<DynamicType = ()> + Sync,
    {
        self.publish(object, EventType::Normal, action, reason, note.into())
            .await;
    }

    /// Publishes an Event of type `Warning`.
    pub async fn warning<K>(&self, object: &K, action: &str, reason: &str, note: impl Into<String>)
    where
        K: Resource<DynamicType = ()> + Sync,
    {
        self.publish(object, EventType::Warning, action, reason, note.into())
            .await;
    }

    async fn publish<K>(&self, object: &K, type_: EventType, action: &str, reason: &str, mut note: String)
    where
        K: Resource<DynamicType = ()> + Sync,
    {
        note.truncate(note.floor_char_boundary(MAX_NOTE_BYTES));
        let event = Event {
            type_,
            reason: reason.to_owned(),
            note: Some(note),
            action: action.to_owned(),
            secondary: self.related.clone(),
        };
        if let Err(error) = self.recorder().publish(&event, &object.object_ref(&())).await {
            warn!(reason, %error, "failed to publish an event");
        }
    }

    /// The recorder for the next Event.
    fn recorder(&self) -> Recorder {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.take_if(|current| current.published == EVENTS_PER_RECORDER);
        let current = current.get_or_insert_with(|| CurrentRecorder {
            recorder: Recorder::new(self.client.clone(), self.reporter.clone()),
            published: 0,
        });
        current.published += 1;
        current.recorder.clone()
    }
}

#[cfg(test)]
mod tests {
    use http::{Method, Request, Response};
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn repetitions_are_counted_but_only_so_many_events_are_remembered() {
        let (service, mut server) = tower_test::mock::pair::<Request<Body>, Response<Body>>();
        let events = Events::new(Client::new(service, "default"), "test", "test");
        let object = ConfigMap::default();
        let mut created = Vec::new();
        for number in 0..EVENTS_PER_RECORDER + 2 {
            // The API server answers with the Event.
            let answer = async {
                let (request, send) = server.next_request().await.unwrap();
                let method = request.method().clone();
                send.send_response(Response::new(request.into_body()));
                method
            };
            let ((), method) = tokio::join!(events.normal(&object, "Test", "Tested", "again"), answer);
            if method == Method::POST {
                created.push(number);
            }
        }
        assert_eq!(created, [0, EVENTS_PER_RECORDER]);
    }
}
