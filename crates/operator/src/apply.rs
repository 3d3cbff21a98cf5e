//! Server-side apply that decides from the cache whether a request is needed.
//!
//! # Invariants
//!
//! [`Applier::apply`] skips the request only if all of these are true:
//!
//! - The cached object contains every wanted field. Otherwise edits by others wouldn't be reverted.
//! - The wanted state is the one that was applied last, as a hash in an annotation shows. Otherwise a field that is no
//!   longer wanted would stay, because the object still contains all the others.
//! - The cache isn't known to lag behind this applier's last write. Otherwise a stale read could hide a difference.
//!
//! An object without a controller is only adopted for an owner that the API server still has, and isn't deleting.
//!
//! # Example
//!
//! A ConfigMap has content A at resource version 7. An edit of the Etcd has B applied, which makes version 8, and is
//! reverted at once. The cache still has version 7, which matches the wanted A in its fields and its hash. The applier
//! knows that it has written version 8, so it applies A anyway.

mod recent_writes;

use std::{fmt::Debug, sync::Arc};

pub use api::labels::annotation::APPLIED_HASH;
use api::{Namespaced, quantity};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{ObjectMeta, Patch, PatchParams},
    core::NamespaceResourceScope,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use self::recent_writes::{CacheState, RecentWrites};
use crate::owner::{controller_of, is_controller_deleted};

/// No object has this resource version: etcd begins with revision 1, and its first write makes revision 2.
pub const VERSION_OF_NONE: &str = "1";

/// An object couldn't be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The wanted object can't be written as JSON.
    #[error("encode {kind} {name}")]
    Encode {
        kind: String,
        name: String,
        source: serde_json::Error,
    },
    /// The API server refused the request, or wasn't reached.
    #[error("apply {kind} {name}: {source}")]
    Request {
        kind: String,
        name: String,
        source: Box<kube::Error>,
    },
    /// The reconcile has begun with a stale owner.
    #[error("{kind} {name} isn't adopted, because its owner has been deleted")]
    OwnerDeleted { kind: String, name: String },
}

impl ApplyError {
    /// Whether the API server doesn't know the kind of the object, or its namespace.
    pub fn is_not_found(&self) -> bool {
        let Self::Request { source, .. } = self else {
            return false;
        };
        // For an unknown kind the answer is plain text, which `Status::is_not_found` doesn't recognize.
        matches!(&**source, kube::Error::Api(status) if status.code == 404)
    }

    /// Whether the object has changed since it was read.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Request { source, .. } if matches!(&**source, kube::Error::Api(status) if status.is_conflict()))
    }

    fn request<K: Applicable>(object: &K, source: kube::Error) -> Self {
        Self::Request {
            kind: K::kind(&()).into_owned(),
            name: object.name_any(),
            source: Box::new(source),
        }
    }

    /// Whether the API server found the request itself to be wrong, so that repeating it won't help.
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Encode { .. } => true,
            Self::OwnerDeleted { .. } => false,
            Self::Request { source, .. } => {
                matches!(source.as_ref(), kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422))
            }
        }
    }
}

/// What an apply changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    None,
    Created,
    Updated,
}

/// Applies objects in the name of one field manager.
#[derive(Clone)]
pub struct Applier {
    client: Client,
    manager: &'static str,
    writes: Arc<RecentWrites>,
}

impl Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Applier")
            .field("manager", &self.manager)
            .finish_non_exhaustive()
    }
}

impl Applier {
    /// An applier for one field manager.
    pub fn new(client: Client, manager: &'static str) -> Self {
        Self {
            client,
            manager,
            writes: Arc::default(),
        }
    }

    /// Whether this applier has written a later version of the `cached` object.
    fn has_replaced<K: Applicable>(&self, cached: &K) -> bool {
        self.writes.compare(cached) != CacheState::Current
    }

    /// Whether `cached` may lack a write of this applier, so that nothing may be planned from it. If the write is
    /// overdue, the API server is asked which version to wait for.
    pub async fn is_stale<K: Applicable>(&self, cached: &K) -> bool {
        if self.writes.compare(cached) == CacheState::Overdue {
            let api = Api::<K>::namespaced(self.client.clone(), &cached.namespace_any());
            let (kind, name) = (K::kind(&()), cached.name_any());
            match api.get(&name).await {
                Ok(stored) => self.writes.record(&stored),
                Err(error) => {
                    warn!(%kind, name, %error, "the cache lacks a write, and the object can't be read");
                }
            }
        }
        self.has_replaced(cached)
    }

    pub fn manager(&self) -> &'static str {
        self.manager
    }

    /// Creates the object. If there is one of that name already, nothing is changed, and the result is false.
    ///
    /// This is a server-side apply with a resource version that no object has. The API server ignores the version when
    /// it creates an object, and otherwise refuses the patch. With a POST, the fields would belong to another field
    /// manager than later applies have, and those couldn't remove them.
    pub async fn create<K: Applicable>(&self, wanted: &K) -> Result<bool, ApplyError> {
        let mut patch = applied_state(wanted)?;
        patch["metadata"]["resourceVersion"] = Value::from(VERSION_OF_NONE);
        match self.patch(wanted, &patch).await {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
            Err(source) => Err(ApplyError::request(wanted, source)),
        }
    }

    /// Creates or updates the object unless `live`, the cached object, already contains what is wanted.
    /// Fields of other managers stay, unless they are wanted here: the apply is forced.
    pub async fn apply<K: Applicable>(&self, wanted: &K, live: Option<&K>) -> Result<Change, ApplyError> {
        let patch = applied_state(wanted)?;
        // A stale cache may match what is wanted although the stored object doesn't, as after a reverted edit.
        if let Some(live) = live
            && !self.has_replaced(live)
            && contains(&encode(live)?, &patch)
        {
            return Ok(Change::None);
        }
        if live.is_some_and(|live| controller_of(live).is_none()) {
            self.check_adoption(wanted).await?;
        }
        let stored = self.patch(wanted, &patch).await;
        let version = stored
            .map_err(|source| ApplyError::request(wanted, source))?
            .resource_version();
        Ok(match live {
            None => Change::Created,
            // A mutating webhook, such as Gardener's for high availability, can make the stored object differ
            // permanently from the wanted one. Only a new resource version shows that the apply has changed anything.
            Some(live) if version.is_some() && live.resource_version() == version => Change::None,
            Some(_) => Change::Updated,
        })
    }

    /// Reads the controller of `wanted` from the API server, and fails if it is deleted.
    ///
    /// After a deletion with `--cascade=orphan`, the caches race: a child may show that it was released before its
    /// owner shows the deletion. If the child were adopted again, it would be deleted with the owner after all.
    async fn check_adoption<K: Applicable>(&self, wanted: &K) -> Result<(), ApplyError> {
        match is_controller_deleted(&self.client, wanted).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(ApplyError::OwnerDeleted {
                kind: K::kind(&()).into_owned(),
                name: wanted.name_any(),
            }),
            Err(source) => Err(ApplyError::request(wanted, source)),
        }
    }

    async fn patch<K: Applicable>(&self, object: &K, patch: &Value) -> kube::Result<K> {
        let api = Api::<K>::namespaced(self.client.clone(), &object.namespace_any());
        let params = PatchParams::apply(self.manager).force();
        let stored = api
            .patch(&object.name_any(), &params, &Patch::Apply(patch))
            .await?;
        self.writes.record(&stored);
        Ok(stored)
    }

    /// Writes `wanted` to the object's status unless it is there already. `owned` names the fields of the
    /// status that this manager owns; conditions are compared by the types in `wanted`.
    pub async fn apply_status<K: Applicable>(
        &self,
        object: &K,
        wanted: &Value,
        owned: &[&str],
    ) -> Result<Change, ApplyError> {
        self.patch_status(object, wanted, owned, None).await
    }

    /// As [`Self::apply_status`], for a status that is only true of this version of `object`. Fails with a
    /// [conflict](ApplyError::is_conflict) if there is a newer one.
    pub async fn apply_status_if_current<K: Applicable>(
        &self,
        object: &K,
        wanted: &Value,
        owned: &[&str],
    ) -> Result<Change, ApplyError> {
        self.patch_status(object, wanted, owned, object.resource_version())
            .await
    }

    async fn patch_status<K: Applicable>(
        &self,
        object: &K,
        wanted: &Value,
        owned: &[&str],
        resource_version: Option<String>,
    ) -> Result<Change, ApplyError> {
        let live = encode(object)?;
        if !status_differs(live.get("status").unwrap_or(&Value::Null), wanted, owned) {
            return Ok(Change::None);
        }
        let name = object.name_any();
        let patch = serde_json::json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": ObjectMeta { name: Some(name.clone()), resource_version, ..ObjectMeta::default() },
            "status": wanted,
        });
        let api = Api::<K>::namespaced(self.client.clone(), &object.namespace_any());
        let params = PatchParams::apply(self.manager).force();
        api.patch_status(&name, &params, &Patch::Apply(&patch))
            .await
            .map_err(|source| ApplyError::request(object, source))?;
        Ok(Change::Updated)
    }
}

/// An object that can be applied.
pub trait Applicable:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Serialize + DeserializeOwned + Clone + Debug
{
}

impl<K> Applicable for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Serialize
        + DeserializeOwned
        + Clone
        + Debug
{
}

fn encode<K: Applicable>(object: &K) -> Result<Value, ApplyError> {
    serde_json::to_value(object).map_err(|source| ApplyError::Encode {
        kind: K::kind(&()).into_owned(),
        name: object.name_any(),
        source,
    })
}

/// The patch that applies an object: the object with its `apiVersion` and `kind`, and the annotation with its hash.
fn applied_state<K: Applicable>(wanted: &K) -> Result<Value, ApplyError> {
    let mut state = encode(wanted)?;
    add_type_and_hash(&mut state, K::api_version(&()).as_ref(), K::kind(&()).as_ref());
    Ok(state)
}

/// Identifies the content of an object.
pub fn hash(object: &impl Serialize) -> String {
    hash_of_json(&serde_json::to_value(object).unwrap_or_default())
}

/// A `Value` has its keys in order, so equal contents have equal hashes.
fn hash_of_json(json: &Value) -> String {
    let text = serde_json::to_vec(json).unwrap_or_default();
    hex::encode(&Sha256::digest(text)[..8])
}

fn add_type_and_hash(wanted: &mut Value, api_version: &str, kind: &str) {
    wanted["apiVersion"] = Value::from(api_version);
    wanted["kind"] = Value::from(kind);
    let hash = hash_of_json(wanted);
    let metadata = &mut wanted["metadata"];
    if !metadata["annotations"].is_object() {
        metadata["annotations"] = Value::Object(Map::new());
    }
    metadata["annotations"][APPLIED_HASH] = Value::from(hash);
}

/// Fields of containers and claims whose values are quantities. The API server normalizes them: `1000m`
/// becomes `1`.
const QUANTITY_FIELDS: [&str; 2] = ["limits", "requests"];

/// Whether `live` contains everything that is wanted. It may have more: defaults, and fields of other
/// managers.
fn contains(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (_, Value::Null) => true,
        (Value::Object(live), Value::Object(wanted)) => {
            wanted.iter().all(|(key, wanted)| match live.get(key) {
                None => is_empty(wanted),
                Some(live) if QUANTITY_FIELDS.contains(&key.as_str()) => contains_quantities(live, wanted),
                Some(live) => contains(live, wanted),
            })
        }
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len()
                && live
                    .iter()
                    .zip(wanted)
                    .all(|(live, wanted)| contains(live, wanted))
        }
        _ => live == wanted,
    }
}

fn contains_quantities(live: &Value, wanted: &Value) -> bool {
    let (Value::Object(live), Value::Object(wanted)) = (live, wanted) else {
        return contains(live, wanted);
    };
    wanted.iter().all(|(key, wanted)| match (live.get(key), wanted) {
        (Some(Value::String(live)), Value::String(wanted)) => quantity::is_equal(live, wanted),
        (live, wanted) => live == Some(wanted),
    })
}

/// Whether a value means the same as a missing field. The API server drops empty maps and lists.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Object(map) => map.values().all(is_empty),
        Value::Array(values) => values.is_empty(),
        _ => false,
    }
}

/// Whether any of the `owned` fields of the status differs. Several controllers write `conditions`, so only the types
/// in `wanted` are compared there.
fn status_differs(live: &Value, wanted: &Value, owned: &[&str]) -> bool {
    owned.iter().any(|field| {
        let (live, wanted) = (live.get(field), wanted.get(field));
        match (*field, live, wanted) {
            (_, None, Some(wanted)) => !is_empty(wanted),
            ("conditions", Some(Value::Array(live)), Some(Value::Array(wanted))) => {
                wanted.iter().any(|wanted| {
                    !live
                        .iter()
                        .any(|live| live.get("type") == wanted.get("type") && contains(live, wanted))
                })
            }
            (_, None, None) | ("conditions", Some(_), None) => false,
            (_, Some(live), None) => !is_empty(live),
            (_, Some(live), Some(wanted)) => live != wanted,
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignores_fields_that_others_add() {
        let wanted = json!({"spec": {"ports": [{"port": 1}], "labels": {}, "gone": null}});
        let live =
            json!({"spec": {"ports": [{"port": 1, "protocol": "TCP"}], "clusterIP": "x"}, "status": {}});
        assert!(contains(&live, &wanted));
    }

    #[test]
    fn detects_drift() {
        let wanted = json!({"spec": {"replicas": 3, "ports": [{"port": 1}]}});
        for live in [
            json!({"spec": {"replicas": 2, "ports": [{"port": 1}]}}),
            json!({"spec": {"replicas": 3, "ports": [{"port": 1}, {"port": 2}]}}),
            json!({"spec": {"replicas": 3}}),
        ] {
            assert!(!contains(&live, &wanted), "{live}");
        }
    }

    /// Otherwise a normalized quantity would be applied again in every reconcile.
    #[test]
    fn compares_quantities_by_value() {
        let resources = |cpu: &str, memory: &str| json!({"containers": [{"resources": {"limits": {"memory": memory}, "requests": {"cpu": cpu}}}]});
        let wanted = resources("0.5", "1024Mi");
        assert!(contains(&resources("500m", "1Gi"), &wanted));
        assert!(!contains(&resources("400m", "1Gi"), &wanted));
        assert!(!contains(
            &json!({"containers": [{"resources": {"requests": {"cpu": "500m"}}}]}),
            &wanted
        ));
        let text = |text: &str| json!({"data": {"cpu": text}});
        assert!(!contains(&text("500m"), &text("0.5")), "not a quantity");
    }

    /// Only an apply removes the field from the live object.
    #[test]
    fn a_field_that_is_no_longer_wanted_changes_the_hash() {
        let (mut old, mut new) = (
            json!({"metadata": {}, "data": {"a": "1", "b": "2"}}),
            json!({"metadata": {}, "data": {"a": "1"}}),
        );
        add_type_and_hash(&mut old, "v1", "ConfigMap");
        add_type_and_hash(&mut new, "v1", "ConfigMap");
        assert!(!contains(&old, &new));
        let mut same = json!({"metadata": {}, "data": {"a": "1"}});
        add_type_and_hash(&mut same, "v1", "ConfigMap");
        assert!(contains(&new, &same));
    }

    #[test]
    fn compares_only_owned_fields_of_the_status() {
        let live = json!({
            "ready": true, "lastErrors": [{"code": "x"}],
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "Other", "status": "False"}],
        });
        let same = json!({"ready": true, "conditions": [{"type": "Ready", "status": "True"}]});
        assert!(!status_differs(&live, &same, &["ready", "conditions"]));
        assert!(
            status_differs(&live, &same, &["ready", "lastErrors"]),
            "old errors must be removed"
        );
        let other = json!({"ready": true, "conditions": [{"type": "Ready", "status": "False"}]});
        assert!(status_differs(&live, &other, &["conditions"]));
        assert!(!status_differs(&live, &json!({}), &["conditions"]));
        assert!(!status_differs(
            &json!({}),
            &json!({"lastErrors": []}),
            &["lastErrors"]
        ));
    }

    /// Otherwise the controller would take each reconcile for a change, and never end a requested one.
    #[tokio::test]
    async fn an_apply_that_the_api_server_ignores_is_no_change() {
        let object = |version: &str, value: &str| json!({"metadata": {"namespace": "a", "name": "main", "resourceVersion": version}, "data": {"key": value}});
        let decode =
            |object| serde_json::from_value::<k8s_openapi::api::core::v1::ConfigMap>(object).unwrap();
        let (wanted, live) = (decode(object("", "wanted")), decode(object("7", "mutated")));
        for (stored, expected) in [("7", Change::None), ("8", Change::Updated)] {
            let answer = object(stored, "mutated").to_string().into_bytes();
            let server = tower::service_fn(move |_| {
                let response = http::Response::new(kube::client::Body::from(answer.clone()));
                std::future::ready(Ok::<_, std::convert::Infallible>(response))
            });
            let applier = Applier::new(Client::new(server, "a"), "test");
            assert_eq!(applier.apply(&wanted, Some(&live)).await.unwrap(), expected);
            assert_eq!(applier.has_replaced(&live), expected == Change::Updated);
        }
    }
}
