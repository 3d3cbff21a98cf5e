//! Finds the API server, and the proxy for it, as kubectl does. kube 5.0 compares `NO_PROXY` with the address of the proxy
//! instead of the server's, so its choice is replaced.

use go_net::proxy::Proxies;
use kube::{
    Config,
    config::{InferConfigError, KubeConfigOptions, Kubeconfig, KubeconfigError},
};

/// The current context of the kubeconfig, or else the pod's own cluster, which is never reached through a proxy.
pub async fn infer() -> Result<Config, InferConfigError> {
    if let Ok(kubeconfig) = Kubeconfig::read()
        && let Ok(config) = from_kubeconfig(kubeconfig, None).await
    {
        return Ok(config);
    }
    Config::infer().await
}

/// A context of a kubeconfig, by default the current one.
pub async fn from_kubeconfig(
    kubeconfig: Kubeconfig,
    context: Option<String>,
) -> Result<Config, KubeconfigError> {
    load(
        kubeconfig,
        context,
        &Proxies::new(|name| std::env::var(name).ok()),
    )
    .await
}

async fn load(
    kubeconfig: Kubeconfig,
    context: Option<String>,
    proxies: &Proxies,
) -> Result<Config, KubeconfigError> {
    let configured = configured_proxy(&kubeconfig, context.as_deref());
    let options = KubeConfigOptions {
        context,
        ..KubeConfigOptions::default()
    };
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    let proxy = configured.or_else(|| proxies.for_url(&config.cluster_url));
    config.proxy_url = proxy
        .map(|url| url.parse())
        .transpose()
        .map_err(KubeconfigError::ParseProxyUrl)?;
    Ok(config)
}

/// The cluster's `proxy-url`, which no variable overrides.
fn configured_proxy(kubeconfig: &Kubeconfig, context: Option<&str>) -> Option<String> {
    let name = context.or(kubeconfig.current_context.as_deref())?;
    let context = kubeconfig.contexts.iter().find(|context| context.name == name)?;
    let name = &context.context.as_ref()?.cluster;
    let cluster = kubeconfig.clusters.iter().find(|cluster| cluster.name == *name)?;
    cluster
        .cluster
        .as_ref()?
        .proxy_url
        .clone()
        .filter(|url| !url.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KUBECONFIG: &str = "
current-context: plain
contexts:
- {name: plain, context: {cluster: plain}}
- {name: tunnel, context: {cluster: tunnel}}
clusters:
- {name: plain, cluster: {server: 'https://api.test:6443'}}
- {name: tunnel, cluster: {server: 'https://api.test:6443', proxy-url: 'socks5://tunnel.test'}}
";

    #[tokio::test]
    async fn no_proxy_is_compared_with_the_server() {
        for (context, no_proxy, expected) in [
            (None, "api.test", None),
            (None, "proxy.test", Some("proxy.test")),
            (Some("tunnel"), "*", Some("tunnel.test")),
        ] {
            let proxies = Proxies::new(|name| (name == "NO_PROXY").then(|| no_proxy.to_owned()))
                .with_default(Some("proxy.test"));
            let kubeconfig = Kubeconfig::from_yaml(KUBECONFIG).unwrap();
            let config = load(kubeconfig, context.map(str::to_owned), &proxies)
                .await
                .unwrap();
            assert_eq!(
                config.proxy_url.as_ref().and_then(|url| url.host()),
                expected,
                "{no_proxy}"
            );
        }
    }
}
