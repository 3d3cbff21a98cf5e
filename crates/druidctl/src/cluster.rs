//! The connection to the API server, configured as for kubectl, and the Etcds that a command names.

use std::path::PathBuf;

use api::v1alpha1::Etcd;
use kube::{Client, Config, config::Kubeconfig};

use crate::{
    error::{CtlError, Result, refuse},
    scope::Scope,
    target::{Member, Target},
};

/// Selects the cluster and the namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Connection {
    /// Kubeconfig to use instead of $KUBECONFIG and ~/.kube/config.
    #[arg(long, global = true, help_heading = "Cluster", value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig to use instead of the current one.
    #[arg(long, global = true, help_heading = "Cluster")]
    pub(crate) context: Option<String>,
    /// Namespace to use instead of the context's.
    #[arg(short, long, global = true, help_heading = "Cluster")]
    pub(crate) namespace: Option<String>,
}

/// Selects any number of Etcds.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Etcds, as NAME or NAMESPACE/NAME. Default: all of the namespace.
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// The Etcds of all namespaces.
    #[arg(short = 'A', long, conflicts_with_all = ["names", "namespace"])]
    pub(crate) all_namespaces: bool,
    /// Only Etcds with these labels, like tier=gold.
    #[arg(short = 'l', long, conflicts_with = "names")]
    pub(crate) selector: Option<String>,
}

impl Connection {
    /// The selected namespace.
    pub(crate) async fn open(&self) -> Result<Scope> {
        let config = self.config().await?;
        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| config.default_namespace.clone());
        let client = Client::try_from(config).map_err(|error| CtlError::Connection(Box::new(error)))?;
        Ok(Scope::new(client, &namespace))
    }

    pub(crate) async fn etcd(&self, name: &str) -> Result<Target> {
        let (scope, name) = self.locate(&self.open().await?, name)?;
        Target::read(scope, name).await
    }

    /// A member by its own name or that of its pod, with its Etcd.
    pub(crate) async fn member(&self, name: &str) -> Result<(Target, Member)> {
        let (scope, name) = self.locate(&self.open().await?, name)?;
        let etcds: Vec<Etcd> = scope.list("").await?;
        let mut found = etcds
            .into_iter()
            .filter_map(|etcd| Some((Member::find(&etcd, name)?, etcd)));
        match (found.next(), found.next()) {
            (Some((member, etcd)), None) => Ok((Target::new(&scope, etcd), member)),
            (Some((one, _)), Some((other, _))) => {
                refuse(format!("{name} may mean pod {} or pod {}", one.pod, other.pod))
            }
            (None, _) => Err(scope.not_found("member", name)),
        }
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
            let (scope, name) = self.locate(scope, name)?;
            targets.push(Target::read(scope, name).await?);
        }
        Ok(targets)
    }

    /// Splits `NAMESPACE/NAME`.
    fn locate<'a>(&self, scope: &Scope, text: &'a str) -> Result<(Scope, &'a str)> {
        match (text.split_once('/'), &self.namespace) {
            (None, _) => Ok((scope.clone(), text)),
            (Some((namespace, _)), Some(flag)) if namespace != flag => refuse(format!(
                "{text} means namespace {namespace}, but --namespace is {flag}"
            )),
            (Some((namespace, name)), _) => Ok((scope.in_namespace(namespace), name)),
        }
    }

    async fn config(&self) -> Result<Config> {
        let kubeconfig = match (&self.kubeconfig, &self.context) {
            (Some(file), _) => Kubeconfig::read_from(file),
            (None, Some(_)) => Kubeconfig::read(),
            (None, None) => {
                return kube_access::config::infer()
                    .await
                    .map_err(|error| CtlError::Connection(Box::new(error)));
            }
        };
        let failed = |error| CtlError::Connection(Box::new(error));
        kube_access::config::from_kubeconfig(kubeconfig.map_err(failed)?, self.context.clone())
            .await
            .map_err(failed)
    }
}
