//! Releases of the chart in an API server that enforces their roles and policies.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use tempfile::TempDir;
use testkit::machine::{execute, tool};

use crate::{
    TestNamespace,
    api_server::{ADMIN, ApiServer, GARBAGE_COLLECTOR, install_crds},
    audit::NAMESPACE,
    controllers::{CONTROLLERS, Controllers},
};

pub const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/druid");
/// The chart for one cluster.
pub const CLUSTER_CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/etcd-cluster");

/// An API server with RBAC, Druid's CRDs, and the controllers of Kubernetes that delete objects and aggregate roles.
pub struct ControlPlane {
    pub api: ApiServer,
    folder: TempDir,
}

impl ControlPlane {
    pub async fn start() -> Result<Self> {
        let (mut api, folder) = (ApiServer::start_with_rbac().await?, TempDir::new()?);
        install_crds(&api.client().await?).await?;
        api.start_controllers(&[
            GARBAGE_COLLECTOR,
            "namespace-controller",
            "clusterrole-aggregation-controller",
        ])?;
        let plane = Self { api, folder };
        plane
            .api
            .write_kubeconfig(ADMIN, plane.api.port, &plane.kubeconfig())?;
        Ok(plane)
    }

    /// Installs the release `druid` in a new namespace. `values` are those of `helm --set`.
    pub async fn install(&self, namespace: &str, values: &str) -> Result<()> {
        // Nothing would start a controller again that has lost its Lease.
        let values = format!("--set=upgradeCRDs=false,leaderElection.enabled=false,{values}");
        let arguments = [
            "install",
            "druid",
            CHART,
            "--skip-crds",
            "--create-namespace",
            "-n",
            namespace,
            &values,
        ];
        self.execute("helm", &arguments).await.map(drop)
    }

    /// Changes some values of a release.
    pub async fn upgrade(&self, namespace: &str, values: &str) -> Result<()> {
        let arguments = [
            "upgrade",
            "druid",
            CHART,
            "--reuse-values",
            "-n",
            namespace,
            "--set",
            values,
        ];
        self.execute("helm", &arguments).await.map(drop)
    }

    /// Starts the controllers of a release, each as its ServiceAccount and with its ConfigMap.
    pub async fn start_controllers(&self, namespace: &str) -> Result<Controllers> {
        let configs = Api::<ConfigMap>::namespaced(self.api.client().await?, namespace);
        let mut controllers = Controllers::none()?;
        for name in CONTROLLERS {
            let data = configs.get(name).await?.data.unwrap_or_default();
            let config = data.get("config.yaml").context("the configuration")?;
            controllers.start_installed(&self.api, name, namespace, config)?;
        }
        Ok(controllers)
    }

    /// Runs kubectl with the words of a line.
    pub async fn kubectl(&self, line: &str) -> Result<String> {
        let cache = format!("--cache-dir={}", self.folder.path().display());
        let arguments: Vec<_> = line.split_whitespace().chain([cache.as_str()]).collect();
        self.execute("kubectl", &arguments).await
    }

    /// Runs helm or kubectl as the administrator.
    pub async fn execute(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        execute(tool(program)?, &[arguments, &[kubeconfig.as_str()]].concat()).await
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.folder.path().join("kubeconfig")
    }
}

/// Runs a scenario while the dev cluster has a second release in `ns`. `values` are those of `helm --set` in which it differs
/// from the first, and must give it a class.
pub async fn with_second_installation(
    ns: &TestNamespace,
    values: &str,
    scenario: impl Future<Output = Result<()>>,
) -> Result<()> {
    with_second_installation_of(ns, &[], values, scenario).await
}

/// Like [`with_second_installation`], with further `options` for helm, such as a file of values.
pub async fn with_second_installation_of(
    ns: &TestNamespace,
    options: &[&str],
    values: &str,
    scenario: impl Future<Output = Result<()>>,
) -> Result<()> {
    let (helm, file) = (tool("helm")?, tempfile::NamedTempFile::new()?);
    let of_first = execute(&helm, &["get", "values", "druid", "-n", NAMESPACE, "-o", "yaml"]).await?;
    std::fs::write(&file, of_first)?;
    let same = format!("--values={}", file.path().display());
    let own = format!("--set=upgradeCRDs=false,{values}");
    let install = [
        "install",
        "second",
        CHART,
        "--skip-crds",
        "-n",
        &ns.name,
        &same,
        &own,
    ];
    execute(&helm, &[&install, options].concat()).await?;
    let result = scenario.await;
    execute(&helm, &["uninstall", "second", "-n", &ns.name]).await?;
    result
}
