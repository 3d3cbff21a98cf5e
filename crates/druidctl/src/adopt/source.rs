//! The StatefulSet that runs the old members, and the options that it gives to etcd. Pure.

use std::{collections::BTreeMap, ops::Range, path::Path};

use api::{Namespaced as _, names};
use k8s_openapi::api::{
    apps::v1::{StatefulSet, StatefulSetSpec},
    core::v1::{Container, KeyToPath, PodSpec, Volume},
};
use kube::ResourceExt as _;
use serde_json::{Map, Value};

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
    pub(super) spec: StatefulSetSpec,
    pub(super) name: String,
    pub(super) namespace: String,
    /// The headless Service that gives the pods their names.
    pub(super) service: String,
    pub(super) container: Container,
    pod: PodSpec,
    contents: Contents,
    /// By the names of etcd's flags. The variables of Bitnami's scripts are among them, like `root-password`.
    options: BTreeMap<String, String>,
}

impl Source {
    /// `None` if no container looks like etcd. The options are incomplete until [`Self::resolve`].
    pub(super) fn new(set: StatefulSet) -> Option<Self> {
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
            set,
            spec,
            pod,
        })
    }

    /// All that etcd's container refers to.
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
            environment.iter().filter_map(move |(name, value)| {
                Some((
                    name.strip_prefix::<&str>(prefix)?
                        .to_lowercase()
                        .replace('_', "-"),
                    value.clone(),
                ))
            })
        };
        let mut options: BTreeMap<_, _> = of_variables("ETCD_").chain(self.flags()).collect();
        let named = options.get("config-file").cloned();
        let mut files = named.as_deref().into_iter().chain(BITNAMI_CONFIG_FILES);
        if let Some(file) = files.find_map(|path| options_in(self.file(path)?)) {
            options.retain(|name, _| name.starts_with("root-password") || name == "disaster-recovery");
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

    pub(super) fn is_on(&self, name: &str) -> bool {
        matches!(self.option(name), Some("true" | "yes" | "1"))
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
        urls.find(|url| !["localhost", "127.0.0.1"].contains(&host(url)))
            .unwrap_or_default()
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

    /// From version 11 on, each upgrade of Bitnami's chart calls the pods by name, and removes all other members.
    pub(super) fn has_upgrade_hook(&self) -> bool {
        let chart = self.set.labels().get("helm.sh/chart");
        let major = chart.and_then(|chart| {
            chart
                .strip_prefix("etcd-")?
                .split('.')
                .next()?
                .parse::<u32>()
                .ok()
        });
        major >= Some(11)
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

    fn environment(&self) -> BTreeMap<String, String> {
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

    /// The flags in the command, also within a script for a shell, and in a mounted script that it names. Comments don't count.
    fn flags(&self) -> Vec<(String, String)> {
        let arguments = self
            .container
            .command
            .iter()
            .chain(&self.container.args)
            .flatten();
        let script = |path: &str| self.file(path).filter(|text| text.starts_with("#!"));
        let lines = arguments.flat_map(|text| script(text).unwrap_or(text).lines());
        let words = lines.flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')));
        let mut words = words
            .map(|word| word.replace(['"', '\'', '\\', ';'], ""))
            .filter(|word| !word.is_empty())
            .peekable();
        let mut flags = Vec::new();
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix("--") else {
                continue;
            };
            flags.push(if let Some((name, value)) = flag.split_once('=') {
                (name.to_owned(), value.to_owned())
            } else {
                let value = words.next_if(|next| !next.starts_with("--"));
                (flag.to_owned(), value.unwrap_or_else(|| "true".to_owned()))
            });
        }
        flags
    }
}

/// The options in a configuration file of etcd, by the names of their flags.
fn options_in(file: &str) -> Option<Vec<(String, String)>> {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Array(all) => all.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    let mut options = Vec::new();
    for (name, value) in serde_saphyr::from_str::<Map<String, Value>>(file).ok()? {
        let prefix = if name == "peer-transport-security" {
            "peer-"
        } else {
            ""
        };
        match &value {
            Value::Object(section) => options.extend(
                section
                    .iter()
                    .map(|(name, value)| (format!("{prefix}{name}"), text(value))),
            ),
            _ => options.push((name, text(&value))),
        }
    }
    Some(options)
}

pub(super) fn host(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

pub(super) fn port(url: &str) -> Option<u16> {
    url.rsplit(':').next()?.parse().ok()
}
