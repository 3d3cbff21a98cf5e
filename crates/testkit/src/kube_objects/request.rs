//! Answers requests with the codes and reasons of an API server.

use std::{collections::HashMap, convert::Infallible};

use axum::{
    body::Body,
    extract::Query,
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use futures::StreamExt as _;
use serde_json::{Value, json};

use super::{Key, Objects, PODS, items, text, watch::Selection};

#[derive(Debug)]
pub struct Request {
    /// Who sends it.
    client: &'static str,
    pub method: Method,
    path: Path,
    parameters: HashMap<String, String>,
    content_type: String,
    pub body: Value,
}

#[derive(Debug)]
struct Path {
    namespace: Option<String>,
    plural: String,
    /// `None` for a list or a watch.
    name: Option<String>,
    is_status: bool,
}

impl Path {
    fn parse(path: &str) -> Self {
        let group_and_version = if path.starts_with("/apis/") { 4 } else { 3 };
        let parts: Vec<_> = path.split('/').skip(group_and_version).collect();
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

    fn key(&self) -> Key<'_> {
        Key {
            plural: &self.plural,
            namespace: self.namespace.as_deref().unwrap_or_default(),
            name: self.name.as_deref().unwrap_or_default(),
        }
    }
}

impl Request {
    pub fn new(client: &'static str, head: &Parts, body: &[u8]) -> Self {
        let body = serde_json::from_slice(body).unwrap_or_default();
        let mut path = Path::parse(head.uri.path());
        if head.method == Method::POST {
            path.name = Some(text(&body, "/metadata/name").to_owned());
        }
        let content_type = head.headers.get(header::CONTENT_TYPE);
        Self {
            client,
            method: head.method.clone(),
            path,
            parameters: Query::try_from_uri(&head.uri).unwrap().0,
            content_type: content_type
                .map_or("", |value| value.to_str().unwrap())
                .to_owned(),
            body,
        }
    }

    pub fn key(&self) -> Key<'_> {
        self.path.key()
    }

    /// Whether the request publishes an Event. Those aren't stored.
    pub fn is_event(&self) -> bool {
        self.method != Method::GET && self.path.plural == "events"
    }

    /// Whether the request is meant to change an object.
    pub fn is_write(&self) -> bool {
        self.method != Method::GET && !self.is_event() && !self.is_dry_run()
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.parameters.contains_key("dryRun")
    }

    pub fn answer(self, objects: &mut Objects) -> Response {
        let key = self.path.key();
        match self.method {
            Method::GET if self.path.name.is_none() => self.list(objects),
            Method::GET => read(objects, key),
            Method::POST if objects.read(key).is_some() => refusal(StatusCode::CONFLICT, "AlreadyExists"),
            _ if !self.is_write() => serde_json::to_vec(&self.body).unwrap().into_response(),
            Method::POST | Method::PUT => {
                objects.store(key, self.body);
                read(objects, key)
            }
            Method::DELETE if self.path.name.is_none() => self.delete_all(objects),
            Method::DELETE => self.delete(objects),
            _ => self.patch(objects),
        }
    }

    fn selection(&self, objects: &Objects) -> Selection {
        let terms = |name: &str| {
            let terms = self
                .parameters
                .get(name)
                .filter(|_| !objects.is_lenient)
                .into_iter()
                .flat_map(|all| all.split(','));
            terms.filter(|term| !term.is_empty()).map(str::to_owned).collect()
        };
        Selection {
            plural: self.path.plural.clone(),
            namespace: self.path.namespace.clone(),
            labels: terms("labelSelector"),
            fields: terms("fieldSelector"),
        }
    }

    fn delete_all(&self, objects: &mut Objects) -> Response {
        let list = objects.list(&self.selection(objects));
        for object in items(&serde_json::from_slice::<Value>(&list).unwrap()["items"]) {
            objects.delete(Key {
                name: text(object, "/metadata/name"),
                ..self.key()
            });
        }
        list.into_response()
    }

    fn list(&self, objects: &mut Objects) -> Response {
        let selection = self.selection(objects);
        if !self.parameters.contains_key("watch") {
            return objects.list(&selection).into_response();
        }
        let after = self.parameters["resourceVersion"].parse().unwrap();
        let lines = objects.watch(self.client, selection, after);
        Body::from_stream(lines.map(Ok::<_, Infallible>)).into_response()
    }

    fn delete(&self, objects: &mut Objects) -> Response {
        let key = self.key();
        let Some(object) = objects.read(key) else {
            return refusal(StatusCode::NOT_FOUND, "NotFound");
        };
        if conflicts(&self.body["preconditions"], object) {
            return refusal(StatusCode::CONFLICT, "Conflict");
        }
        if self.body["propagationPolicy"] == "Orphan" {
            let owner = object["metadata"]["uid"].clone();
            orphan_pods(objects, &owner);
        }
        // The API server answers with the object if it stays, and always for ServiceAccounts.
        let answer = read(objects, key);
        objects.delete(key);
        if key.plural == "serviceaccounts" {
            return answer;
        } else if objects.read(key).is_some() {
            return read(objects, key);
        }
        let status = json!({"apiVersion": "v1", "kind": "Status", "status": "Success", "code": 200});
        status.to_string().into_response()
    }

    fn patch(mut self, objects: &mut Objects) -> Response {
        let key = self.path.key();
        let is_apply = self.content_type.contains("apply-patch");
        let is_applied_spec = is_apply && !self.path.is_status;
        let has_other_claims =
            |set: &Value| set["spec"]["volumeClaimTemplates"] != self.body["spec"]["volumeClaimTemplates"];
        match objects.read(key) {
            None if !is_applied_spec => return refusal(StatusCode::NOT_FOUND, "NotFound"),
            Some(existing) if conflicts(&self.body["metadata"], existing) => {
                return refusal(StatusCode::CONFLICT, "Conflict");
            }
            Some(existing) if is_applied_spec && !objects.is_lenient && has_other_claims(existing) => {
                return refusal(StatusCode::UNPROCESSABLE_ENTITY, "Invalid");
            }
            Some(existing) if !is_apply => {
                let mut object = existing.clone();
                if self.content_type.contains("json-patch") {
                    let operations: json_patch::Patch = serde_json::from_value(self.body).unwrap();
                    if json_patch::patch(&mut object, &operations).is_err() {
                        return refusal(StatusCode::UNPROCESSABLE_ENTITY, "Invalid");
                    }
                } else {
                    json_patch::merge(&mut object, &self.body);
                }
                objects.store(key, object);
            }
            _ => {
                let metadata = self.body["metadata"].as_object_mut().unwrap();
                metadata.remove("resourceVersion");
                let manager = format!("{} {}", self.parameters["fieldManager"], self.path.is_status);
                objects.apply(key, manager, self.body);
            }
        }
        read(objects, key)
    }
}

fn orphan_pods(objects: &mut Objects, owner: &Value) {
    let is_owned = |pod: &&Value| {
        let mut references = items(&pod["metadata"]["ownerReferences"]).iter();
        references.any(|reference| reference["uid"] == *owner)
    };
    let owned = objects.all(PODS).filter(is_owned);
    let names: Vec<_> = owned.map(|pod| text(pod, "/metadata/name").to_owned()).collect();
    for name in names {
        objects.update(PODS, &name, |pod| pod["metadata"]["ownerReferences"] = json!([]));
    }
}

fn conflicts(preconditions: &Value, object: &Value) -> bool {
    let differs =
        |field: &str| !preconditions[field].is_null() && preconditions[field] != object["metadata"][field];
    differs("uid") || differs("resourceVersion")
}

fn read(objects: &Objects, key: Key<'_>) -> Response {
    match objects.stored(key) {
        Some(stored) => stored.json().clone().into_response(),
        None => refusal(StatusCode::NOT_FOUND, "NotFound"),
    }
}

pub(crate) fn refusal(code: StatusCode, reason: &str) -> Response {
    refusal_because(code, reason, reason)
}

pub(crate) fn refusal_because(code: StatusCode, reason: &str, message: &str) -> Response {
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": reason, "message": message, "code": code.as_u16(),
    });
    (code, status.to_string()).into_response()
}
