//! Answers the controllers' requests as an API server does, without a network.

use std::{collections::HashMap, convert::Infallible};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::Query,
    http::{HeaderMap, Method, StatusCode, Uri, header},
    response::{IntoResponse as _, Response},
};
use futures::{StreamExt as _, channel::mpsc};
use serde_json::{Value, json};

use crate::{
    objects::{Key, PODS, Selection, Watch, text},
    world::{SharedWorld, World},
};

type Parameters = HashMap<String, String>;

/// The client of one controller.
pub(crate) fn client(world: &SharedWorld, controller: &'static str) -> kube::Client {
    let world = world.clone();
    let handler = async move |method: Method,
                              uri: Uri,
                              Query(parameters): Query<Parameters>,
                              headers: HeaderMap,
                              body: Bytes| {
        let content_type = headers
            .get(header::CONTENT_TYPE)
            .map_or("", |value| value.to_str().unwrap());
        let request = Request {
            controller,
            method,
            path: Path::parse(uri.path()),
            parameters,
            content_type,
            body: serde_json::from_slice(&body).unwrap_or_default(),
        };
        let answer = request.answer(&mut world.lock());
        match answer {
            Some(response) => response,
            None => std::future::pending().await,
        }
    };
    kube::Client::new(Router::new().fallback(handler), "default")
}

struct Path {
    namespace: Option<String>,
    plural: String,
    name: Option<String>,
    is_status: bool,
}

impl Path {
    fn parse(path: &str) -> Self {
        let parts: Vec<_> = path
            .split('/')
            .skip(if path.starts_with("/apis/") { 4 } else { 3 })
            .collect();
        let (namespace, rest) = match parts.as_slice() {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (Some((*namespace).to_owned()), rest),
            all => (None, all),
        };
        Self {
            namespace,
            plural: rest.first().copied().unwrap_or_default().to_owned(),
            name: rest.get(1).map(|name| (*name).to_owned()),
            is_status: rest.get(2) == Some(&"status"),
        }
    }
}

struct Request<'a> {
    controller: &'static str,
    method: Method,
    path: Path,
    parameters: Parameters,
    content_type: &'a str,
    body: Value,
}

impl Request<'_> {
    /// `None` if the controller has been killed.
    fn answer(self, world: &mut World) -> Option<Response> {
        let key = Key {
            plural: self.path.plural.clone(),
            namespace: self.path.namespace.clone().unwrap_or_default(),
            name: self
                .path
                .name
                .as_deref()
                .unwrap_or_else(|| text(&self.body, "/metadata/name"))
                .to_owned(),
        };
        let exists = world.objects.read(&key).is_some();
        if self.method == Method::GET {
            return Some(match (&self.path.name, world.objects.read(&key)) {
                (None, _) => self.list(world),
                (Some(_), Some(object)) => found(object),
                (Some(_), None) => refusal(StatusCode::NOT_FOUND, "NotFound"),
            });
        }
        if key.plural == "events" {
            world.record_event(&self.body);
            return Some(found(&self.body));
        }
        if self.method == Method::POST && exists {
            return Some(refusal(StatusCode::CONFLICT, "AlreadyExists"));
        }
        if self.parameters.contains_key("dryRun") {
            return Some(found(&self.body));
        }
        world
            .admits_write(
                self.controller,
                &format!("{} {}/{}", self.method, key.plural, key.name),
            )
            .then(|| match self.method {
                Method::POST | Method::PUT => found(&world.objects.store(&key, self.body)),
                Method::DELETE => self.delete(world, &key),
                _ => self.patch(world, &key),
            })
    }

    fn list(&self, world: &mut World) -> Response {
        let terms = |name: &str| {
            let terms = self
                .parameters
                .get(name)
                .into_iter()
                .flat_map(|all| all.split(','));
            terms.filter(|term| !term.is_empty()).map(str::to_owned).collect()
        };
        let selection = Selection {
            plural: self.path.plural.clone(),
            namespace: self.path.namespace.clone(),
            labels: terms("labelSelector"),
            fields: terms("fieldSelector"),
        };
        let objects = &mut world.objects;
        if !self.parameters.contains_key("watch") {
            let metadata = json!({"resourceVersion": objects.version.to_string()});
            return found(
                &json!({"apiVersion": "v1", "kind": "List", "metadata": metadata, "items": objects.select(&selection)}),
            );
        }
        let (lines, stream) = mpsc::unbounded();
        objects.watches.push(Watch {
            controller: self.controller,
            selection,
            version: self.parameters["resourceVersion"].parse().unwrap(),
            lines,
        });
        Body::from_stream(stream.map(Ok::<_, Infallible>)).into_response()
    }

    fn delete(&self, world: &mut World, key: &Key) -> Response {
        let Some(object) = world.objects.read(key) else {
            return refusal(StatusCode::NOT_FOUND, "NotFound");
        };
        if conflicts(&self.body["preconditions"], object) {
            return refusal(StatusCode::CONFLICT, "Conflict");
        }
        world.objects.delete(key);
        if self.body["propagationPolicy"] == "Orphan" {
            let pods: Vec<_> = world
                .objects
                .all(PODS)
                .map(|pod| text(pod, "/metadata/name").to_owned())
                .collect();
            for pod in pods
                .iter()
                .filter(|name| crate::kubernetes::ordinal(name).is_some())
            {
                world
                    .objects
                    .update(PODS, pod, |pod| pod["metadata"]["ownerReferences"] = json!([]));
            }
        }
        match world.objects.read(key) {
            Some(terminating) => found(terminating),
            None => found(&json!({"apiVersion": "v1", "kind": "Status", "status": "Success", "code": 200})),
        }
    }

    fn patch(mut self, world: &mut World, key: &Key) -> Response {
        let existing = world.objects.read(key);
        if existing.is_some_and(|existing| conflicts(&self.body["metadata"], existing)) {
            return refusal(StatusCode::CONFLICT, "Conflict");
        }
        let is_apply = self.content_type.contains("apply-patch");
        let claims = |set: &Value| set["spec"]["volumeClaimTemplates"].clone();
        match existing.cloned() {
            Some(existing) if is_apply && !self.path.is_status && claims(&existing) != claims(&self.body) => {
                refusal(StatusCode::UNPROCESSABLE_ENTITY, "Invalid")
            }
            None if !is_apply || self.path.is_status => refusal(StatusCode::NOT_FOUND, "NotFound"),
            Some(mut object) if self.content_type.contains("json-patch") => {
                let operations: json_patch::Patch = serde_json::from_value(self.body).unwrap();
                match json_patch::patch(&mut object, &operations) {
                    Ok(()) => found(&world.objects.store(key, object)),
                    Err(_) => refusal(StatusCode::UNPROCESSABLE_ENTITY, "Invalid"),
                }
            }
            Some(mut object) if !is_apply => {
                json_patch::merge(&mut object, &self.body);
                found(&world.objects.store(key, object))
            }
            _ => {
                self.body["metadata"]
                    .as_object_mut()
                    .unwrap()
                    .remove("resourceVersion");
                let manager = format!("{} {}", self.parameters["fieldManager"], self.path.is_status);
                found(&world.objects.apply(key, &manager, &self.body))
            }
        }
    }
}

fn conflicts(preconditions: &Value, object: &Value) -> bool {
    let differs =
        |field: &str| !preconditions[field].is_null() && preconditions[field] != object["metadata"][field];
    differs("uid") || differs("resourceVersion")
}

fn found(object: &Value) -> Response {
    object.to_string().into_response()
}

fn refusal(code: StatusCode, reason: &str) -> Response {
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": reason, "message": reason, "code": code.as_u16(),
    });
    (code, status.to_string()).into_response()
}
