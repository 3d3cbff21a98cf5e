//! What a pod needs to use an object store: volumes, mounts and environment, by provider. Used for the
//! members' pods and for the Jobs that work on backups; pure. The variables are those that the snapstore
//! crate reads.

use api::{
    steward::STORE_SECRET_ENV,
    v1alpha1::{EncryptionSpec, SigningSpec, StoreProvider, StoreSpec, UnknownStoreProvider},
};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, HostPathVolumeSource, ResourceRequirements, SecretKeySelector,
    SecretVolumeSource, Volume, VolumeMount,
};

use crate::pod::{USER, env_var, literal, restricted_container};

/// The folder of the node with the buckets of provider Local, unless the store's Secret names another one.
const LOCAL_BUCKETS: &str = "/etc/gardener/local-backupbuckets";
/// Home of the user that the steward runs as.
const HOME: &str = "/home/nonroot";
/// Where the container of a Local store is mounted that is copied from.
pub const LOCAL_SOURCE: &str = "/var/source-backups";
/// Names the folder of [`StoreMounts::of_encryption`].
pub const ENCRYPTION_FLAG: &str = "--encryption-keys=/var/etcd-encryption-keys";
const CREDENTIALS_MODE: i32 = 0o640;

/// Which of a pod's stores this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRole {
    /// Where snapshots are written to, or where a copy is written to.
    Primary,
    /// Where a second copy of the snapshots is kept.
    Secondary,
    /// Where a copy, or the first data of an Etcd, is read from.
    Source,
}

impl StoreRole {
    fn env_prefix(self) -> &'static str {
        match self {
            Self::Primary => "",
            Self::Secondary => "SECONDARY_",
            Self::Source => "SOURCE_",
        }
    }

    /// What the names of flags, volumes and folders below /var begin with.
    pub(crate) fn name_prefix(self) -> &'static str {
        match self {
            Self::Primary => "",
            Self::Secondary => "secondary-",
            Self::Source => "source-",
        }
    }
}

/// What a container needs to use object stores.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoreMounts {
    /// Volumes of the pod.
    pub volumes: Vec<Volume>,
    /// Mounts of the container.
    pub mounts: Vec<VolumeMount>,
    /// Environment of the container.
    pub env: Vec<EnvVar>,
    /// Folders of Local stores in the container. The kubelet creates them owned by root.
    pub local_folders: Vec<String>,
}

impl StoreMounts {
    /// For one store; empty when none is configured. `host_path` is the folder in the Secret of a Local
    /// store.
    pub fn of_store(
        store: &StoreSpec,
        role: StoreRole,
        host_path: Option<&str>,
    ) -> Result<Self, UnknownStoreProvider> {
        let mut mounts = Self::default();
        let Some(provider) = store.provider()? else {
            return Ok(mounts);
        };
        let container = store.container().unwrap_or_default();
        mounts.set_env(role, "STORAGE_CONTAINER", container);
        match (provider, store.secret_name()) {
            (StoreProvider::Local, _) => mounts.add_local_folder(role, container, host_path),
            // Without a Secret the store is used with the identity that the cloud gives to the pod.
            (_, None) => {}
            (StoreProvider::Ecs, Some(secret)) => mounts.env.extend(
                [
                    ("ECS_ENDPOINT", "endpoint"),
                    ("ECS_ACCESS_KEY_ID", "accessKeyID"),
                    ("ECS_SECRET_ACCESS_KEY", "secretAccessKey"),
                ]
                .map(|(name, key)| env_var_from_secret(role, name, secret, key)),
            ),
            (StoreProvider::Gcs, Some(secret)) => {
                let volume = format!("{}etcd-backup-secret", role.name_prefix());
                let folder = format!("/var/.{}gcp", role.name_prefix());
                mounts.add_secret(secret, &volume, &folder);
                let file = format!("{folder}/serviceaccount.json");
                mounts.set_env(role, "GOOGLE_APPLICATION_CREDENTIALS", &file);
            }
            (StoreProvider::S3, Some(secret)) => mounts.add_credentials(role, secret, "AWS"),
            (StoreProvider::Abs, Some(secret)) => mounts.add_credentials(role, secret, "AZURE"),
            (StoreProvider::Swift, Some(secret)) => mounts.add_credentials(role, secret, "OPENSTACK"),
            (StoreProvider::Oss, Some(secret)) => mounts.add_credentials(role, secret, "ALICLOUD"),
            (StoreProvider::Ocs, Some(secret)) => mounts.add_credentials(role, secret, "OPENSHIFT"),
        }
        if let Some(secret) = store.secret_name() {
            mounts.set_env(role, STORE_SECRET_ENV, secret);
        }
        Ok(mounts)
    }

    /// For the keys that sign snapshots, and the policy for signatures.
    pub fn of_signing(spec: &SigningSpec) -> Self {
        Self::of_signing_as(spec, StoreRole::Primary)
    }

    /// For the keys that sign the snapshots of the store with this role.
    pub fn of_signing_as(spec: &SigningSpec, role: StoreRole) -> Self {
        let mut mounts = Self::default();
        if let Some(secret) = spec.secret_name() {
            let folder = format!("/var/{}etcd-signing-keys", role.name_prefix());
            mounts.add_secret(secret, &format!("{}signing-keys", role.name_prefix()), &folder);
            mounts.set_env(role, "SNAPSHOT_SIGNING_KEYS", &folder);
        }
        if let Some(policy) = &spec.policy {
            mounts.set_env(role, "SNAPSHOT_SIGNATURES", policy.as_str());
        }
        mounts
    }

    /// For the keys that encrypt the snapshots of the store with this role.
    pub fn of_encryption(spec: &EncryptionSpec, role: StoreRole) -> Self {
        let (mut mounts, prefix) = (Self::default(), role.name_prefix());
        let folder = format!("/var/{prefix}etcd-encryption-keys");
        mounts.add_secret(spec.secret_name(), &format!("{prefix}encryption-keys"), &folder);
        mounts.set_env(role, "SNAPSHOT_ENCRYPTION_KEYS", &folder);
        mounts
    }

    /// Lets the pod start while a Secret, or a key in it, is missing.
    #[must_use]
    pub fn with_optional_secrets(mut self) -> Self {
        for secret in self
            .volumes
            .iter_mut()
            .filter_map(|volume| volume.secret.as_mut())
        {
            secret.optional = Some(true);
        }
        let sources = self
            .env
            .iter_mut()
            .filter_map(|variable| variable.value_from.as_mut());
        for key in sources.filter_map(|source| source.secret_key_ref.as_mut()) {
            key.optional = Some(true);
        }
        self
    }

    /// Lets the pod change nothing in a Local store, even the owner of its folder.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.local_folders.clear();
        for mount in &mut self.mounts {
            mount.read_only = Some(true);
        }
        self
    }

    /// Adds the mounts of another store.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.volumes.extend(other.volumes);
        self.mounts.extend(other.mounts);
        self.local_folders.extend(other.local_folders);
        for variable in other.env {
            // Two Local stores both set HOME.
            if !self.env.iter().any(|present| present.name == variable.name) {
                self.env.push(variable);
            }
        }
        self
    }

    /// The init container that gives the folders of Local stores to the steward's user. `None` if there are none.
    pub fn change_owner(&self, image: &str, resources: ResourceRequirements) -> Option<Container> {
        if self.local_folders.is_empty() {
            return None;
        }
        let mut args = vec!["own".to_owned()];
        args.extend(self.local_folders.iter().map(|folder| literal(folder)));
        args.push(format!("--user={USER}"));
        let mut container = Container {
            args: Some(args),
            volume_mounts: Some(self.mounts.clone()),
            resources: Some(resources),
            ..restricted_container(api::names::CHOWN_CONTAINER, image, true)
        };
        let security = container.security_context.get_or_insert_default();
        security.run_as_user = Some(0);
        security.capabilities.get_or_insert_default().add =
            Some(vec!["CHOWN".to_owned(), "DAC_OVERRIDE".to_owned()]);
        Some(container)
    }

    /// A folder of the node, where etcd-druid mounts it too.
    fn add_local_folder(&mut self, role: StoreRole, container: &str, host_path: Option<&str>) {
        let name = format!("{}local-backup", role.name_prefix());
        let buckets = host_path.unwrap_or(LOCAL_BUCKETS).trim_end_matches('/');
        let folder = match role {
            StoreRole::Primary | StoreRole::Secondary => format!("{HOME}/{container}"),
            // The target may have a container of the same name.
            StoreRole::Source => LOCAL_SOURCE.to_owned(),
        };
        self.volumes.push(Volume {
            name: name.clone(),
            host_path: Some(HostPathVolumeSource {
                path: format!("{buckets}/{container}"),
                type_: Some("DirectoryOrCreate".to_owned()),
            }),
            ..Volume::default()
        });
        self.mounts.push(VolumeMount {
            name,
            mount_path: folder.clone(),
            ..VolumeMount::default()
        });
        self.env.push(env_var("HOME", HOME));
        self.local_folders.push(folder);
    }

    /// A Secret as a folder of files, and the variable `<cloud>_APPLICATION_CREDENTIALS` that names the
    /// folder.
    fn add_credentials(&mut self, role: StoreRole, secret: &str, cloud: &str) {
        let volume = format!("{}etcd-backup-secret", role.name_prefix());
        let folder = format!("/var/{}etcd-backup", role.name_prefix());
        self.add_secret(secret, &volume, &folder);
        self.set_env(role, &format!("{cloud}_APPLICATION_CREDENTIALS"), &folder);
    }

    pub(crate) fn add_secret(&mut self, secret: &str, volume: &str, folder: &str) {
        self.volumes.push(Volume {
            name: volume.to_owned(),
            secret: Some(SecretVolumeSource {
                secret_name: Some(secret.to_owned()),
                default_mode: Some(CREDENTIALS_MODE),
                ..SecretVolumeSource::default()
            }),
            ..Volume::default()
        });
        self.mounts.push(VolumeMount {
            name: volume.to_owned(),
            mount_path: folder.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    }

    fn set_env(&mut self, role: StoreRole, name: &str, value: &str) {
        self.env
            .push(env_var(&format!("{}{name}", role.env_prefix()), &literal(value)));
    }
}

fn env_var_from_secret(role: StoreRole, name: &str, secret: &str, key: &str) -> EnvVar {
    EnvVar {
        name: format!("{}{name}", role.env_prefix()),
        value_from: Some(EnvVarSource {
            secret_key_ref: Some(SecretKeySelector {
                name: secret.to_owned(),
                key: key.to_owned(),
                optional: None,
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn store(provider: &str, secret: Option<&str>) -> StoreSpec {
        let secret = secret.map_or(
            serde_json::Value::Null,
            |name| serde_json::json!({"name": name, "namespace": "x"}),
        );
        serde_json::from_value(serde_json::json!({
            "provider": provider, "container": "bkp", "prefix": "p", "secretRef": secret,
        }))
        .unwrap()
    }

    fn env(mounts: &StoreMounts) -> Vec<(String, String)> {
        mounts
            .env
            .iter()
            .filter_map(|env| Some((env.name.clone(), env.value.clone()?)))
            .collect()
    }

    #[test]
    fn credentials_are_where_etcd_backup_restore_expects_them() {
        let s3 = StoreMounts::of_store(&store("aws", Some("keys")), StoreRole::Primary, None).unwrap();
        assert!(env(&s3).contains(&("AWS_APPLICATION_CREDENTIALS".into(), "/var/etcd-backup".into())));
        let gcs = StoreMounts::of_store(&store("gcp", Some("keys")), StoreRole::Source, None).unwrap();
        let variable = "SOURCE_GOOGLE_APPLICATION_CREDENTIALS";
        assert!(env(&gcs).contains(&(variable.into(), "/var/.source-gcp/serviceaccount.json".into())));
        let ecs = StoreMounts::of_store(&store("dell", Some("keys")), StoreRole::Primary, None).unwrap();
        assert_eq!((ecs.volumes.len(), ecs.env.len()), (0, 5));
    }

    /// With workload identity there is no Secret, and a mount of it would keep the pod from starting.
    #[test]
    fn without_a_secret_nothing_is_mounted() {
        let s3 = StoreMounts::of_store(&store("S3", None), StoreRole::Primary, None).unwrap();
        assert_eq!(s3.volumes, []);
        assert_eq!(env(&s3), [("STORAGE_CONTAINER".to_owned(), "bkp".to_owned())]);
    }

    #[test]
    fn a_local_store_is_a_folder_of_the_node() {
        let local = StoreMounts::of_store(&store("Local", None), StoreRole::Primary, Some("/data/")).unwrap();
        let path = &local.volumes[0].host_path.as_ref().unwrap().path;
        assert_eq!(
            (path.as_str(), local.local_folders.as_slice()),
            ("/data/bkp", ["/home/nonroot/bkp".to_owned()].as_slice())
        );
        let unknown = StoreMounts::of_store(&store("tape", None), StoreRole::Primary, None);
        assert_eq!(unknown, Err(UnknownStoreProvider("tape".to_owned())));
    }

    #[test]
    fn mounts_signing_keys_and_sets_the_policy() {
        let spec = |value| serde_json::from_value::<SigningSpec>(value).unwrap();
        let with_keys = StoreMounts::of_signing(&spec(serde_json::json!({"secretRef": {"name": "keys"}})));
        assert_eq!(
            with_keys.volumes[0]
                .secret
                .as_ref()
                .unwrap()
                .secret_name
                .as_deref(),
            Some("keys")
        );
        assert_eq!(
            env(&with_keys),
            [(
                "SNAPSHOT_SIGNING_KEYS".to_owned(),
                with_keys.mounts[0].mount_path.clone()
            )]
        );
        let without = StoreMounts::of_signing(&spec(serde_json::json!({"policy": "Ignore"})));
        assert_eq!(without.volumes, []);
        assert_eq!(
            env(&without),
            [("SNAPSHOT_SIGNATURES".to_owned(), "Ignore".to_owned())]
        );
    }

    #[test]
    fn two_stores_have_their_own_credentials() {
        let one = StoreMounts::of_store(&store("Local", None), StoreRole::Primary, Some("/data")).unwrap();
        let both =
            one.and(StoreMounts::of_store(&store("S3", Some("keys")), StoreRole::Secondary, None).unwrap());
        assert_eq!((both.volumes.len(), both.local_folders.len()), (2, 1));
        let env = env(&both);
        for (name, value) in [
            ("STORAGE_CONTAINER", "bkp"),
            ("SECONDARY_STORAGE_CONTAINER", "bkp"),
            ("SECONDARY_STORE_SECRET", "keys"),
            (
                "SECONDARY_AWS_APPLICATION_CREDENTIALS",
                "/var/secondary-etcd-backup",
            ),
        ] {
            assert!(env.contains(&(name.into(), value.into())), "{name} in {env:?}");
        }
        let mut other = store("Local", None);
        other.container = Some("other".to_owned());
        let local = || StoreMounts::of_store(&store("Local", None), StoreRole::Primary, None).unwrap();
        let two = local().and(StoreMounts::of_store(&other, StoreRole::Secondary, None).unwrap());
        let homes = two.env.iter().filter(|variable| variable.name == "HOME").count();
        assert_eq!((two.local_folders.len(), homes), (2, 1));
    }

    /// The mounted folder is the one that the steward looks for, and that of etcd-druid.
    #[test]
    fn a_local_store_without_a_name_is_the_default_folder() {
        let mut unnamed = store("Local", None);
        unnamed.container = None;
        let local = StoreMounts::of_store(&unnamed, StoreRole::Primary, None).unwrap();
        let path = &local.volumes[0].host_path.as_ref().unwrap().path;
        assert_eq!(path, "/etc/gardener/local-backupbuckets/default.bkp");
        assert_eq!(local.mounts[0].mount_path, "/home/nonroot/default.bkp");
        assert!(env(&local).contains(&("STORAGE_CONTAINER".into(), unnamed.container().unwrap().into())));
    }

    /// The environment as the kubelet sets it, with `https://x` for each key of a Secret.
    fn environment(mounts: &StoreMounts) -> snapstore::Environment {
        let value = |variable: &EnvVar| variable.value.clone().unwrap_or_else(|| "https://x".to_owned());
        mounts
            .env
            .iter()
            .map(|variable| (variable.name.clone(), value(variable)))
            .collect()
    }

    fn open(
        provider: &str,
        role: (StoreRole, snapstore::StoreRole),
    ) -> (StoreMounts, Option<snapstore::Error>) {
        let mounts = StoreMounts::of_store(&store(provider, Some("keys")), role.0, None).unwrap();
        let config = snapstore::StoreConfig {
            role: role.1,
            environment: environment(&mounts),
            ..snapstore::StoreConfig::new(provider.parse().unwrap(), "", "p")
        };
        let store = config.open_without_manifests().unwrap();
        // Missing credentials are reported at the first use, before any request.
        let error = store.list().now_or_never().and_then(Result::err);
        (mounts, error)
    }

    /// The Secret isn't mounted here, so the store's error names the folder where it looked for the
    /// credentials.
    #[tokio::test]
    async fn the_steward_reads_the_variables_that_are_set() {
        let roles = [
            (StoreRole::Primary, snapstore::StoreRole::Primary),
            (StoreRole::Secondary, snapstore::StoreRole::Secondary),
            (StoreRole::Source, snapstore::StoreRole::Source),
        ];
        for role in roles {
            for provider in ["S3", "ABS", "GCS", "Swift", "OSS", "OCS"] {
                let (mounts, error) = open(provider, role);
                let (error, folder) = (error.unwrap().to_string(), &mounts.mounts[0].mount_path);
                assert!(error.contains(folder.as_str()), "{provider} {role:?}: {error}");
            }
            let (_, error) = open("ECS", role);
            assert!(error.is_none(), "{role:?}: {error:?}");
        }
        let spec = serde_json::json!({"secretRef": {"name": "keys"}, "policy": "IfPresent"});
        let mounts = StoreMounts::of_signing(&serde_json::from_value(spec).unwrap());
        let signing = snapstore::manifest::Signing::from_env(&environment(&mounts)).unwrap();
        assert_eq!(signing.keys, Some("/var/etcd-signing-keys".into()));
        assert_eq!(
            signing.signatures,
            Some(snapstore::manifest::SignaturePolicy::IfPresent)
        );
    }
}
