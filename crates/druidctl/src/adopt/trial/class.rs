//! Whether the new members will get volumes.

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use kube::{Api, Resource, ResourceExt as _, api::ListParams};
use serde::de::DeserializeOwned;

use crate::{
    adopt::{
        facts::Facts,
        obstacles::{Obstacle, Reason},
    },
    error::{Result, request_error},
    scope::Scope,
};

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

#[derive(Debug, PartialEq, Eq)]
pub(in crate::adopt) enum Verdict {
    Works,
    /// Nothing shows yet that the class provisions volumes, so the trial's pod asks for one.
    Unproven,
    Fails(String),
}

impl Verdict {
    pub(super) fn needs_volume(&self) -> bool {
        *self == Self::Unproven
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let Self::Fails(message) = self else {
            return None;
        };
        Some(Reason::StorageClass.because(
            message,
            "Set spec.storageClass in the file of -f to a class that provisions volumes, or prepare a volume for each member.",
        ))
    }
}

pub(super) async fn check(scope: &Scope, facts: &Facts) -> Result<Verdict> {
    let Some(classes) = list_if_allowed(scope).await? else {
        return Ok(judge(facts, None, None));
    };
    let volumes = match class_of(facts, &classes) {
        Some(class) if class.provisioner != NO_PROVISIONER => None,
        _ => list_if_allowed(scope).await?,
    };
    Ok(judge(facts, Some(&classes), volumes.as_deref()))
}

/// The role `edit` may read nothing outside of its namespace.
async fn list_if_allowed<K>(scope: &Scope) -> Result<Option<Vec<K>>>
where
    K: Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned,
{
    let all = Api::<K>::all(scope.api::<PersistentVolumeClaim>().into_client());
    let listed = all.list(&ListParams::default()).await;
    match listed.map_err(request_error(format!("list {}", K::plural(&())))) {
        Err(error) if error.is_denial() => Ok(None),
        listed => Ok(Some(listed?.items)),
    }
}

fn wanted_name(facts: &Facts) -> Option<&str> {
    facts
        .etcd
        .spec
        .storage_class
        .as_deref()
        .filter(|name| !name.is_empty())
}

/// Of several default classes, Kubernetes takes the newest.
fn class_of<'a>(facts: &Facts, classes: &'a [StorageClass]) -> Option<&'a StorageClass> {
    let is_wanted = |class: &&StorageClass| match wanted_name(facts) {
        Some(name) => class.name_any() == name,
        None => class
            .annotations()
            .get(DEFAULT_CLASS)
            .is_some_and(|value| value == "true"),
    };
    classes
        .iter()
        .filter(is_wanted)
        .max_by_key(|class| class.creation_timestamp())
}

/// `classes` and `volumes` are `None` if they are unknown. Pure.
pub(in crate::adopt) fn judge(
    facts: &Facts,
    classes: Option<&[StorageClass]>,
    volumes: Option<&[PersistentVolume]>,
) -> Verdict {
    let Some(classes) = classes else {
        return Verdict::Unproven;
    };
    let class = class_of(facts, classes);
    if let Some(class) = class.filter(|class| class.provisioner != NO_PROVISIONER) {
        let is_in_use = facts
            .objects
            .claims
            .iter()
            .filter_map(|claim| claim.spec.as_ref())
            .any(|claim| claim.volume_name.is_some() && claim.storage_class_name == class.metadata.name);
        // A volume of a class that retains them would outlast the trial.
        let retains = class.reclaim_policy.as_deref() == Some("Retain");
        return if is_in_use || retains {
            Verdict::Works
        } else {
            Verdict::Unproven
        };
    }
    let name = class
        .map(StorageClass::name_any)
        .or_else(|| wanted_name(facts).map(str::to_owned));
    let is_free = |volume: &&PersistentVolume| {
        let class = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.storage_class_name.as_ref());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        class.filter(|class| !class.is_empty()) == name.as_ref() && phase == Some("Available")
    };
    let free = volumes.map(|volumes| volumes.iter().filter(is_free).count());
    let members = usize::try_from(facts.etcd.spec.replicas).unwrap_or_default();
    if free >= Some(members) {
        return Verdict::Works;
    }
    let lack = match (class, name) {
        (Some(_), Some(name)) => format!("StorageClass {name} provisions no volumes"),
        (None, Some(name)) => format!("there is no StorageClass {name}"),
        (_, None) => "there is no default StorageClass".to_owned(),
    };
    Verdict::Fails(match free {
        Some(0) if class.is_none() => lack,
        Some(free) => format!("{lack}, and {free} prepared ones are available for {members} members"),
        None => format!("{lack}, and you may not list PersistentVolumes to count prepared ones"),
    })
}
