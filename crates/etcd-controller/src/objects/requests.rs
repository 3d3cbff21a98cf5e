//! Single requests to the API server, with errors that name the object.

use std::collections::BTreeMap;

use api::{Namespaced, labels};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
};
use operator::{RequestError, apply::Applicable, request_error};
use serde_json::Value;

/// The objects of a kind in the namespace of `neighbor`.
pub(crate) fn beside<K: Applicable>(client: &Client, neighbor: &impl Namespaced) -> Api<K> {
    Api::namespaced(client.clone(), &neighbor.namespace_any())
}

/// Reads an object in the namespace of `neighbor`, past the caches.
pub(crate) async fn get<K: Applicable>(
    client: &Client,
    neighbor: &impl Namespaced,
    name: &str,
) -> Result<Option<K>, RequestError> {
    let found = beside::<K>(client, neighbor).get_opt(name).await;
    found.map_err(request_error(format!("read {} {name}", K::kind(&()))))
}

/// Reads an object again, past the caches. Fails if it is gone.
pub(crate) async fn reread<K: Applicable>(client: &Client, object: &K) -> Result<K, RequestError> {
    let live = beside::<K>(client, object).get(&object.name_any()).await;
    live.map_err(request_error(format!("read the {}", K::kind(&()))))
}

/// Lists the objects with these labels in the namespace of `neighbor`, past the caches.
pub(crate) async fn list<K: Applicable>(
    client: &Client,
    neighbor: &impl Namespaced,
    with: &BTreeMap<String, String>,
) -> Result<Vec<K>, RequestError> {
    let params = ListParams::default().labels(&labels::selector(with));
    let failed = request_error(format!("list the members' {}", K::plural(&())));
    let listed = beside::<K>(client, neighbor).list(&params).await;
    Ok(listed.map_err(failed)?.items)
}

/// Changes single fields of an object. `action` completes the message of an error.
pub(crate) async fn patch<K: Applicable>(
    client: &Client,
    object: &K,
    fields: &Value,
    action: &str,
) -> Result<(), RequestError> {
    let (name, params, patch) = (object.name_any(), PatchParams::default(), Patch::Merge(fields));
    let patched = beside::<K>(client, object).patch(&name, &params, &patch).await;
    patched.map(drop).map_err(request_error(action))
}

/// Creates an object. Returns why validation or admission refuses it, if one does.
pub(crate) async fn try_create<K: Applicable>(
    api: &Api<K>,
    object: &K,
    dry_run: bool,
) -> Result<Option<String>, RequestError> {
    let params = PostParams {
        dry_run,
        ..PostParams::default()
    };
    match api.create(&params, object).await {
        Ok(_) => Ok(None),
        // The name is checked last, after validation and admission.
        Err(kube::Error::Api(status)) if dry_run && status.reason == "AlreadyExists" => Ok(None),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => Ok(Some(status.message)),
        Err(error) => Err(request_error(format!(
            "check whether the API server accepts the new {}",
            K::kind(&())
        ))(error)),
    }
}

/// Deletes an object unless it has changed since it was read: a broken pod may serve by now, or a claim have a volume.
/// Returns whether it was deleted.
pub(crate) async fn delete_unchanged<K: Applicable>(
    client: &Client,
    object: &K,
) -> Result<bool, RequestError> {
    let (kind, name) = (K::kind(&()), object.name_any());
    let params = DeleteParams::default().preconditions(Preconditions {
        uid: object.uid(),
        resource_version: object.resource_version(),
    });
    match beside::<K>(client, object).delete(&name, &params).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(false),
        Err(error) => Err(request_error(format!("delete {kind} {name}"))(error)),
    }
}
