//! `etcd-steward objects` on the backups of a real API server.

mod controllers;
mod reading;
mod undelete;

use std::{
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use e2e::api_server::ApiServer;
use etcd_storage::schema::MinorVersion;
use serde_json::{Value, json};
use testkit::{
    machine::tool,
    standalone::{LoneSteward, StockCluster, wait_for},
};

const SHOP: &str = include_str!("objects/shop.yaml");
const PREFIX: &str = "/tenants/a";

/// An API server on a stock etcd, which a steward backs up. The fields are dropped in this order.
struct ControlPlane {
    api: ApiServer,
    steward: LoneSteward,
    etcd: StockCluster,
}

impl ControlPlane {
    /// The API server encrypts the resources that are named.
    async fn start(encrypted: &[&str]) -> Result<Self> {
        let mut etcd = StockCluster::start(MinorVersion::V3_6, 1)?;
        etcd.env.push(("KUBE_ETCD_PREFIX", PREFIX.to_owned()));
        let mut flags = vec![format!("--etcd-prefix={PREFIX}")];
        if !encrypted.is_empty() {
            let provider = json!({"aescbc": {"keys": [{"name": "a", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}});
            let config = json!({
                "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
                "resources": [{"resources": encrypted, "providers": [provider]}],
            });
            fs::write(etcd.path("encryption.json"), config.to_string())?;
            flags.push(format!(
                "--encryption-provider-config={}",
                etcd.path("encryption.json").display()
            ));
        }
        let plane = Self {
            api: ApiServer::start_on(etcd.endpoints(), &flags).await?,
            steward: etcd.start_steward(&[])?,
            etcd,
        };
        apply(&plane.api, include_str!("objects/definition.yaml"))?;
        plane.kubectl("wait crd/widgets.example.com --for=condition=Established")?;
        Ok(plane)
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        kubectl(&self.api, line, "")
    }

    fn objects(&self, line: &str) -> Result<String> {
        self.etcd.run(&arguments(line))
    }

    fn refusal(&self, line: &str) -> Result<String> {
        self.etcd.refusal(&arguments(line))
    }

    /// Whether the command succeeds, and all that it prints.
    fn attempt(&self, line: &str) -> Result<(bool, String)> {
        let output = self.etcd.command(&arguments(line))?.output()?;
        Ok((
            output.status.success(),
            String::from_utf8([output.stderr, output.stdout].concat())?,
        ))
    }

    /// Waits until the backups have all writes so far, and returns a revision after them.
    fn stored_revision(&mut self) -> Result<i64> {
        let revision = self.etcd.etcd().put("/mark", b"", 0);
        wait_for(|| {
            self.etcd
                .run(&["keys", "get", "/mark", &format!("--at=rev:{revision}")])
        })?;
        Ok(revision)
    }
}

fn arguments(line: &str) -> Vec<&str> {
    ["objects"].into_iter().chain(line.split(' ')).collect()
}

fn kubectl(api: &ApiServer, line: &str, input: &str) -> Result<String> {
    let kubeconfig = api.admin_kubeconfig()?;
    let mut child = Command::new(tool("kubectl")?)
        .args(line.split(' '))
        .env("KUBECACHEDIR", kubeconfig.with_file_name("cache"))
        .env("KUBECONFIG", kubeconfig)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("no pipe")?
        .write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "kubectl {line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn apply(api: &ApiServer, manifests: &str) -> Result<String> {
    kubectl(api, "apply -f -", manifests)
}

fn items(list: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(
        serde_json::from_str::<Value>(list)?["items"].take(),
    )?)
}
