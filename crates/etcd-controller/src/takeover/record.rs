//! The ConfigMap that says where a cluster moves, and keeps what etcd-druid's pods need for the way back.

use api::{
    labels::component,
    takeover::object_name,
    v1alpha1::{Etcd, EtcdSpec},
};
use k8s_openapi::api::core::v1::{ConfigMap, PodTemplateSpec};
use kube::ResourceExt as _;
use operator::children::{controller_of, is_controlled_by};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{children::child_meta, observe::caches::Caches};

const KEY: &str = "takeover.json";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    TakingOver,
    /// No pod of etcd-druid is left.
    TakenOver,
    HandingBack,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) phase: Phase,
    /// Whether etcd-druid's pods ran etcd 3.4, or may have.
    pub(super) upgrades: bool,
    /// The spec when the takeover began.
    pub(super) spec: EtcdSpec,
    /// etcd-druid's pod template.
    pub(super) template: PodTemplateSpec,
    /// etcd-druid's configuration file.
    pub(super) config: Map<String, Value>,
}

impl Record {
    pub(super) fn cached(caches: &Caches, etcd: &Etcd) -> Option<Self> {
        let object = caches
            .config_maps
            .get(&etcd.namespace()?, &object_name(&etcd.name_any()))?;
        Self::decode(object.0.as_ref().ok()?, etcd)
    }

    /// `None` unless the object is a record of this Etcd. One that comes from a backup of the namespace has no owner.
    pub(super) fn decode(object: &ConfigMap, etcd: &Etcd) -> Option<Self> {
        let is_own = controller_of(object).is_none() || is_controlled_by(object, etcd);
        serde_json::from_str(object.data.as_ref()?.get(KEY)?)
            .ok()
            .filter(|_| is_own)
    }

    pub(super) fn with_phase(&self, phase: Phase) -> Self {
        Self {
            phase,
            ..self.clone()
        }
    }

    pub(super) fn config_map(&self, etcd: &Etcd) -> ConfigMap {
        ConfigMap {
            metadata: child_meta(etcd, component::TAKEOVER, object_name),
            data: Some([(KEY.to_owned(), json!(self).to_string())].into()),
            ..ConfigMap::default()
        }
    }
}
