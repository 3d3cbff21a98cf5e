//! Serves [`Objects`] to a controller in the same process, and records its requests. The methods that take a name work on the namespace `ns`.

use std::{convert::Infallible, sync::Arc};

use axum::{
    http::{self, Method, StatusCode, header, request::Parts},
    response::Response,
};
use kube::{Client, Resource, client::Body};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::kube_objects::{Key, Objects, Request, refusal, refusal_because};

const NAMESPACE: &str = "ns";

#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub method: String,
    pub path: String,
    pub accept: String,
    pub body: Value,
}

#[derive(Debug, Default)]
pub struct Server {
    objects: Mutex<Objects>,
    requests: Mutex<Vec<ReceivedRequest>>,

    /// Why no object could be created.
    pub refusal: Mutex<Option<&'static str>>,
    /// How many more writes are carried out. All, if unset.
    writes_left: Mutex<Option<usize>>,
}

impl Server {
    pub fn new() -> Arc<Self> {
        let server = Self::default();
        server.objects.lock().is_lenient = true;
        Arc::new(server)
    }

    pub fn client(self: &Arc<Self>) -> Client {
        let server = Arc::clone(self);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let server = Arc::clone(&server);
            async move {
                let (head, body) = request.into_parts();
                Ok::<_, Infallible>(server.answer(&head, &body.collect_bytes().await.unwrap()))
            }
        });
        Client::new(service, "default")
    }

    /// Stores an object as it is.
    pub fn put<K: Resource<DynamicType = ()>>(&self, mut object: Value) {
        object["apiVersion"] = json!(K::api_version(&()));
        self.objects.lock().insert(&K::plural(&()), object);
    }

    pub fn get<K: Resource<DynamicType = ()> + DeserializeOwned>(&self, name: &str) -> Option<K> {
        let object = self.objects.lock().read(key(&K::plural(&()), name)).cloned()?;
        Some(serde_json::from_value(object).unwrap())
    }

    /// Changes or creates an object with a merge patch.
    pub fn patch<K: Resource<DynamicType = ()>>(&self, name: &str, patch: &Value) {
        let found = self.objects.lock().read(key(&K::plural(&()), name)).cloned();
        let mut object = found.unwrap_or_else(|| json!({"metadata": {"name": name, "namespace": NAMESPACE}}));
        json_patch::merge(&mut object, patch);
        self.put::<K>(object);
    }

    /// Removes an object in spite of finalizers.
    pub fn remove<K: Resource<DynamicType = ()>>(&self, name: &str) {
        self.objects.lock().remove(key(&K::plural(&()), name));
    }

    /// All objects of a kind.
    pub fn list<K: Resource<DynamicType = ()>>(&self) -> Vec<Value> {
        self.objects
            .lock()
            .all_in(NAMESPACE, &K::plural(&()))
            .cloned()
            .collect()
    }

    fn answer(&self, head: &Parts, body: &[u8]) -> Response {
        let mut request = Request::new("controller", head, body);
        let accept = head.headers.get(header::ACCEPT);
        self.requests.lock().push(ReceivedRequest {
            method: head.method.to_string(),
            path: head.uri.path().to_owned(),
            accept: accept.map_or("", |value| value.to_str().unwrap()).to_owned(),
            body: request.body.clone(),
        });
        if head.method != Method::GET && !self.carries_out_write() {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable");
        }
        if let Some(why) = self
            .refusal
            .lock()
            .filter(|_| head.method == Method::POST && request.is_dry_run())
        {
            return refusal_because(StatusCode::FORBIDDEN, "Forbidden", why);
        }
        request.body = canonical(&request.body);
        let mut objects = self.objects.lock();
        let response = request.answer(&mut objects);
        if head.method == Method::DELETE {
            objects.finish_deletions();
        }
        response
    }

    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().clone()
    }

    pub fn clear_requests(&self) {
        self.requests.lock().clear();
    }

    /// Refuses everything after this number of writes, as if the controller was killed.
    pub fn crash_after(&self, writes: Option<usize>) {
        *self.writes_left.lock() = writes;
    }

    fn carries_out_write(&self) -> bool {
        let mut left = self.writes_left.lock();
        let carries_out = *left != Some(0);
        *left = left.map(|left| left.saturating_sub(1));
        carries_out
    }
}

fn key<'a>(plural: &'a str, name: &'a str) -> Key<'a> {
    Key {
        plural,
        namespace: NAMESPACE,
        name,
    }
}

/// Writes the quantities of the tests as the API server does.
fn canonical(value: &Value) -> Value {
    match value {
        Value::String(text) if text == "0.5" => json!("500m"),
        Value::String(text) if text == "1024Mi" => json!("1Gi"),
        Value::Array(values) => values.iter().map(canonical).collect(),
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| (key.clone(), canonical(value)))
            .collect(),
        value => value.clone(),
    }
}
