//! Finds the API server, the user and the proxy by the rules of kubectl.
//!
//! kube 5.0 has other rules: it fails if a file in `KUBECONFIG` is missing, takes an empty name for a choice, turns to the
//! pod's own cluster after any error, and compares `NO_PROXY` with the address of the proxy instead of the server's.

mod overrides;
#[cfg(test)]
mod tests;

use std::{env, path::PathBuf};

use go_net::proxy::Proxies;
use kube::{
    Config,
    config::{
        Context, InClusterError, Kubeconfig, KubeconfigError, NamedAuthInfo, NamedCluster, NamedContext,
    },
};

pub use self::overrides::Overrides;
use self::overrides::given;

/// Why it isn't known which API server to ask, or as whom.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: {cause}", path.display())]
    File {
        path: PathBuf,
        cause: Box<KubeconfigError>,
    },
    #[error("the kubeconfig has no {kind} {name:?}")]
    NotFound { kind: &'static str, name: String },
    #[error("no kubeconfig specifies an API server: set KUBECONFIG, or choose a context")]
    NoServer,
    #[error("no kubeconfig specifies an API server, and the pod's ServiceAccount can't be used: {0}")]
    InCluster(InClusterError),
    #[error(transparent)]
    Invalid(#[from] KubeconfigError),
}

/// The current context of the kubeconfig, or else the pod's own cluster, which is never reached through a proxy.
pub fn infer() -> Result<Config, ConfigError> {
    load(&Overrides::default())
}

/// What [`infer`] finds, changed by the flags of a command.
pub fn load(overrides: &Overrides) -> Result<Config, ConfigError> {
    let list = env::var_os("KUBECONFIG").filter(|list| !list.is_empty());
    let kubeconfig = match (given(overrides.kubeconfig.as_ref()), list) {
        (Some(file), _) => read(file.into())?,
        (None, Some(list)) => merge(env::split_paths(&list), is_in_pod())?,
        // The user of a container may have a home that it can't enter.
        (None, None) => merge(
            env::home_dir()
                .map(|home| home.join(".kube/config"))
                .filter(|file| file.exists()),
            is_in_pod(),
        )?,
    };
    resolve(&kubeconfig, overrides, &Proxies::new(|name| env::var(name).ok()))
}

fn is_in_pod() -> bool {
    env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// What kubectl takes in a pod if the context names no namespace.
fn namespace_of_pod() -> Option<String> {
    let of_account = Config::incluster().ok()?.default_namespace;
    given(env::var("POD_NAMESPACE").ok().as_ref()).or(Some(of_account))
}

/// Skips missing files. The first file that has a name, or a current context, wins. In a pod, folders and paths that can't
/// be entered count as missing: an image or an optional volume may leave them, and the pod has its own cluster.
fn merge(files: impl IntoIterator<Item = PathBuf>, is_in_pod: bool) -> Result<Kubeconfig, ConfigError> {
    files
        .into_iter()
        .filter(|file| {
            if is_in_pod {
                file.exists() && !file.is_dir()
            } else {
                file.try_exists().unwrap_or(true)
            }
        })
        .try_fold(Kubeconfig::default(), |merged, file| {
            Ok(merged.merge(read(file)?)?)
        })
}

fn read(path: PathBuf) -> Result<Kubeconfig, ConfigError> {
    let file = Kubeconfig::read_from(&path).map_err(|cause| ConfigError::File {
        path,
        cause: Box::new(cause),
    })?;
    Ok(Kubeconfig {
        current_context: given(file.current_context.as_ref()),
        kind: given(file.kind.as_ref()),
        api_version: given(file.api_version.as_ref()),
        ..file
    })
}

fn resolve(all: &Kubeconfig, overrides: &Overrides, proxies: &Proxies) -> Result<Config, ConfigError> {
    let name = given(overrides.context.as_ref()).or_else(|| all.current_context.clone());
    let context = entry("context", name, &all.contexts, |entry| &entry.name)?
        .context
        .unwrap_or_default();
    let name = given(overrides.cluster.as_ref()).or_else(|| given(Some(&context.cluster)));
    let mut cluster = entry("cluster", name, &all.clusters, |entry| &entry.name)?
        .cluster
        .unwrap_or_default();
    // A context may name a user that doesn't exist, and is anonymous then.
    let known = context
        .user
        .filter(|name| all.auth_infos.iter().any(|entry| entry.name == *name));
    let name = given(overrides.user.as_ref()).or(known);
    let auth_info = entry("user", name, &all.auth_infos, |entry| &entry.name)?.auth_info;
    overrides.apply_to_cluster(&mut cluster);

    let mut config = if cluster.server.is_some() {
        let proxy = given(cluster.proxy_url.as_ref());
        // kube gets only the chosen entries, each under the empty name.
        let context = Some(Context {
            user: Some(String::new()),
            ..Context::default()
        });
        let mut config = Config::try_from(Kubeconfig {
            current_context: Some(String::new()),
            contexts: vec![NamedContext {
                context,
                ..NamedContext::default()
            }],
            clusters: vec![NamedCluster {
                cluster: Some(cluster),
                ..NamedCluster::default()
            }],
            auth_infos: vec![NamedAuthInfo {
                auth_info,
                ..NamedAuthInfo::default()
            }],
            ..Kubeconfig::default()
        })?;
        let proxy = proxy.or_else(|| proxies.for_url(&config.cluster_url));
        config.proxy_url = proxy
            .map(|url| url.parse())
            .transpose()
            .map_err(KubeconfigError::ParseProxyUrl)?;
        config
    } else if auth_info.is_none() && is_in_pod() {
        Config::incluster().map_err(ConfigError::InCluster)?
    } else {
        return Err(ConfigError::NoServer);
    };
    overrides.apply_to_user(&mut config.auth_info);
    if let Some(namespace) = given(context.namespace.as_ref()).or_else(namespace_of_pod) {
        config.default_namespace = namespace;
    }
    Ok(config)
}

/// The entry with this name, or an empty one if no name is given.
fn entry<T: Clone + Default>(
    kind: &'static str,
    name: Option<String>,
    entries: &[T],
    name_of: fn(&T) -> &String,
) -> Result<T, ConfigError> {
    let Some(name) = name else {
        return Ok(T::default());
    };
    let found = entries.iter().find(|entry| *name_of(entry) == name);
    found.cloned().ok_or(ConfigError::NotFound { kind, name })
}
