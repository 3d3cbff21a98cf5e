//! Checks whether the pods of an earlier template could still start. Tools that rename a Secret with each change delete
//! the old one, and a rollback to a template that mounts it would leave the member down.

use std::collections::BTreeSet;

use api::v1alpha1::Etcd;
use k8s_openapi::api::core::v1::{ConfigMap, PodTemplateSpec, Secret};
use kube::Client;
use operator::{RequestError, request_error};

use crate::objects::requests::beside;

/// An object without which the kubelet starts no container.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Secret(String),
    ConfigMap(String),
}

/// Whether all Secrets and ConfigMaps exist that `earlier` requires and `applied` doesn't.
pub(super) async fn still_exist(
    client: &Client,
    etcd: &Etcd,
    earlier: &PodTemplateSpec,
    applied: &PodTemplateSpec,
) -> Result<bool, RequestError> {
    for source in required(earlier).difference(&required(applied)) {
        let exists = match source {
            Source::Secret(name) => beside::<Secret>(client, etcd)
                .get_metadata_opt(name)
                .await
                .map(|found| found.is_some()),
            Source::ConfigMap(name) => beside::<ConfigMap>(client, etcd)
                .get_metadata_opt(name)
                .await
                .map(|found| found.is_some()),
        };
        if !exists.map_err(request_error("look for what the earlier pods need"))? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn required(template: &PodTemplateSpec) -> BTreeSet<Source> {
    let Some(pod) = &template.spec else {
        return BTreeSet::new();
    };
    let mut all = Vec::new();
    for volume in pod.volumes.iter().flatten() {
        let secret = volume
            .secret
            .as_ref()
            .and_then(|secret| Some((secret.secret_name.clone()?, secret.optional)));
        all.extend(secret.map(|(name, optional)| (Source::Secret(name), optional)));
        all.extend(
            volume
                .config_map
                .as_ref()
                .map(|config| (Source::ConfigMap(config.name.clone()), config.optional)),
        );
    }
    let containers = pod.init_containers.iter().flatten().chain(&pod.containers);
    let variables = containers.flat_map(|container| container.env.iter().flatten());
    for source in variables.filter_map(|variable| variable.value_from.as_ref()) {
        all.extend(
            source
                .secret_key_ref
                .as_ref()
                .map(|key| (Source::Secret(key.name.clone()), key.optional)),
        );
        all.extend(
            source
                .config_map_key_ref
                .as_ref()
                .map(|key| (Source::ConfigMap(key.name.clone()), key.optional)),
        );
    }
    all.into_iter()
        .filter(|(_, optional)| *optional != Some(true))
        .map(|(source, _)| source)
        .collect()
}
