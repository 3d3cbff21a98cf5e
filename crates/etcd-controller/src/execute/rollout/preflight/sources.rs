//! Tries the volumes and variables that a user has added. The kubelet starts no container while a Secret or a ConfigMap
//! that they name is missing, or an ephemeral volume isn't provisioned and mounted.

use k8s_openapi::api::core::v1::{EnvVar, PodSpec, Volume, VolumeMount};

/// The volumes and environment variables that the new pod needs, and the old one didn't.
pub(super) struct Sources {
    volumes: Vec<Volume>,
    env: Vec<EnvVar>,
}

impl Sources {
    /// `added` is `spec.volumes` of the Etcd. Claims aren't mounted, because the old pod may be using them. Only the
    /// scheduler checks those.
    pub(super) fn new(added: &[Volume], old: &PodSpec, new: &PodSpec) -> Self {
        let mut volumes = new.volumes.clone().unwrap_or_default();
        volumes.retain(|volume| {
            (volume.ephemeral.is_some() || added.iter().any(|added| added.name == volume.name))
                && volume.persistent_volume_claim.is_none()
                && old.volumes.iter().flatten().all(|before| before != volume)
        });
        let env = required_env(new).filter(|variable| required_env(old).all(|before| before != *variable));
        Self {
            volumes,
            env: env.cloned().collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.env.is_empty()
    }

    pub(super) fn add_to(self, mut pod: PodSpec) -> PodSpec {
        if let Some(container) = pod.containers.first_mut().filter(|_| !self.is_empty()) {
            let mounts = self.volumes.iter().map(|volume| VolumeMount {
                name: volume.name.clone(),
                mount_path: format!("/mnt/{}", volume.name),
                read_only: Some(true),
                ..VolumeMount::default()
            });
            (container.volume_mounts, container.env) = (Some(mounts.collect()), Some(self.env));
            pod.volumes.get_or_insert_default().extend(self.volumes);
        }
        pod
    }
}

/// The variables that come from a key of a Secret or a ConfigMap which has to exist. Druid's own are all optional.
fn required_env(pod: &PodSpec) -> impl Iterator<Item = &EnvVar> {
    let containers = pod.init_containers.iter().flatten().chain(&pod.containers);
    let env = containers.flat_map(|container| container.env.iter().flatten());
    env.filter(|variable| {
        variable.value_from.as_ref().is_some_and(|source| {
            let of_secret = source.secret_key_ref.as_ref().map(|key| key.optional);
            let of_config_map = source.config_map_key_ref.as_ref().map(|key| key.optional);
            of_secret
                .or(of_config_map)
                .is_some_and(|optional| optional != Some(true))
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_changed_ephemeral_volume_is_tried() {
        let pod = |class: &str| -> PodSpec {
            let claim = json!({"volumeClaimTemplate": {"spec": {"storageClassName": class}}});
            from_value(json!({"volumes": [{"name": "temp", "ephemeral": claim}], "containers": []})).unwrap()
        };
        let (old, new) = (pod("fast"), pod("typo"));
        assert_eq!(Some(Sources::new(&[], &old, &new).volumes), new.volumes);
        assert!(Sources::new(&[], &old, &old).is_empty());
    }

    #[test]
    fn only_what_is_new_and_the_users_is_tried() {
        let pod = |secret: &str| -> PodSpec {
            let key = |optional| json!({"secretKeyRef": {"name": secret, "key": "k", "optional": optional}});
            let env = json!([{"name": "A", "valueFrom": key(false)}, {"name": "B", "valueFrom": key(true)}]);
            let volumes =
                ["ca", "druid-tls"].map(|name| json!({"name": name, "secret": {"secretName": secret}}));
            from_value(json!({"containers": [{"name": "etcd", "env": env}], "volumes": volumes})).unwrap()
        };
        let (old, new) = (pod("old"), pod("new"));
        let added = &new.volumes.as_ref().unwrap()[..1];
        assert!(Sources::new(added, &new, &new).is_empty());
        let bare = from_value(json!({"containers": [{"name": "etcd"}]})).unwrap();
        let tried = Sources::new(added, &old, &new).add_to(bare);
        assert_eq!(tried.volumes.unwrap(), added);
        let container = json!(tried.containers[0]);
        assert_eq!(container["volumeMounts"][0]["name"], "ca");
        assert_eq!(container["env"], json!([json!(new)["containers"][0]["env"][0]]));
    }
}
