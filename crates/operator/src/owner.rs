//! The controller of an object, in the sense of `ownerReferences`.

use api::Namespaced as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{
    Api, Client, Resource,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};

/// The object that controls this one. There is at most one.
pub fn controller_of(object: &impl Resource) -> Option<&OwnerReference> {
    let owners = object.meta().owner_references.as_deref().unwrap_or_default();
    owners.iter().find(|owner| owner.controller == Some(true))
}

/// Whether `owner` controls `object`. An object of the same name that was deleted before is another one.
pub fn is_controlled_by(object: &impl Resource, owner: &impl Resource) -> bool {
    let uid = controller_of(object).map(|controller| &controller.uid);
    uid.is_some() && uid == owner.meta().uid.as_ref()
}

/// Asks the API server whether the controller that `object` names is gone, or is being deleted.
pub async fn is_controller_deleted(client: &Client, object: &impl Resource) -> kube::Result<bool> {
    let Some(owner) = controller_of(object) else {
        return Ok(false);
    };
    let resource = ApiResource::from_gvk(&GroupVersionKind::from(owner.clone()));
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), &object.namespace_any(), &resource);
    let stored = api.get_metadata_opt(&owner.name).await?;
    Ok(stored.is_none_or(|stored| {
        !is_controlled_by(object, &stored) || stored.metadata.deletion_timestamp.is_some()
    }))
}
