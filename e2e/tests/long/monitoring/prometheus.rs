//! A Prometheus on loopback with the chart's PodMonitors and alerts.

use std::{fs, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use e2e::{TestNamespace, audit::NAMESPACE, installation::CHART, namespace::WAIT_TIMEOUT};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    eventually::eventually,
    machine::{execute, free_port, tool},
};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

pub(super) struct Prometheus {
    address: String,
    /// The namespace whose members are scraped, and whose alerts count.
    namespace: String,
    _process: Child,
    _folder: TempDir,
}

impl Prometheus {
    /// Monitors the dev cluster's Druid. `rules` is the value `monitoring.alerts.rules`.
    pub(super) async fn start(ns: &TestNamespace, rules: &Value) -> Result<Self> {
        Self::of_release(ns, "druid", NAMESPACE, rules).await
    }

    pub(super) async fn of_release(
        ns: &TestNamespace,
        release: &str,
        installed_in: &str,
        rules: &Value,
    ) -> Result<Self> {
        let values = json!({"podMonitors": {"enabled": true, "interval": "5s"}, "alerts": {"enabled": true, "rules": rules}});
        let values = format!("--set-json=monitoring={values}");
        let scope = format!("--set=scope.namespaces={{{}}}", ns.name);
        let only = "--show-only=templates/monitoring/*";
        let template = [
            "template",
            release,
            CHART,
            "-n",
            installed_in,
            "--kube-version=1.36",
            only,
            &values,
            &scope,
        ];
        let objects: Vec<Value> = serde_saphyr::from_multiple(&execute(tool("helm")?, &template).await?)?;
        let (folder, kubeconfig, mut jobs) = (TempDir::new()?, std::env::var("KUBECONFIG")?, Vec::new());
        for object in &objects {
            if object["kind"] == "PrometheusRule" {
                fs::write(folder.path().join("rules.yml"), object["spec"].to_string())?;
            }
            let endpoints = items(&object["spec"]["podMetricsEndpoints"]);
            jobs.extend(endpoints.map(|endpoint| scrape_config(object, endpoint, &kubeconfig)));
        }
        let config = json!({"global": {"evaluation_interval": "2s"}, "rule_files": ["rules.yml"], "scrape_configs": jobs});
        fs::write(folder.path().join("prometheus.yml"), config.to_string())?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let process = Command::new(tool("prometheus")?)
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--log.level=warn",
            ])
            .args(["--web.listen-address", &address])
            .current_dir(&folder)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("start Prometheus, which `e2e/cluster/build.sh prometheus` installs")?;
        let prometheus = Self {
            address,
            namespace: ns.name.clone(),
            _process: process,
            _folder: folder,
        };
        prometheus
            .wait_for_data(r#"etcddruid_leader{container="custodian"} == 1"#)
            .await?;
        Ok(prometheus)
    }

    /// The series of an instant query.
    pub(super) async fn query(&self, query: &str) -> Result<Vec<Value>> {
        let (url, query) = (
            format!("http://{}/api/v1/query", self.address),
            format!("query={query}"),
        );
        let answer = execute(
            "curl",
            &["-sS", "--noproxy", "*", "--data-urlencode", &query, &url],
        )
        .await?;
        let answer: Value = serde_json::from_str(&answer)?;
        let series = answer["data"]["result"].as_array().cloned();
        series.with_context(|| format!("{query}: {answer}"))
    }

    pub(super) async fn wait_for_data(&self, query: &str) -> Result<()> {
        eventually(async || {
            let series = self.query(query).await?;
            ensure!(
                series.iter().any(|series| series["value"][1] != "NaN"),
                "no data for {query}"
            );
            Ok(())
        })
        .await
    }

    /// Fails if Prometheus has renamed a label of a series because the target has the same one.
    pub(super) async fn ensure_labels_are_kept(&self) -> Result<()> {
        for label in [
            "job",
            "instance",
            "namespace",
            "pod",
            "container",
            "endpoint",
            "etcd",
        ] {
            let renamed = self.query(&format!(r#"{{exported_{label}!=""}}"#)).await?;
            ensure!(renamed.is_empty(), "{}", json!(renamed));
        }
        Ok(())
    }

    /// Waits until an alert fires with this label, like `etcd="t1"`.
    pub(super) async fn fires(&self, alert: &str, label: &str) -> Result<()> {
        self.wait_for(&self.alerts(alert, &format!(r#"alertstate="firing", {label}"#)))
            .await
    }

    /// Waits until an alert with this label neither fires nor is pending.
    pub(super) async fn clears(&self, alert: &str, label: &str) -> Result<()> {
        // Alerts also vanish while the controllers can't be scraped.
        let scraped = r#"min(up{job=~".+-controllers"}) == 1"#;
        self.wait_for(&format!("{scraped} unless on () {}", self.alerts(alert, label)))
            .await
    }

    /// The selector of the namespace's alerts whose names match a pattern.
    pub(super) fn alerts(&self, pattern: &str, labels: &str) -> String {
        format!(
            r#"ALERTS{{alertname=~"{pattern}", namespace="{}", {labels}}}"#,
            self.namespace
        )
    }

    async fn wait_for(&self, query: &str) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.query(query).await?.is_empty() {
            if Instant::now() > deadline {
                let seen = self.query("ALERTS or up").await?;
                bail!("waited for {query}, with {}", json!(seen));
            }
            sleep(Duration::from_secs(2)).await;
        }
        Ok(())
    }
}

/// Stands in for the Prometheus Operator, which makes such a job of each endpoint of a PodMonitor.
fn scrape_config(monitor: &Value, endpoint: &Value, kubeconfig: &str) -> Value {
    let (metadata, spec) = (&monitor["metadata"], &monitor["spec"]);
    let job = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
    let labels = spec["selector"]["matchLabels"].as_object().into_iter().flatten();
    let mut selector: Vec<_> = labels
        .map(|(key, value)| format!("{key}={}", text(value)))
        .collect();
    selector.extend(items(&spec["selector"]["matchExpressions"]).map(|term| {
        let values: Vec<_> = items(&term["values"]).map(text).collect();
        let operator = text(&term["operator"]).to_lowercase();
        format!("{} {operator} ({})", text(&term["key"]), values.join(","))
    }));
    let mut relabelings = vec![
        json!({"action": "drop", "source_labels": ["__meta_kubernetes_pod_phase"], "regex": "Failed|Succeeded"}),
        json!({"action": "keep", "source_labels": ["__meta_kubernetes_pod_container_port_name"], "regex": endpoint["port"]}),
        json!({"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"}),
        json!({"source_labels": ["__meta_kubernetes_pod_name"], "target_label": "pod"}),
        json!({"source_labels": ["__meta_kubernetes_pod_container_name"], "target_label": "container"}),
        json!({"replacement": job, "target_label": "job"}),
        json!({"replacement": endpoint["port"], "target_label": "endpoint"}),
    ];
    relabelings.extend(items(&endpoint["relabelings"]).map(|rule| {
        let fields = rule.as_object().into_iter().flatten();
        fields
            .map(|(name, value)| (name.replace("Label", "_label"), value.clone()))
            .collect::<Value>()
    }));
    let own_namespace = json!([metadata["namespace"]]);
    json!({
        "job_name": format!("{job}/{}", text(&endpoint["port"])),
        "scrape_interval": endpoint["interval"],
        "honor_labels": endpoint["honorLabels"] == true,
        "relabel_configs": relabelings,
        "kubernetes_sd_configs": [{
            "role": "pod",
            "kubeconfig_file": kubeconfig,
            "namespaces": {"names": spec["namespaceSelector"].get("matchNames").unwrap_or(&own_namespace)},
            "selectors": [{"role": "pod", "label": selector.join(",")}],
        }],
    })
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
