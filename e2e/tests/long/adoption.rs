//! Moves from a StatefulSet of stock etcd, with `druidctl adopt`.

use std::{fs, path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{has, run},
    store::Store,
    tls::{tls, value},
    writer::Endpoint,
};
use etcd_client::{Certificate, Identity, TlsOptions};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod, Secret, Service},
};
use kube::api::{DeleteParams, ListParams};
use serde_json::{Value, json};
use testkit::{machine::built_binary, writer::Writer};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

const OLD: &str = include_str!("../../../crates/druidctl/src/adopt/tests/old.yaml");
const PASSWORD: &str = "pass word";
const STEP_TIMEOUT: Duration = Duration::from_mins(10);

/// Starts the old cluster with a `change` of its StatefulSet, and returns the address of its Service.
async fn apply_old(ns: &TestNamespace, change: impl FnOnce(&mut Value)) -> Result<String> {
    let [client, headless, secret, mut set]: [Value; 4] = serde_saphyr::from_str(OLD)?;
    // A pod without requests starves beside the other scenarios, and etcd then takes seconds to check a password.
    set["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
    change(&mut set);
    let service = ns.apply::<Service>(&client).await?;
    ns.apply::<Service>(&headless).await?;
    ns.apply::<Secret>(&secret).await?;
    ns.apply::<StatefulSet>(&set).await?;
    let is_ready = |set: &StatefulSet| {
        let ready = set.status.as_ref().and_then(|status| status.ready_replicas);
        ready == set.spec.as_ref().and_then(|spec| spec.replicas)
    };
    ns.wait_until("old", "be ready", is_ready).await?;
    service
        .spec
        .and_then(|spec| spec.cluster_ip)
        .context("no address")
}

/// Starts the old cluster with authentication, and a writer at its Service.
async fn start_old(ns: &TestNamespace) -> Result<Writer> {
    let address = apply_old(ns, |_| {}).await?;
    ns.etcdctl("old-0", &["user", "add", &format!("root:{PASSWORD}")])
        .await?;
    ns.etcdctl("old-0", &["user", "grant-role", "root", "root"])
        .await?;
    ns.etcdctl("old-0", &["auth", "enable"]).await?;
    let endpoint = Endpoint::UrlAsRoot(format!("http://{address}:2379"), PASSWORD);
    ns.start_writer_at(endpoint).await
}

/// Leaves one member in the `domain`, which has the certificates `client` and `peer`, and asks both sides for theirs.
fn secure_single_member(set: &mut Value, domain: &str) {
    let variables = json!([
        {"name": "ETCD_NAME", "value": "old-0"},
        {"name": "ETCD_DATA_DIR", "value": "/data/etcd"},
        {"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "268435456"},
        {"name": "ETCD_LISTEN_METRICS_URLS", "value": "http://0.0.0.0:2381"},
    ]);
    let command = format!(
        "etcd --listen-client-urls=https://0.0.0.0:2379 --advertise-client-urls=https://old-0.{domain}:2379 \
         --listen-peer-urls=https://0.0.0.0:2380 --initial-advertise-peer-urls=https://old-0.{domain}:2380 \
         --initial-cluster=old-0=https://old-0.{domain}:2380 \
         --client-cert-auth --trusted-ca-file=/client/ca.crt --cert-file=/client/tls.crt --key-file=/client/tls.key \
         --peer-client-cert-auth --peer-trusted-ca-file=/peer/ca.crt --peer-cert-file=/peer/tls.crt \
         --peer-key-file=/peer/tls.key"
    );
    set["spec"]["replicas"] = json!(1);
    let pod = &mut set["spec"]["template"]["spec"];
    let volumes = ["client", "peer"].map(|name| {
        let sources = ["ca", "server"].map(|part| json!({"secret": {"name": format!("{name}-{part}")}}));
        json!({"name": name, "projected": {"sources": sources}})
    });
    let mounts =
        ["data", "client", "peer"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    pod["volumes"] = json!(volumes);
    let container = &mut pod["containers"][0];
    container["command"] = json!(command.split_whitespace().collect::<Vec<_>>());
    container["env"] = variables;
    container["readinessProbe"]["httpGet"]["port"] = json!(2381);
    container["volumeMounts"] = json!(mounts);
}

/// The certificates of a client that expects the name of the old Service.
async fn old_client_tls(ns: &TestNamespace) -> Result<TlsOptions> {
    let secrets = ns.api::<Secret>();
    let (ca, own) = (
        secrets.get("client-ca").await?,
        secrets.get("client-server").await?,
    );
    let pem = |secret: &Secret, key: &str| value(secret, key).map(|pem| pem.0.clone()).context("no such key");
    Ok(TlsOptions::new()
        .ca_certificate(Certificate::from_pem(pem(&ca, "ca.crt")?))
        .identity(Identity::from_pem(pem(&own, "tls.crt")?, pem(&own, "tls.key")?))
        .domain_name("old"))
}

fn adopt(ns: &TestNamespace, flags: &[&str]) -> Result<Command> {
    let mut command = Command::new(built_binary("druidctl")?);
    command
        .args(["-n", &ns.name, "adopt", "statefulset/old"])
        .args(flags);
    command.stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// Returns the exit code and the report.
async fn report(ns: &TestNamespace, flags: &[&str]) -> Result<(Option<i32>, Value)> {
    let output = adopt(ns, flags)?.arg("-ojson").output().await?;
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    Ok((
        output.status.code(),
        serde_json::from_slice(&output.stdout).unwrap_or_default(),
    ))
}

/// Kills druidctl after each step, and starts it again, until it prints a line that begins with `end`.
async fn stumble(ns: &TestNamespace, file: &Path, direction: &str, end: &str) -> Result<()> {
    for _ in 0..40 {
        let mut command = adopt(ns, &[direction, "--yes", "-f", &file.to_string_lossy()])?;
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stderr.take().context("no output")?).lines();
        let step = loop {
            let line = timeout(STEP_TIMEOUT, lines.next_line())
                .await??
                .context("druidctl has ended")?;
            eprintln!("{line}");
            if !line.starts_with('!') && !line.starts_with("waiting") {
                break line;
            }
        };
        child.kill().await?;
        ensure!(!step.starts_with('✗') && !step.starts_with("druidctl:"), "{step}");
        if step.starts_with(end) {
            return Ok(());
        }
    }
    anyhow::bail!("no step begins with {end:?}")
}

async fn write_etcd(ns: &TestNamespace, file: &Path, name: &str) -> Result<()> {
    let etcd = json!({"metadata": {"name": name}, "spec": {"backup": ns.backup(Store::S3).await?}});
    Ok(fs::write(file, etcd.to_string())?)
}

/// The names of the members, as a client gets them that knows only `host`.
async fn members_at(ns: &TestNamespace, pod: &str, host: &str) -> Result<Vec<String>> {
    let flags = [
        format!("--endpoints=http://{host}:2379"),
        format!("--user=root:{PASSWORD}"),
    ];
    let listed = ns.etcdctl(pod, &[&flags[0], &flags[1], "member", "list"]).await?;
    let mut names: Vec<_> = listed
        .lines()
        .filter_map(|line| Some(line.split(", ").nth(2)?.to_owned()))
        .collect();
    names.sort();
    Ok(names)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_move_loses_no_write_while_druidctl_is_killed_at_each_step() -> Result<()> {
    run("adopt", |ns| async move {
        let writer = start_old(&ns).await?;
        let file = tempfile::NamedTempFile::new()?;
        let (code, found) = report(&ns, &[]).await?;
        ensure!(
            code == Some(1) && found["obstacles"][0]["reason"] == "NoStore",
            "{found}"
        );
        write_etcd(&ns, file.path(), "t1").await?;
        let (code, _) = report(&ns, &["--move", "-f", &file.path().to_string_lossy()]).await?;
        ensure!(code == Some(2), "it has moved without consent");

        stumble(&ns, file.path(), "--move", "Etcd t1 now runs the cluster").await?;
        writer.stop_and_check().await?;
        let (code, found) = report(&ns, &["--abort", "--yes"]).await?;
        ensure!(
            code == Some(1) && found["obstacles"][0]["reason"] == "TooLate",
            "{found}"
        );

        ns.api::<StatefulSet>()
            .delete("old", &DeleteParams::foreground())
            .await?;
        ns.wait_until_deleted::<StatefulSet>("old").await?;
        ns.api::<Secret>().delete("old", &DeleteParams::default()).await?;
        let claims = ns
            .api::<PersistentVolumeClaim>()
            .list(&ListParams::default())
            .await?;
        let kept = claims
            .iter()
            .filter(|claim| claim.metadata.deletion_timestamp.is_none());
        ensure!(kept.count() == 6, "volumes were deleted");
        for host in ["old", "old-pods", "old-0.old-pods", "old-2.old-pods"] {
            let names = members_at(&ns, "t1-0", host).await?;
            ensure!(names == ["t1-0", "t1-1", "t1-2"], "{host}: {names:?}");
        }
        ns.wait_until("t1", "be backed up", |etcd: &Etcd| has(etcd, "BackupReady"))
            .await?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_abort_gives_the_clients_back_to_the_old_members() -> Result<()> {
    run("adopt-abort", |ns| async move {
        let writer = start_old(&ns).await?;
        let file = tempfile::NamedTempFile::new()?;
        write_etcd(&ns, file.path(), "t1").await?;
        stumble(&ns, file.path(), "--move", "point Service old ").await?;
        stumble(&ns, file.path(), "--abort", "StatefulSet old runs the cluster").await?;
        writer.stop_and_check().await?;
        let names = members_at(&ns, "old-0", "old").await?;
        ensure!(names == ["old-0", "old-1", "old-2"], "{names:?}");
        ensure!(
            ns.api::<Etcd>().get_opt("t1").await?.is_none(),
            "the Etcd is left"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_single_member_with_tls_moves_under_a_writer() -> Result<()> {
    run("adopt-tls", |ns| async move {
        let domain = format!("old-pods.{}.svc.cluster.local", ns.name);
        let old_names = ["old".to_owned(), format!("*.{domain}")];
        for port in ["client", "peer"] {
            ns.certificates_with(port, "t1", &old_names).await?;
        }
        let address = apply_old(&ns, |set| secure_single_member(set, &domain)).await?;
        let certificates = old_client_tls(&ns).await?;
        let endpoint = Endpoint::Url(format!("https://{address}:2379"), Some(Box::new(certificates)));
        let writer = ns.start_writer_at(endpoint).await?;

        let (file, backup) = (tempfile::NamedTempFile::new()?, ns.backup(Store::S3).await?);
        let config = json!({"clientUrlTls": tls("client"), "peerUrlTls": tls("peer")});
        let etcd = json!({"metadata": {"name": "t1"}, "spec": {"etcd": config, "backup": backup}});
        fs::write(file.path(), etcd.to_string())?;
        let path = file.path().to_string_lossy();
        let (code, found) = report(&ns, &["--move", "--yes", "--timeout=10m", "-f", &path]).await?;
        ensure!(code == Some(0) && found["state"] == "Moved", "{found}");
        ns.wait_until_deleted::<Pod>("old-0").await?;
        writer.stop_and_check().await?;
        ns.check_cluster("t1", 3).await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_look_finds_what_wouldnt_work_and_leaves_nothing() -> Result<()> {
    run("adopt-trial", |ns| async move {
        apply_old(&ns, |_| {}).await?;
        let (file, backup) = (tempfile::NamedTempFile::new()?, ns.backup(Store::S3).await?);
        let store = |fields: Value| json!({"backup": {"store": fields}});
        let volume = json!({"name": "more", "configMap": {"name": "missing"}});
        let mount = json!({"name": "more", "mountPath": "/mnt/more"});
        for (change, code, reason) in [
            (json!({}), 0, None),
            (json!({"storageClas": "standard"}), 2, None),
            (json!({"storageClass": "missing"}), 1, Some("StorageClass")),
            (
                store(json!({"secretRef": {"name": "missing"}})),
                1,
                Some("Refused"),
            ),
            (store(json!({"container": "missing"})), 1, Some("Store")),
            (
                json!({"volumes": [volume], "etcd": {"volumeMounts": [mount]}}),
                1,
                Some("Pod"),
            ),
        ] {
            let mut etcd = json!({"metadata": {"name": "t1"}, "spec": {"backup": backup}});
            json_patch::merge(&mut etcd["spec"], &change);
            fs::write(file.path(), etcd.to_string())?;
            let (exit, found) = report(&ns, &["-f", &file.path().to_string_lossy()]).await?;
            let first = found["obstacles"][0]["reason"].as_str();
            ensure!(
                (exit, first) == (Some(code), reason),
                "{change}: {exit:?}, {found}"
            );
            ensure!(
                ns.api::<Etcd>().get_opt("t1").await?.is_none(),
                "{change}: the Etcd is left"
            );
            let pods = ns.api::<Pod>().list(&ListParams::default()).await?;
            ensure!(pods.items.len() == 3, "{change}: a pod is left");
        }
        Ok(())
    })
    .await
}
