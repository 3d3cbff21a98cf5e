//! What the etcd-controller and the stewards of an Etcd agree on: the configuration file, which is the same
//! for all members, paths, and keys of Secrets. Unknown fields of the file are ignored: during an update a
//! steward may be older than the controller.

mod defaults;
pub mod flags;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use serde_with::skip_serializing_none;
use sha2::{Digest as _, Sha256};

use crate::{
    duration::GoDuration,
    v1alpha1::{BackupSpec, RestorePoint, StoreSpec},
};

/// Name of the file in the ConfigMap.
pub const FILE: &str = "steward.yaml";
/// The ConfigMap has a file of this name while the members' setup is on probation. A crash of etcd may be the setup's
/// fault then, so no steward takes it for evidence against the data.
pub const PROBATION_FILE: &str = "on-probation";

/// The name in the certificates of all stewards of an Etcd. Druid's clients verify this name whatever address
/// they dial.
pub fn server_name(etcd: &str, namespace: &str) -> String {
    format!("{etcd}.{namespace}.steward.druid.gardener.cloud")
}

/// Environment variable of the steward's container with the name of its pod.
pub const POD_NAME_ENV: &str = "POD_NAME";

/// Environment variable with the ID of the pod's template: see [`file_for_template`].
pub const POD_TEMPLATE_ENV: &str = "DRUID_POD_TEMPLATE_ID";
/// Environment variable with the name of the Secret that the pod has for the store. Only a new pod gets another one, while
/// the configuration names it already.
pub const STORE_SECRET_ENV: &str = "STORE_SECRET";

/// Environment variable with the pod's limit of ephemeral storage in bytes. Set only if the scratch space counts towards it.
pub const EPHEMERAL_STORAGE_LIMIT_ENV: &str = "EPHEMERAL_STORAGE_LIMIT";

/// Environment variable with the `sizeLimit` of an `emptyDir` in bytes, if there is one.
pub const SCRATCH_SIZE_LIMIT_ENV: &str = "SCRATCH_SIZE_LIMIT";

/// Environment variable that is `true` if a restore needs consent for backups that end too early, or were signed for another Etcd.
/// The size limit of snapshots then follows the quota.
pub const STRICT_RESTORES_ENV: &str = "STRICT_RESTORES";

/// Environment variable that is `true` if the steward switches etcd's JSON gateway on while clients have TLS. It isn't
/// an option in the members' configuration files, because an update of Druid must leave those as they are.
pub const GATEWAY_WITH_TLS_ENV: &str = "DRUID_GATEWAY_WITH_TLS";

/// Says which store this is, to compare what an Etcd wants with what a steward has. `None`: backups are off.
/// With another Secret it may be another store, because the account or the endpoint can be in there. The text has
/// to stay the same in later versions: until its pod is replaced, a steward may be older than the controller.
pub fn store_location(store: &StoreSpec, secret: Option<&str>) -> Option<String> {
    let provider = store.provider().ok().flatten()?;
    let endpoint = store.endpoint_override.as_ref().map(|url| format!(" at {url}"));
    let secret = secret.map(|name| format!(" with Secret {name}"));
    Some(format!(
        "{provider}{}{}: {}/{}",
        endpoint.unwrap_or_default(),
        secret.unwrap_or_default(),
        store.container().unwrap_or_default(),
        store.portable_prefix()
    ))
}

/// Paths in the containers. They don't depend on the settings of an Etcd, so that the pod template doesn't
/// either.
pub mod path {
    /// The data volume.
    pub const DATA: &str = "/var/etcd/data";
    /// etcd's data directory.
    pub const DATA_DIR: &str = "/var/etcd/data/new.etcd";
    /// The ConfigMap.
    pub const CONFIG: &str = "/var/etcd/config";
    /// Certificates of etcd: see [`super::tls`].
    pub const ETCD_TLS: &str = "/var/etcd/tls";
    /// The certificate with which the steward calls etcd: see [`super::tls`]. Not for etcd's container.
    pub const CLIENT_TLS: &str = "/var/steward/client-tls";
    /// Certificates of the steward: `ca.crt`, `tls.crt` and `tls.key` from Druid, and [`super::custom_tls`].
    pub const STEWARD_TLS: &str = "/var/steward/tls";
    /// Where the launcher is copied to for the etcd container.
    pub const BIN: &str = "/var/druid/bin";
    /// The names that etcd and the steward resolve without DNS.
    pub const HOSTS: &str = "/etc/hosts";
    /// Socket and files shared by the containers of the pod.
    pub const RUN: &str = "/var/druid/run";
    /// Where the steward serves the launcher.
    pub const SOCKET: &str = "/var/druid/run/steward.sock";
    /// Scratch space of the steward.
    pub const TEMP: &str = "/var/steward/temp";
}

/// Keys of the Secret that the etcd-controller copies an Etcd's certificates into.
pub mod tls {
    pub const CLIENT_CA: &str = "client-ca.crt";
    pub const CLIENT_SERVER_CERT: &str = "client-server.crt";
    pub const CLIENT_SERVER_KEY: &str = "client-server.key";
    pub const CLIENT_CERT: &str = "client.crt";
    pub const CLIENT_KEY: &str = "client.key";
    pub const PEER_CA: &str = "peer-ca.crt";
    pub const PEER_CERT: &str = "peer.crt";
    pub const PEER_KEY: &str = "peer.key";

    /// The keys that etcd needs.
    pub const OF_ETCD: [&str; 6] = [
        CLIENT_CA,
        CLIENT_SERVER_CERT,
        CLIENT_SERVER_KEY,
        PEER_CA,
        PEER_CERT,
        PEER_KEY,
    ];
    /// The keys that the steward needs to call etcd.
    pub const OF_CLIENT: [&str; 2] = [CLIENT_CERT, CLIENT_KEY];

    /// The certificates, without keys and authorities, as [`super::certificates_hash`] covers them.
    pub const CERTIFICATES: [&str; 3] = [CLIENT_SERVER_CERT, CLIENT_CERT, PEER_CERT];
}

/// Keys of the Secret with the stewards' certificates for the certificates in `spec.backup.tls`. They say
/// `brought`, as the stewards of earlier versions read them.
pub mod custom_tls {
    pub const CA: &str = "brought-ca.crt";
    pub const CERT: &str = "brought-tls.crt";
    pub const KEY: &str = "brought-tls.key";
    /// `allowedClientNames`, one in each line. Missing if there are none.
    pub const CLIENT_NAMES: &str = "brought-client-names";
}

/// Druid's users in etcd, and the keys of the same Secret for their passwords. Only the steward's container mounts it.
pub mod auth {
    /// Key for the user name in `spec.etcd.authSecretRef`.
    pub const USERNAME: &str = "etcd-username";
    /// Key for the password in `spec.etcd.authSecretRef`.
    pub const PASSWORD: &str = "etcd-password";
    /// Key for the value that [`USERNAME`] had before a change, until a steward reports that it can do without.
    pub const PREVIOUS_USERNAME: &str = "previous-etcd-username";
    /// Key for the password of [`PREVIOUS_USERNAME`].
    pub const PREVIOUS_PASSWORD: &str = "previous-etcd-password";
    /// Key for the ID by which a steward reports that. It changes with the login of `spec.etcd.authSecretRef`.
    pub const PREVIOUS_ID: &str = "previous-etcd-login-id";
    /// Key for the password of [`STEWARD`].
    pub const STEWARD_PASSWORD: &str = "steward-password";

    /// The stewards' own user, with `spec.etcd.authentication`.
    pub const STEWARD: &str = "druid-steward";
}

/// Name of a member's etcd configuration file in the ConfigMap.
pub fn etcd_file(member: &str) -> String {
    format!("etcd-{member}.yaml")
}

/// Name of the file that pods of one template read in place of `file`, if the ConfigMap has it.
pub fn file_for_template(template_id: &str, file: &str) -> String {
    format!("{template_id}.{file}")
}

/// Options that etcd reads only when its data directory is empty. A scale-out changes them for all members,
/// which needn't restart for it.
const BOOTSTRAP_OPTIONS: [&str; 4] = [
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
];

/// Hash of a member's etcd configuration. `status.observedConfigHash` of the EtcdMember is the one of the
/// running etcd.
pub fn etcd_config_hash(config: &Map<String, Value>) -> String {
    let options: BTreeMap<_, _> = config
        .iter()
        .filter(|(key, _)| !BOOTSTRAP_OPTIONS.contains(&key.as_str()))
        .collect();
    let mut hash = Sha256::new();
    for (key, value) in options {
        hash.update(format!("{key}={value}\n"));
    }
    hex::encode(&hash.finalize()[..8])
}

/// Hash of the contents of files with certificates, in this order; empty without files. Members report it as
/// `observedTLSHash` for the authorities that their etcd has loaded, first those of clients, and as
/// `observedCertificatesHash` for [`tls::CERTIFICATES`].
pub fn certificates_hash(files: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut all = None;
    for content in files {
        all.get_or_insert_with(Sha256::new)
            .update(Sha256::digest(content));
    }
    all.map_or_default(|hash| hex::encode(&hash.finalize()[..8]))
}

/// The configuration of the stewards of one Etcd.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StewardConfig {
    pub cluster: ClusterConfig,
    /// `spec.backup` of the Etcd.
    #[serde(default)]
    pub backup: BackupSpec,
    /// `spec.etcd.defragmentationRestart`.
    pub defragmentation_restart: Option<bool>,
    /// `spec.etcd.etcdDefragTimeout`.
    pub defragmentation_timeout: Option<GoDuration>,
    /// How often the leader's steward compares the members' data; 0 means never. Default: an hour.
    pub comparison_period: Option<GoDuration>,
    /// `spec.etcd.heartbeatDuration`.
    pub heartbeat: Option<GoDuration>,
    /// How long a learner stays in the cluster that has never started and whose steward doesn't answer.
    pub learner_timeout: Option<GoDuration>,
    /// How long a member that doesn't vote waits for the others' agreement to its restart. Only tests set it.
    pub restart_alone_after: Option<GoDuration>,
    /// How often the leader's steward asks for etcd's alarms, which have no watch. Only tests set it.
    pub alarm_poll_interval: Option<GoDuration>,
    /// Whether the members report in their Leases, and not in EtcdMembers: see [`crate::member_record`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reports_in_leases: bool,
    /// Whether the backup owner renews the Leases of the snapshots. With `reports_in_leases` it does in any case.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot_leases: bool,
    /// Whether `/snapshot/full` is served without a client certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub anonymous_snapshots: bool,
    /// Whether no steward ends a lock-out through the Raft log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_locked_out: bool,
    /// `spec.etcd.authentication`.
    pub authentication: Option<bool>,
}

/// The first keys, or all objects, of each group in the steward's last restore, escaped. `etcd-steward key-names` prints this in
/// the steward's container, so only users who may exec into that container can see the names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyNames {
    /// The UID of the task.
    pub request_id: String,
    pub created: Vec<String>,
    pub overwritten: Vec<String>,
    pub repaired: Vec<String>,
    pub deleted: Vec<String>,
    pub different: Vec<String>,
    pub leased: Vec<String>,
    pub changed: Vec<String>,
    /// A sentence for each object that can't come back as it was.
    pub problems: Vec<String>,
}

/// `spec.restoreFrom` as a steward gets it, in the flag `--restore-from`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSourceConfig {
    /// The container of a Local store is its folder in the pod.
    pub store: StoreSpec,
    #[serde(default)]
    pub point: RestorePoint,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
}

/// A cluster and its members.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterConfig {
    /// Name of the Etcd.
    pub name: String,
    /// Namespace of the Etcd.
    pub namespace: String,
    /// UID of the Etcd. Distinguishes it from an earlier one of the same name.
    pub uid: String,
    /// etcd's cluster token.
    pub token: String,
    /// All wanted members by ordinal.
    pub members: Vec<ClusterMember>,
    /// Whether etcd serves clients with TLS.
    #[serde(default)]
    pub client_tls: bool,
    /// Whether etcd serves its peers with TLS.
    #[serde(default)]
    pub peer_tls: bool,
    /// Whether every member reaches peers with TLS and peers without. Only then can the members be switched, one
    /// after the other.
    #[serde(default)]
    pub mixed_peer_schemes: bool,
}

/// One wanted member.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterMember {
    /// Its name in etcd; also the name of its EtcdMember and Lease.
    pub name: String,
    /// Name of the member's pod.
    pub pod: String,
    /// URLs at which the other members reach it.
    pub peer_urls: Vec<String>,
    /// URLs at which clients reach it.
    pub client_urls: Vec<String>,
    /// `https://host:port` of its steward.
    pub steward_url: String,
}

impl ClusterConfig {
    /// `<namespace>/<name>` of the Etcd.
    pub fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// The member that runs in a pod.
    pub fn member_of_pod(&self, pod: &str) -> Option<&ClusterMember> {
        self.members.iter().find(|member| member.pod == pod)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A needless restart of the leader is a needless election.
    #[test]
    fn the_hash_ignores_bootstrap_options() {
        let hash = |change: &Value| {
            let mut config =
                json!({"name": "t1-0", "quota-backend-bytes": 1, "initial-cluster": "t1-0=http://a:1"});
            let changes = change.as_object().unwrap().clone();
            config.as_object_mut().unwrap().extend(changes);
            etcd_config_hash(config.as_object().unwrap())
        };
        let before = hash(&json!({}));
        assert_eq!(before.len(), 16);
        assert_eq!(
            before,
            hash(&json!({"initial-cluster": "t1-0=http://a:1,t1-1=http://b:1"}))
        );
        assert_ne!(before, hash(&json!({"quota-backend-bytes": 2})));
        assert_ne!(before, hash(&json!({"metrics": "extensive"})));
    }

    #[test]
    fn a_store_has_another_location_if_its_backups_may_be_others() {
        let location = |change: Value, secret| {
            let mut store = json!({"provider": "S3", "container": "bkp", "prefix": "p"});
            let changes = change.as_object().unwrap().clone();
            store.as_object_mut().unwrap().extend(changes);
            store_location(&serde_json::from_value(store).unwrap(), secret)
        };
        let before = location(json!({}), Some("keys"));
        assert_eq!(before.as_deref(), Some("S3 with Secret keys: bkp/p"));
        for same in [
            json!({"provider": "aws"}),
            json!({"prefix": "/p"}),
            json!({"immutability": {"retentionType": "bucket"}}),
        ] {
            assert_eq!(location(same, Some("keys")), before);
        }
        for other in [
            json!({"provider": "GCS"}),
            json!({"container": "other"}),
            json!({"prefix": "other"}),
            json!({"endpointOverride": "https://s3.example.org"}),
        ] {
            assert_ne!(location(other, Some("keys")), before);
        }
        assert_ne!(location(json!({}), Some("other")), before);
        assert_ne!(location(json!({}), None), before);
        assert_eq!(location(json!({"provider": ""}), None), None);
    }
}
