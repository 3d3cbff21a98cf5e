//! The connection to the API server, configured as for kubectl, and the Etcds that a command names.

use std::time::Duration;

use api::v1alpha1::Etcd;
use futures::{FutureExt as _, future::BoxFuture};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{Client, Config, client::ClientBuilder};
use kube_access::config::Overrides;
use tower::{BoxError, util::MapFutureLayer};
use user_input::time_flags;

use crate::{
    error::{CtlError, Result, refuse},
    invocation::Invocation,
    output,
    scope::Scope,
    target::{ETCD_TYPES, MEMBER_TYPES, Member, SET_TYPES, Target, strip_type},
};

/// Selects the cluster and the namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Connection {
    /// Namespace to use instead of the context's.
    #[arg(short, long, global = true, help_heading = "Cluster")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) overrides: Overrides,
    /// How long to wait for the API server to start responding, like 10s. Default: no limit.
    #[arg(long, global = true, help_heading = "Cluster", value_name = "DURATION", value_parser = time_flags::duration)]
    request_timeout: Option<Duration>,
}

/// Selects any number of Etcds.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Etcds, as NAME, etcd/NAME or NAMESPACE/NAME. Default: all Etcds in the namespace.
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// Select the Etcds of all namespaces.
    #[arg(short = 'A', long, conflicts_with_all = ["names", "namespace"])]
    pub(crate) all_namespaces: bool,
    /// Select only Etcds with these labels, like tier=gold.
    #[arg(short = 'l', long, conflicts_with = "names")]
    pub(crate) selector: Option<String>,
}

impl Connection {
    pub(crate) fn invocation(&self) -> Invocation {
        Invocation::new(&self.overrides)
    }

    /// The selected namespace.
    pub(crate) fn open(&self) -> Result<Scope> {
        let config = kube_access::config::load(&self.overrides)
            .map_err(|error| CtlError::Connection(Box::new(error)))?;
        let namespace = self.namespace.as_deref().unwrap_or_default();
        Ok(Scope::new(self.client(config)?, self.invocation(), namespace))
    }

    fn client(&self, config: Config) -> Result<Client> {
        let builder =
            ClientBuilder::try_from(config).map_err(|error| CtlError::Connection(Box::new(error)))?;
        let Some(limit) = self.request_timeout.filter(|limit| !limit.is_zero()) else {
            return Ok(builder.build());
        };
        // A timeout for reads would also end watches and logs that are merely quiet.
        let timeout = MapFutureLayer::new(move |answer: BoxFuture<'static, Result<_, BoxError>>| {
            let late = move |_| Err(format!("no answer within the --request-timeout of {limit:?}").into());
            tokio::time::timeout(limit, answer).map(move |answer| answer.unwrap_or_else(late))
        });
        Ok(builder.with_layer(&timeout).build())
    }

    pub(crate) async fn etcd(&self, name: &str) -> Result<Target> {
        self.locate(&self.open()?, name, ETCD_TYPES, Target::read).await
    }

    /// A member by its own name or that of its pod, with its Etcd.
    pub(crate) async fn member(&self, name: &str) -> Result<(Target, Member)> {
        self.locate(&self.open()?, name, MEMBER_TYPES, read_member).await
    }

    /// The namespace and the name of a StatefulSet.
    pub(crate) async fn stateful_set(&self, name: &str) -> Result<(Scope, String)> {
        let read = async |scope: Scope, name: &str| match scope.get::<StatefulSet>(name).await? {
            Some(_) => Ok((scope, name.to_owned())),
            None => Err(scope.not_found("StatefulSet", name)),
        };
        self.locate(&self.open()?, name, SET_TYPES, read).await
    }

    /// `scope` is that of [`Self::open`].
    pub(crate) async fn select(&self, scope: &Scope, selection: &Selection) -> Result<Vec<Target>> {
        if selection.names.is_empty() {
            let scope = scope.or_all(selection.all_namespaces);
            let etcds = scope
                .list(selection.selector.as_deref().unwrap_or_default())
                .await?;
            return Ok(etcds.into_iter().map(|etcd| Target::new(&scope, etcd)).collect());
        }
        let mut targets = Vec::new();
        for name in &selection.names {
            targets.push(self.locate(scope, name, ETCD_TYPES, Target::read).await?);
        }
        Ok(targets)
    }

    /// Reads what `NAME`, `TYPE/NAME` or `NAMESPACE/NAME` means.
    async fn locate<T>(
        &self,
        scope: &Scope,
        text: &str,
        types: &[&str],
        read: impl AsyncFn(Scope, &str) -> Result<T>,
    ) -> Result<T> {
        let Some((prefix, name)) = text.split_once('/') else {
            return read(scope.clone(), text).await;
        };
        if strip_type(text, types).is_none() {
            return match &self.namespace {
                Some(flag) if flag != prefix => refuse(format!(
                    "{text} means namespace {prefix}, but --namespace is {flag}: remove the flag, or the \
                     namespace in the argument"
                )),
                _ => read(scope.in_namespace(prefix), name).await,
            };
        }
        // Namespaces are called `etcd` too, and scripts for them must keep their meaning.
        if self.namespace.is_none() && prefix != scope.namespace && !prefix.contains('.') {
            match read(scope.in_namespace(prefix), name).await {
                Ok(found) => {
                    if read(scope.clone(), name).await.is_ok() {
                        output::note(&format!(
                            "{text} is ambiguous: using {name} in namespace {prefix}. For {name} in your \
                             current namespace, write {}/{name}.",
                            scope.namespace
                        ));
                    }
                    return Ok(found);
                }
                Err(error) if error.is_denial() || matches!(error, CtlError::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        read(scope.clone(), name).await
    }
}

async fn read_member(scope: Scope, name: &str) -> Result<(Target, Member)> {
    let etcds: Vec<Etcd> = scope.list("").await?;
    let mut found = etcds
        .into_iter()
        .filter_map(|etcd| Some((Member::find(&etcd, name)?, etcd)));
    match (found.next(), found.next()) {
        (Some((member, etcd)), None) => Ok((Target::new(&scope, etcd), member)),
        (Some((one, _)), Some((other, _))) => refuse(format!(
            "{name} is ambiguous: it may mean pod {} or pod {}",
            one.pod, other.pod
        )),
        (None, _) => Err(scope.not_found("member", name)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A connection to a server that never answers.
    fn connect(server: &TcpListener, namespace: Option<&str>) -> (Connection, Scope) {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let connection = Connection {
            namespace: namespace.map(str::to_owned),
            overrides: Overrides::default(),
            request_timeout: Some(Duration::from_millis(1)),
        };
        let url = format!("http://{}", server.local_addr().unwrap());
        let client = connection.client(Config::new(url.parse().unwrap())).unwrap();
        let scope = Scope::new(client, connection.invocation(), namespace.unwrap_or_default());
        (connection, scope)
    }

    #[tokio::test]
    async fn a_request_ends_at_its_timeout() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let error = connect(&server, None)
            .1
            .list::<Etcd>("")
            .await
            .unwrap_err()
            .to_string();
        assert!(error.ends_with("--request-timeout of 1ms"), "{error}");
    }

    #[tokio::test]
    async fn a_prefix_is_a_type_unless_its_namespace_has_the_name() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let read = async |scope: Scope, name: &str| match (scope.namespace.as_str(), name) {
            ("etcd", "main") => Err(scope.not_found("Etcd", name)),
            ("etcd", "unknown") => refuse("unreachable"),
            (namespace, _) => Ok(format!("{namespace}/{name}")),
        };
        for (flag, text, expected) in [
            (None, "shop/main", "shop/main"),
            (None, "etcd/main", "default/main"),
            (None, "etcd/events", "etcd/events"),
            (None, "etcd/unknown", "unreachable"),
            (None, "etcd.druid.gardener.cloud/events", "default/events"),
            (Some("shop"), "Etcds/events", "shop/events"),
            (
                Some("shop"),
                "lab/main",
                "lab/main means namespace lab, but --namespace is shop: remove the flag, or the namespace in the \
                 argument",
            ),
        ] {
            let (connection, scope) = connect(&server, flag);
            let found = connection.locate(&scope, text, ETCD_TYPES, &read).await;
            assert_eq!(found.unwrap_or_else(|error| error.to_string()), expected);
        }
    }
}
