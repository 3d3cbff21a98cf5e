//! Reviews the volumes, mounts and variables that an Etcd adds to its pods.

use k8s_openapi::api::core::v1::Volume;
use serde_json::json;

use super::Review;
use crate::additions::{Additions, overlapping};

/// These give a pod only what its namespace's Secrets have. The chart's admission policy for Jobs allows them too.
const PLAIN_VOLUMES: [&str; 2] = ["emptyDir", "secret"];
/// These tune a program, and choose neither its code, nor an identity, nor whom it talks to or trusts.
const PLAIN_VARIABLES: [&str; 9] = [
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_REQUEST_CHECKSUM_CALCULATION",
    "DRUID_LOG_FILTER",
    "DRUID_LOG_FORMAT",
    "GOGC",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "TZ",
];
/// Where programs, libraries, CAs and credentials are looked for. A mount there would make another image of an allowed one.
const SYSTEM_FOLDERS: [&str; 13] = [
    "/bin", "/dev", "/etc", "/home", "/lib", "/lib64", "/proc", "/root", "/run", "/sbin", "/sys", "/usr",
    "/var/run",
];

impl Review<'_> {
    pub fn additions(&mut self, additions: &Additions) {
        for volume in &additions.volumes {
            self.added_volume(volume);
        }
        for (field, container) in additions.containers() {
            for variable in &container.env {
                if !PLAIN_VARIABLES.contains(&variable.name.as_str()) {
                    self.listed(&format!("{field}.env"), &variable.name, &self.policy.env, "env");
                }
            }
            for mount in &container.mounts {
                if let Some(folder) = overlapping(&mount.mount_path, &SYSTEM_FOLDERS) {
                    let cause = format!(
                        "a mount must not overlap {folder}, which belongs to the image: choose another mountPath, \
                         for example below /mnt"
                    );
                    self.refuse(&format!("{field}.volumeMounts"), cause);
                }
            }
        }
    }

    /// The kind of a volume is the name of its field, so kinds that Kubernetes gains are refused too.
    fn added_volume(&mut self, volume: &Volume) {
        const FIELD: &str = "spec.volumes";
        for kind in json!(volume)
            .as_object()
            .into_iter()
            .flat_map(serde_json::Map::keys)
        {
            if kind == "hostPath" {
                self.refuse(FIELD, "hostPath is only allowed for a store of provider Local");
            } else if kind != "name" && !PLAIN_VOLUMES.contains(&kind.as_str()) {
                self.listed(FIELD, kind, &self.policy.volumes, "volumes");
            }
        }
        let claim = volume
            .ephemeral
            .as_ref()
            .and_then(|source| source.volume_claim_template.as_ref());
        self.storage_class(
            FIELD,
            claim.and_then(|claim| claim.spec.storage_class_name.as_deref()),
        );
    }
}
