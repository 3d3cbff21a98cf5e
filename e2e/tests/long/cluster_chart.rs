//! The chart for one cluster is installed with TLS, backups and a user, who logs in with nothing but its Secret.

use anyhow::{Result, ensure};
use api::v1alpha1::{Etcd, EtcdUser};
use e2e::{TestNamespace, installation::CLUSTER_CHART, quiet::run_quietly, store::Store};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use testkit::machine::{execute, tool};

/// Runs a pod that writes one key as the user, and returns what etcdctl has printed.
async fn put_as_user(ns: &TestNamespace, pod: &str, key: &str) -> Result<String> {
    let secret = "t1-app-etcd-user";
    let image = json!(ns.api::<Pod>().get("t1-0").await?)["spec"]["containers"][0]["image"].take();
    let env = [("ENDPOINTS", "endpoints"), ("USER", "username"), ("PASSWORD", "password")].map(|(name, key)| {
        json!({"name": format!("ETCDCTL_{name}"), "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}})
    });
    let tls = [
        "--cacert=/etcd/ca.crt",
        "--cert=/etcd/tls.crt",
        "--key=/etcd/tls.key",
    ];
    let patience = ["--dial-timeout=1m", "--command-timeout=1m"];
    let args = [&tls[..], &patience, &["put", key, "7"]].concat();
    let container = json!({
        "name": "app", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["etcdctl"], "args": args, "env": env,
        "volumeMounts": [{"name": "etcd", "mountPath": "/etcd"}], "resources": {"requests": {"cpu": "50m"}},
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 65532, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    let volume = json!({"name": "etcd", "secret": {"secretName": secret}});
    let spec = json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]});
    ns.apply::<Pod>(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod}, "spec": spec}))
        .await?;
    let has_ended = |pod: &Pod| matches!(json!(pod.status)["phase"].as_str(), Some("Succeeded" | "Failed"));
    ns.wait_until(pod, "end", has_ended).await?;
    execute("kubectl", &["-n", &ns.name, "logs", pod]).await
}

fn values(store: &Value) -> Value {
    json!({
        "name": "t1", "quota": "256Mi", "storageCapacity": "1Gi",
        // All of Druid's connections log in when authentication begins. On a busy node, the default request is too small for that.
        "resources": {"requests": {"cpu": "500m"}},
        "backup": {
            "provider": store["provider"], "container": store["container"], "prefix": store["prefix"],
            "endpointOverride": store["endpointOverride"], "secretName": store["secretRef"]["name"],
        },
        "users": {"app": {"permissions": [{"prefix": "/app/", "access": "ReadWrite"}]}},
    })
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_user_of_the_chart_logs_in() -> Result<()> {
    run_quietly("chart", |ns| async move {
        let (helm, file) = (tool("helm")?, NamedTempFile::new()?);
        std::fs::write(&file, values(&ns.store(Store::S3, "backup").await?).to_string())?;
        let values = format!("--values={}", file.path().display());
        execute(
            &helm,
            &["install", "shop", CLUSTER_CHART, "-n", &ns.name, &values],
        )
        .await?;
        ns.wait_for_user("t1-app", "AccessGranted").await?;
        ns.wait_for_reason("BackupReady", "BackupSucceeded").await?;

        let allowed = put_as_user(&ns, "allowed", "/app/apples").await?;
        ensure!(allowed.lines().any(|line| line == "OK"), "{allowed}");
        let denied = put_as_user(&ns, "denied", "/other/apples").await?;
        ensure!(denied.contains("permission denied"), "{denied}");

        execute(&helm, &["uninstall", "shop", "-n", &ns.name]).await?;
        ns.wait_until_deleted::<EtcdUser>("t1-app").await?;
        ns.wait_until_deleted::<Etcd>("t1").await
    })
    .await
}
