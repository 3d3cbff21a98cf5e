//! Objects that belong to another one, their controller in the sense of `ownerReferences`, and their
//! creation and deletion.

use std::{collections::BTreeMap, fmt::Debug};

use api::Namespaced;
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{DeleteParams, PostParams, Preconditions, PropagationPolicy},
    core::NamespaceResourceScope,
};
use serde::de::DeserializeOwned;
use tracing::info;

pub use crate::owner::{controller_of, is_controlled_by, is_controller_deleted};
use crate::{
    apply::Applicable,
    cache::{Cache, Cacheable},
    request::{RequestError, request_error},
};

/// Creates an object. Returns false if there is one of its name.
pub async fn create<K: Applicable>(client: &Client, object: &K) -> Result<bool, RequestError> {
    let api = Api::<K>::namespaced(client.clone(), &object.namespace_any());
    match api.create(&PostParams::default(), object).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(request_error(format!(
            "create {} {}",
            K::kind(&()),
            object.name_any()
        ))(error)),
    }
}

/// What a deletion led to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    /// The object isn't there any more.
    Done,
    /// Finalizers still hold the object.
    Pending,
}

/// Deletes exactly this object, and has Kubernetes delete what it controls. An object that is gone, or that
/// somebody has created anew under the same name, counts as deleted.
pub async fn delete<K>(client: &Client, object: &K) -> Result<Deletion, RequestError>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + DeserializeOwned + Clone + Debug,
{
    delete_with(client, object, PropagationPolicy::Background).await
}

/// As [`delete`]. The policy decides what happens to the objects that this one controls.
pub async fn delete_with<K>(
    client: &Client,
    object: &K,
    policy: PropagationPolicy,
) -> Result<Deletion, RequestError>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + DeserializeOwned + Clone + Debug,
{
    let api = Api::<K>::namespaced(client.clone(), &object.namespace_any());
    let (kind, name) = (K::kind(&()), object.name_any());
    let params = DeleteParams {
        preconditions: Some(Preconditions {
            uid: object.uid(),
            resource_version: None,
        }),
        propagation_policy: Some(policy),
        ..DeleteParams::default()
    };
    info!(%kind, name, "deleting");
    match api.delete(&name, &params).await {
        // For some kinds the API server answers with the object even though it is gone.
        Ok(answer) => Ok(answer
            .left()
            .filter(|left| !left.finalizers().is_empty())
            .map_or(Deletion::Done, |_| Deletion::Pending)),
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(Deletion::Done),
        Err(error) => Err(request_error(format!("delete {kind} {name}"))(error)),
    }
}

/// Deletes the cached objects that `owner` controls, that carry `labels`, and whose names aren't `wanted` any
/// more.
pub async fn delete_orphans<K>(
    client: &Client,
    cache: &Cache<K>,
    owner: &impl Resource,
    labels: &BTreeMap<String, String>,
    wanted: &[String],
) -> Result<(), RequestError>
where
    K: Cacheable + Resource<Scope = NamespaceResourceScope>,
{
    let mut orphans = cache.owned_by(&owner.namespace_any(), &owner.name_any());
    orphans.retain(|object| {
        is_controlled_by(&**object, owner)
            && labels
                .iter()
                .all(|(key, value)| object.labels().get(key) == Some(value))
            && !wanted.contains(&object.name_any())
    });
    for orphan in orphans {
        delete(client, &*orphan).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::{Method, Request, Response};
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::{client::Body, core::DeserializeGuard};
    use serde_json::{Value, json};

    use super::*;

    fn config_map(name: &str, controller: &str, labels: &Value) -> ConfigMap {
        serde_json::from_value(json!({"metadata": {
            "name": name, "namespace": "ns", "uid": format!("uid-of-{name}"), "labels": labels,
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "ConfigMap", "name": "other", "uid": "u0"},
                {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": controller, "controller": true},
            ],
        }}))
        .unwrap()
    }

    fn owner() -> ConfigMap {
        serde_json::from_value(json!({"metadata": {"name": "owner", "namespace": "ns", "uid": "u1"}}))
            .unwrap()
    }

    /// Runs the deletion of `object` against an API server that answers with `code` and `answer`.
    async fn delete_answered(code: u16, answer: Value) -> Result<Deletion, RequestError> {
        let (service, mut server) = tower_test::mock::pair::<Request<Body>, Response<Body>>();
        let client = Client::new(service, "default");
        let deletion = tokio::spawn(async move { delete(&client, &owner()).await });
        let (request, send) = server.next_request().await.unwrap();
        assert_eq!(request.method(), Method::DELETE);
        let sent: Value =
            serde_json::from_slice(&request.into_body().collect_bytes().await.unwrap()).unwrap();
        assert_eq!(sent["preconditions"], json!({"uid": "u1"}));
        let body = Body::from(answer.to_string().into_bytes());
        send.send_response(Response::builder().status(code).body(body).unwrap());
        deletion.await.unwrap()
    }

    #[tokio::test]
    async fn an_object_that_is_gone_or_replaced_counts_as_deleted() {
        let status = |code: u16, reason: &str| json!({"status": "Failure", "code": code, "reason": reason});
        for (code, reason) in [(404, "NotFound"), (409, "Conflict")] {
            assert_eq!(
                delete_answered(code, status(code, reason)).await.unwrap(),
                Deletion::Done
            );
        }
        let error = delete_answered(403, status(403, "Forbidden")).await.unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("failed to delete ConfigMap owner: "),
            "{error}"
        );
    }

    #[tokio::test]
    async fn deletion_is_pending_while_finalizers_remain() {
        let mut object = serde_json::to_value(owner()).unwrap();
        assert_eq!(
            delete_answered(200, object.clone()).await.unwrap(),
            Deletion::Done
        );
        object["metadata"]["finalizers"] = json!(["x"]);
        assert_eq!(delete_answered(200, object).await.unwrap(), Deletion::Pending);
    }

    #[tokio::test]
    async fn deletes_only_orphans_of_the_owner() {
        let ours = json!({"part-of": "main"});
        let objects = [
            config_map("wanted", "u1", &ours),
            config_map("orphan", "u1", &ours),
            config_map("of-a-predecessor", "u2", &ours),
            config_map("without-labels", "u1", &json!({})),
        ];
        let cache = Cache::from_iter(objects.map(|object| DeserializeGuard(Ok(object))));
        let (service, mut server) = tower_test::mock::pair::<Request<Body>, Response<Body>>();
        let client = Client::new(service, "default");
        let removal = tokio::spawn(async move {
            let labels = BTreeMap::from([("part-of".to_owned(), "main".to_owned())]);
            delete_orphans(&client, &cache, &owner(), &labels, &["wanted".to_owned()]).await
        });
        let (request, send) = server.next_request().await.unwrap();
        assert_eq!(request.uri().path(), "/api/v1/namespaces/ns/configmaps/orphan");
        let body = json!({"kind": "Status", "status": "Success"});
        send.send_response(Response::new(Body::from(body.to_string().into_bytes())));
        removal.await.unwrap().unwrap();
    }
}
