//! The StatefulSet that runs the old members, and the options that it gives to etcd. Pure.

mod options;

use std::{collections::BTreeMap, ops::Range, path::Path};

use api::{Namespaced as _, names};
use k8s_openapi::api::{
    apps::v1::{StatefulSet, StatefulSetSpec},
    core::v1::{Container, KeyToPath, PodSpec, ServiceAccount, Volume},
};
use kube::ResourceExt as _;
use serde_json::Value;

/// etcd's own default. Druid's is larger, and the members of a cluster must agree.
const DEFAULT_QUOTA: u64 = 2 << 30;
/// Bitnami's image starts etcd with one of these files, if it exists.
const BITNAMI_CONFIG_FILES: [&str; 2] = [
    "/opt/bitnami/etcd/conf/etcd.yaml",
    "/opt/bitnami/etcd/conf/etcd.conf.yml",
];

/// An object from which a pod gets variables or files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Secret(String),
    ConfigMap(String),
}

/// The keys and values of the holders that exist.
pub(super) type Contents = BTreeMap<Holder, BTreeMap<String, String>>;

#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) set: StatefulSet,
    /// The StatefulSet as the API server has it, with any fields that this druidctl doesn't know.
    pub(super) manifest: Value,
    pub(super) spec: StatefulSetSpec,
    pub(super) name: String,
    pub(super) namespace: String,
    /// The headless Service that gives the pods their names.
    pub(super) service: String,
    pub(super) container: Container,
    pub(super) pod: PodSpec,
    pub(super) service_account: Option<ServiceAccount>,
    /// The user may not read the ServiceAccount.
    pub(super) is_account_hidden: bool,
    /// The options in variables and flags that a configuration file makes etcd ignore.
    pub(super) overridden: Vec<String>,
    contents: Contents,
    /// By the names of etcd's flags. The variables of Bitnami's scripts are among them, like `root-password`.
    options: BTreeMap<String, String>,
}

impl Source {
    /// `None` if no container looks like etcd. The options are incomplete until [`Self::resolve`].
    pub(super) fn new(manifest: Value) -> Option<Self> {
        let set: StatefulSet = serde_json::from_value(manifest.clone()).ok()?;
        let spec = set.spec.clone()?;
        let pod = spec.template.spec.clone()?;
        let named = pod.containers.iter().find(|container| container.name == "etcd");
        let has_image = |container: &&Container| {
            container
                .image
                .as_ref()
                .is_some_and(|image| image.contains("etcd"))
        };
        Some(Self {
            name: set.name_any(),
            namespace: set.namespace_any(),
            service: spec.service_name.clone().unwrap_or_default(),
            container: named.or_else(|| pod.containers.iter().find(has_image))?.clone(),
            contents: Contents::new(),
            options: BTreeMap::new(),
            service_account: None,
            is_account_hidden: false,
            overridden: Vec::new(),
            set,
            manifest,
            spec,
            pod,
        })
    }

    /// The Secrets and ConfigMaps that etcd's container refers to.
    pub(super) fn holders(&self) -> Vec<Holder> {
        let mounted = self.container.volume_mounts.iter().flatten();
        let mounted = mounted
            .flat_map(|mount| self.volume(&mount.name))
            .map(|(holder, _)| holder);
        let of_variables = self.variables().filter_map(|(_, value)| Some(value.err()?.0));
        mounted
            .chain(of_variables)
            .chain(self.env_from().map(|(_, holder)| holder))
            .collect()
    }

    /// Reads the options as etcd does: flags win over variables, and a configuration file replaces both.
    pub(super) fn resolve(&mut self, contents: Contents) {
        self.contents = contents;
        let environment = self.environment();
        let expand = |text: &str| {
            environment.iter().fold(text.to_owned(), |text, (name, value)| {
                text.replace(&format!("$({name})"), value)
                    .replace(&format!("${{{name}}}"), value)
            })
        };
        let of_variables = |prefix| {
            let variables = environment.iter();
            variables
                .filter_map(move |(name, value)| Some((options::of_variable(name, prefix)?, value.clone())))
        };
        let plain = of_variables("ETCD_").filter(|(name, _)| !name.starts_with("cfg-"));
        let mut options: BTreeMap<_, _> = self.downward_options().chain(plain).chain(self.flags()).collect();
        let named = options.get("config-file").cloned();
        let mut files = named.as_deref().into_iter().chain(BITNAMI_CONFIG_FILES);
        if let Some(file) = files.find_map(|path| options::in_file(self.file(path)?)) {
            let is_read = |name: &str| {
                name.starts_with("root-password") || ["config-file", "disaster-recovery"].contains(&name)
            };
            self.overridden = options.keys().filter(|name| !is_read(name)).cloned().collect();
            options.retain(|name, _| is_read(name));
            options.extend(file);
        }
        options.extend(of_variables("ETCD_CFG_"));
        for (_, value) in options.iter_mut().filter(|(name, _)| *name != "root-password") {
            *value = expand(value);
        }
        self.options = options;
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// All options that have a value.
    pub(super) fn options(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.options.keys();
        names.filter_map(|name| Some((name.as_str(), self.option(name)?)))
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.option(name).is_some_and(is_true)
    }

    /// In bytes. `None` if a script computes it.
    pub(super) fn quota(&self) -> Option<u64> {
        let quota = self.option("quota-backend-bytes").filter(|quota| *quota != "0");
        quota.map_or(Some(DEFAULT_QUOTA), |quota| quota.parse().ok())
    }

    /// The command with the mounted scripts that it names. `None` if the container starts etcd, or its image does.
    pub(super) fn script(&self) -> Option<String> {
        let command = self.command();
        let first = command.first()?;
        if first.starts_with('-') || first.rsplit('/').next() == Some("etcd") {
            return None;
        }
        let mounted = |path: &str| self.file(path).filter(|text| text.starts_with("#!"));
        let parts = command.iter().map(|text| mounted(text).unwrap_or(text));
        Some(parts.collect::<Vec<_>>().join("\n"))
    }

    /// Whether the command or another variable has the value of this one.
    pub(super) fn refers_to(&self, variable: &str) -> bool {
        let values = self
            .variables()
            .filter_map(|(_, value)| value.ok().map(str::to_owned));
        let texts: Vec<_> = values.chain(self.command()).chain(self.script()).collect();
        let forms = [
            format!("$({variable})"),
            format!("${{{variable}"),
            format!("${variable}"),
        ];
        texts
            .iter()
            .any(|text| forms.iter().any(|form| text.contains(form)))
    }

    /// Whether the command, or an option, names a file in this folder, or Bitnami's image finds its configuration there.
    pub(super) fn reads_from(&self, folder: &str) -> bool {
        let folder = folder.trim_end_matches('/');
        let mut implicit = BITNAMI_CONFIG_FILES.into_iter();
        let command = self.command();
        let mut texts = self.options.values().chain(&command);
        texts.any(|text| text.contains(folder))
            || implicit.any(|path| path.starts_with(folder) && self.file(path).is_some())
    }

    /// The content of the file that an option names.
    pub(super) fn file_of(&self, option: &str) -> Option<&str> {
        self.file(self.option(option)?)
    }

    /// The content of a file in etcd's container, if it comes from a Secret or a ConfigMap.
    pub(super) fn file(&self, path: &str) -> Option<&str> {
        self.container.volume_mounts.iter().flatten().find_map(|mount| {
            let below = Path::new(path).strip_prefix(&mount.mount_path).ok()?;
            let wanted = Path::new(mount.sub_path.as_deref().unwrap_or_default()).join(below);
            self.volume(&mount.name).into_iter().find_map(|(holder, items)| {
                let key = match items {
                    Some(items) => &items.iter().find(|item| wanted == Path::new(&item.path))?.key,
                    None => wanted.components().as_path().to_str()?,
                };
                self.value(&holder, key)
            })
        })
    }

    /// The password of the user `root`, as Bitnami's chart passes it.
    pub(super) fn root_password(&self) -> Option<&str> {
        let of_file = self
            .file_of("root-password-file")
            .map(|text| text.trim_end_matches('\n'));
        of_file.or_else(|| self.option("root-password"))
    }

    /// The URL at which other pods reach the client port.
    fn client_url(&self) -> &str {
        let mut urls = self.option("listen-client-urls").unwrap_or_default().split(',');
        urls.find(|url| !is_loopback(url)).unwrap_or_default()
    }

    pub(super) fn client_port(&self) -> u16 {
        port(self.client_url()).unwrap_or(2379)
    }

    pub(super) fn has_client_tls(&self) -> bool {
        self.client_url().starts_with("https:")
    }

    /// The name that etcd's container gives to a port.
    pub(super) fn port_name(&self, number: u16) -> Option<&str> {
        let mut ports = self.container.ports.iter().flatten();
        ports
            .find(|port| port.container_port == i32::from(number))?
            .name
            .as_deref()
    }

    pub(super) fn pod_labels(&self) -> BTreeMap<String, String> {
        let metadata = self.spec.template.metadata.as_ref();
        metadata
            .and_then(|metadata| metadata.labels.clone())
            .unwrap_or_default()
    }

    /// The ordinals of the pods that are to run.
    pub(super) fn ordinals(&self) -> Range<u32> {
        let start = self
            .spec
            .ordinals
            .as_ref()
            .and_then(|ordinals| ordinals.start)
            .unwrap_or(0);
        start.unsigned_abs()..(start + self.spec.replicas.unwrap_or(1)).unsigned_abs()
    }

    pub(super) fn pod_name(&self, ordinal: u32) -> String {
        names::pod(&self.name, ordinal)
    }

    /// The ordinal of the pod whose name in DNS a URL has.
    pub(super) fn ordinal_at(&self, url: &str) -> Option<u32> {
        let mut parts = host(url).split('.');
        let ordinal = names::ordinal(&self.name, None, parts.next()?)?;
        (parts.next()? == self.service && parts.next().is_none_or(|part| part == self.namespace))
            .then_some(ordinal)
    }

    fn value(&self, holder: &Holder, key: &str) -> Option<&str> {
        self.contents.get(holder)?.get(key).map(String::as_str)
    }

    /// The holders in a volume, each with the keys that it is limited to.
    fn volume(&self, name: &str) -> Vec<(Holder, Option<&[KeyToPath]>)> {
        let mut volumes = self.pod.volumes.iter().flatten();
        let Some(Volume {
            secret,
            config_map,
            projected,
            ..
        }) = volumes.find(|volume| volume.name == name)
        else {
            return Vec::new();
        };
        let parts = || {
            projected
                .iter()
                .flat_map(|projected| projected.sources.iter().flatten())
        };
        let secrets = secret
            .iter()
            .filter_map(|one| Some((one.secret_name.as_ref()?, &one.items)));
        let secrets = secrets.chain(
            parts()
                .filter_map(|part| part.secret.as_ref())
                .map(|one| (&one.name, &one.items)),
        );
        let maps = config_map.iter().map(|one| (&one.name, &one.items));
        let maps = maps.chain(
            parts()
                .filter_map(|part| part.config_map.as_ref())
                .map(|one| (&one.name, &one.items)),
        );
        let secrets = secrets.map(|(name, items)| (Holder::Secret(name.clone()), items.as_deref()));
        secrets
            .chain(maps.map(|(name, items)| (Holder::ConfigMap(name.clone()), items.as_deref())))
            .collect()
    }

    /// The holders of `envFrom`, each with the prefix of its variables.
    fn env_from(&self) -> impl Iterator<Item = (&str, Holder)> {
        self.container.env_from.iter().flatten().filter_map(|from| {
            let secret = from
                .secret_ref
                .as_ref()
                .map(|one| Holder::Secret(one.name.clone()));
            let map = from
                .config_map_ref
                .as_ref()
                .map(|one| Holder::ConfigMap(one.name.clone()));
            Some((from.prefix.as_deref().unwrap_or_default(), secret.or(map)?))
        })
    }

    /// The variables of `env`, each with its value, or else with the place of that.
    fn variables(&self) -> impl Iterator<Item = (&str, Result<&str, (Holder, &str)>)> {
        self.container.env.iter().flatten().filter_map(|variable| {
            let Some(from) = &variable.value_from else {
                return Some((variable.name.as_str(), Ok(variable.value.as_deref()?)));
            };
            let secret = from
                .secret_key_ref
                .as_ref()
                .map(|one| (Holder::Secret(one.name.clone()), one.key.as_str()));
            let map = from
                .config_map_key_ref
                .as_ref()
                .map(|one| (Holder::ConfigMap(one.name.clone()), one.key.as_str()));
            Some((variable.name.as_str(), Err(secret.or(map)?)))
        })
    }

    /// The variables whose values are the same in all pods.
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        let whole = self.env_from().flat_map(|(prefix, holder)| {
            let entries = self.contents.get(&holder).into_iter().flatten();
            entries.map(move |(key, value)| (format!("{prefix}{key}"), value.clone()))
        });
        let single = self.variables().filter_map(|(name, value)| {
            let value = value.map_or_else(|(holder, key)| self.value(&holder, key), Some)?;
            Some((name.to_owned(), value.to_owned()))
        });
        whole.chain(single).collect()
    }

    /// The options in variables that Kubernetes fills for each pod. A reference to the variable stands for the value.
    fn downward_options(&self) -> impl Iterator<Item = (String, String)> {
        self.container.env.iter().flatten().filter_map(|variable| {
            let from = variable.value_from.as_ref()?;
            let option = options::of_variable(&variable.name, "ETCD_")?;
            (from.secret_key_ref.is_none() && from.config_map_key_ref.is_none())
                .then(|| (option, format!("$({})", variable.name)))
        })
    }

    fn command(&self) -> Vec<String> {
        let parts = self.container.command.iter().chain(&self.container.args);
        parts.flatten().cloned().collect()
    }

    fn flags(&self) -> options::Found {
        match self.script() {
            Some(script) => options::in_script(&script),
            None => options::in_arguments(&self.command()),
        }
    }
}

/// As Go's flags and Bitnami's scripts read a switch.
pub(super) fn is_true(value: &str) -> bool {
    ["1", "t", "true", "yes"].contains(&value.to_lowercase().as_str())
}

pub(super) fn is_loopback(url: &str) -> bool {
    ["localhost", "127.0.0.1", "[::1]"].contains(&host(url)) || url.starts_with("unix")
}

pub(super) fn host(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

pub(super) fn port(url: &str) -> Option<u16> {
    url.rsplit(':').next()?.parse().ok()
}
