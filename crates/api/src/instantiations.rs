//! Compiles the decoders and encoders of large types once for the workspace.
//!
//! They are generic, so each program and each test would compile its own, and they are most of a controller's code.
//! Without optimization, rustc reuses what a dependency has instantiated. Nothing here is ever called.

use std::hint::black_box;

use k8s_openapi::api::{
    apps::v1::StatefulSet,
    batch::v1::Job,
    coordination::v1::Lease,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service},
};
use kube::{
    Resource,
    core::{DeserializeGuard, ObjectList},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::{
    steward::StewardConfig,
    v1alpha1::{Etcd, EtcdCopyBackupsTask, EtcdMember, EtcdOpsTask},
};

// A function that rustc may inline is compiled only where it is called.
#[inline(never)]
pub fn instantiate() {
    kind::<ConfigMap>();
    kind::<Etcd>();
    kind::<EtcdCopyBackupsTask>();
    kind::<EtcdMember>();
    kind::<EtcdOpsTask>();
    kind::<Job>();
    kind::<Lease>();
    kind::<PersistentVolumeClaim>();
    kind::<Pod>();
    kind::<Secret>();
    kind::<Service>();
    kind::<StatefulSet>();
    black_box(serde_saphyr::from_str::<StewardConfig> as fn(_) -> _);
    black_box(serde_saphyr::from_str::<Map<String, Value>> as fn(_) -> _);
}

/// How the controllers decode the objects of their watches.
fn from_borrowed<K: DeserializeOwned>(json: &Value) -> serde_json::Result<K> {
    K::deserialize(json)
}

/// What kube's client needs for requests, and the conversions from and to a `Value`.
fn kind<K: Resource + Clone + Serialize + DeserializeOwned>() {
    black_box(serde_json::from_str::<ObjectList<K>> as fn(_) -> _);
    black_box(serde_json::from_str::<ObjectList<DeserializeGuard<K>>> as fn(_) -> _);
    black_box(from_borrowed::<K> as fn(_) -> _);
    black_box(serde_json::from_value::<K> as fn(_) -> _);
    black_box(serde_json::to_value::<K> as fn(_) -> _);
    black_box(serde_json::to_vec::<K> as fn(_) -> _);
}
