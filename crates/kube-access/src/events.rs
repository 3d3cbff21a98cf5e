//! Publishes Kubernetes Events. An Event that can't be written is only logged: it must not fail a reconcile.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::{
    Client, Resource,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use tracing::warn;

/// The API server rejects longer notes.
const MAX_NOTE_BYTES: usize = 1024;

/// Publishes Events with one controller as their reporter.
#[derive(Clone)]
pub struct Events {
    client: Client,
    reporter: Reporter,
    recorder: Recorder,
    related: Option<ObjectReference>,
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
            recorder: Recorder::new(client.clone(), reporter.clone()),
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
            recorder: Recorder::new(self.client.clone(), self.reporter.clone()),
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
        if let Err(error) = self.recorder.publish(&event, &object.object_ref(&())).await {
            warn!(reason, %error, "failed to publish an event");
        }
    }
}
