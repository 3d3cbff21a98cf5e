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
//! An object without a controller is only adopted for an owner that the API server still has, and isn't deleting. The
//! cache may not show yet that an object has lost its controller, so the update of a child has an optimistic lock.
//!
//! Secrets are written with [`Applier::apply_secret`], which replaces only the data that the caller has read.
//!
//! # Example
//!
//! A ConfigMap has content A at resource version 7. An edit of the Etcd has B applied, which makes version 8, and is
//! reverted at once. The cache still has version 7, which matches the wanted A in its fields and its hash. The applier
//! knows that it has written version 8, so it applies A anyway.

mod comparison;
mod recent_writes;
mod secrets;

use std::{fmt::Debug, sync::Arc};

use api::Namespaced;
pub use api::labels::annotation::APPLIED_HASH;
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{ObjectMeta, Patch, PatchParams},
    core::{NamespaceResourceScope, PartialObjectMetaExt as _},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use self::{
    comparison::{contains, status_differs},
    recent_writes::{CacheState, RecentWrites},
};
use crate::owner::{controller_of, is_controller_deleted};

/// No object has this resource version: etcd begins with revision 1, and its first write makes revision 2.
pub const VERSION_OF_NONE: &str = "1";

/// How often the update of a child is repeated after a conflict. Others write its status, which also makes a new version.
const CONFLICT_RETRIES: usize = 5;

/// An object couldn't be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The wanted object can't be written as JSON.
    #[error("failed to encode {kind} {name}")]
    Encode {
        kind: String,
        name: String,
        source: serde_json::Error,
    },
    /// The API server refused the request, or wasn't reached.
    #[error("failed to apply {kind} {name}: {source}")]
    Request {
        kind: String,
        name: String,
        source: Box<kube::Error>,
    },
    /// The reconcile has begun with a stale owner.
    #[error("{kind} {name} isn't adopted, because its owner has been deleted")]
    OwnerDeleted { kind: String, name: String },
    /// The Secret of this name isn't the one that the wanted data was derived from.
    #[error(
        "Secret {0} was created or changed after Druid had read it, so Druid leaves it unchanged and reads it again"
    )]
    SecretChanged(String),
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

    /// Whether the object has changed since it was read, or was created meanwhile.
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Request { source, .. } => {
                matches!(&**source, kube::Error::Api(status) if status.code == 409)
            }
            Self::SecretChanged(_) => true,
            Self::Encode { .. } | Self::OwnerDeleted { .. } => false,
        }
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
            Self::OwnerDeleted { .. } | Self::SecretChanged(_) => false,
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
                    warn!(%kind, name, %error, "failed to read an object that is outdated in the cache");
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
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates or updates the object unless `live`, the cached object, already contains what is wanted.
    /// Fields of other managers stay, unless they are wanted here: the apply is forced.
    pub async fn apply<K: Applicable>(&self, wanted: &K, live: Option<&K>) -> Result<Change, ApplyError> {
        let patch = applied_state(wanted)?;
        if let Some(live) = live
            && self.is_up_to_date(live, &patch)?
        {
            return Ok(Change::None);
        }
        let stored = match live {
            Some(live) if controller_of(wanted).is_some() => self.update_child(wanted, patch, live).await?,
            _ => self.patch(wanted, &patch).await?,
        };
        Ok(live.map_or(Change::Created, |live| change_between(live, &stored)))
    }

    fn is_up_to_date<K: Applicable>(&self, live: &K, patch: &Value) -> Result<bool, ApplyError> {
        // A stale cache may match what is wanted although the stored object doesn't, as after a reverted edit.
        Ok(!self.has_replaced(live) && contains(&encode(live)?, patch))
    }

    /// Applies `patch` only to a version of the object that has a controller, or may be adopted.
    async fn update_child<K: Applicable>(
        &self,
        wanted: &K,
        mut patch: Value,
        cached: &K,
    ) -> Result<K, ApplyError> {
        let api = Api::<K>::namespaced(self.client.clone(), &wanted.namespace_any());
        let mut seen = cached.meta().clone().into_response_partial::<K>();
        let mut retries = 0;
        loop {
            match self.patch_version(wanted, &mut patch, &seen).await {
                Err(error) if error.is_conflict() && retries < CONFLICT_RETRIES => retries += 1,
                result => return result,
            }
            let stored = api.get_metadata_opt(&wanted.name_any()).await;
            // If the object is gone, the next attempt creates it, whatever the version.
            seen = stored
                .map_err(|source| ApplyError::request(wanted, source))?
                .unwrap_or(seen);
        }
    }

    /// Applies `patch` if the object still has the version of `seen`, or is gone.
    async fn patch_version<K: Applicable>(
        &self,
        wanted: &K,
        patch: &mut Value,
        seen: &impl Resource,
    ) -> Result<K, ApplyError> {
        if controller_of(wanted).is_some() && controller_of(seen).is_none() {
            self.check_adoption(wanted).await?;
        }
        if let Some(version) = seen.resource_version() {
            patch["metadata"]["resourceVersion"] = Value::from(version);
        }
        self.patch(wanted, patch).await
    }

    /// Reads the controller of `wanted` from the API server, and fails if it is deleted.
    ///
    /// After a deletion with `--cascade=orphan`, the caches race: a child may show that it was released before its
    /// owner shows the deletion. If the child were adopted again, it would be deleted with the owner after all.
    pub async fn check_adoption<K: Applicable>(&self, wanted: &K) -> Result<(), ApplyError> {
        match is_controller_deleted(&self.client, wanted).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(ApplyError::OwnerDeleted {
                kind: K::kind(&()).into_owned(),
                name: wanted.name_any(),
            }),
            Err(source) => Err(ApplyError::request(wanted, source)),
        }
    }

    async fn patch<K: Applicable>(&self, object: &K, patch: &Value) -> Result<K, ApplyError> {
        let api = Api::<K>::namespaced(self.client.clone(), &object.namespace_any());
        let params = PatchParams::apply(self.manager).force();
        let stored = api
            .patch(&object.name_any(), &params, &Patch::Apply(patch))
            .await
            .map_err(|source| ApplyError::request(object, source))?;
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
        let stored = api
            .patch_status(&name, &params, &Patch::Apply(&patch))
            .await
            .map_err(|source| ApplyError::request(object, source))?;
        self.writes.record(&stored);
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

/// A mutating webhook, such as Gardener's for high availability, can make the stored object differ permanently from the
/// wanted one. Only a new resource version shows that an apply has changed anything.
fn change_between<K: Applicable>(live: &K, stored: &K) -> Change {
    let version = stored.resource_version();
    if version.is_some() && live.resource_version() == version {
        Change::None
    } else {
        Change::Updated
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
