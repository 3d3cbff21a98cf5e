//! The connection to the API server, configured as for kubectl.

use std::path::PathBuf;

use kube::{Client, Config, config::Kubeconfig};

use crate::CtlError;

/// Selects the cluster and the namespace.
#[derive(Debug, Clone, clap::Args)]
pub struct Connection {
    /// Kubeconfig to use instead of $KUBECONFIG and ~/.kube/config.
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig to use instead of the current one.
    #[arg(long, global = true)]
    pub context: Option<String>,
    /// Namespace to use instead of the context's.
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
}

impl Connection {
    /// A client, and the selected namespace.
    pub async fn open(&self) -> Result<(Client, String), CtlError> {
        let config = self.config().await?;
        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| config.default_namespace.clone());
        let client = Client::try_from(config).map_err(|error| CtlError::Connection(Box::new(error)))?;
        Ok((client, namespace))
    }

    async fn config(&self) -> Result<Config, CtlError> {
        let kubeconfig = match (&self.kubeconfig, &self.context) {
            (Some(file), _) => Kubeconfig::read_from(file),
            (None, Some(_)) => Kubeconfig::read(),
            (None, None) => {
                return kube_config::infer()
                    .await
                    .map_err(|error| CtlError::Connection(Box::new(error)));
            }
        };
        let failed = |error| CtlError::Connection(Box::new(error));
        kube_config::from_kubeconfig(kubeconfig.map_err(failed)?, self.context.clone())
            .await
            .map_err(failed)
    }
}
