//! Certificates of etcd that cert-manager issues.

mod users;

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use api::{names, steward::tls as keys, v1alpha1::Etcd};
use e2e::{
    TestNamespace,
    namespace::{example, run},
    tls::{has_valid_certificates, value},
    writer::Endpoint,
};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api,
    api::{DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use testkit::machine::tool;
use tokio::process::{Child, Command};

const NAME: &str = "etcd-cert-manager";

fn api_of(ns: &TestNamespace, kind: &str, plural: &str) -> Api<DynamicObject> {
    ns.dynamic_api(&GroupVersionKind::gvk("cert-manager.io", "v1", kind), plural)
}

async fn apply(ns: &TestNamespace, kind: &str, plural: &str, name: &str, spec: Value) -> anyhow::Result<()> {
    let object = json!({
        "apiVersion": "cert-manager.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec,
    });
    let params = PatchParams::apply("e2e").force();
    api_of(ns, kind, plural)
        .patch(name, &params, &Patch::Apply(&object))
        .await?;
    Ok(())
}

/// Starts cert-manager with two issuers, which have different CAs.
async fn start_cert_manager(ns: &TestNamespace) -> anyhow::Result<Child> {
    let program = tool("cert-manager")?;
    let crds = program
        .ancestors()
        .nth(2)
        .context("the cache")?
        .join("cert-manager");
    for command in [
        &["apply", "--server-side"][..],
        &["wait", "--for=condition=Established"],
    ] {
        let mut kubectl = Command::new("kubectl");
        kubectl.args(command).arg("-f").arg(&crds);
        let done = kubectl.stdout(Stdio::null()).status().await?;
        ensure!(done.success(), "kubectl {command:?}: {done}");
    }
    let kubeconfig = std::env::var("KUBECONFIG").context("KUBECONFIG")?;
    let process = Command::new(program)
        .arg(format!("-kubeconfig={kubeconfig}"))
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    apply(ns, "Issuer", "issuers", "self-signed", json!({"selfSigned": {}})).await?;
    for name in ["etcd-clients", "etcd-peers"] {
        let ca = json!({"isCA": true, "commonName": name, "secretName": name, "issuerRef": {"name": "self-signed"}});
        apply(ns, "Certificate", "certificates", name, ca).await?;
        apply(ns, "Issuer", "issuers", name, json!({"ca": {"secretName": name}})).await?;
    }
    Ok(process)
}

/// A certificate is issued anew, as at its renewal. Then Druid takes over, with CAs of its own.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn certificates_of_an_issuer_are_renewed_under_load() -> anyhow::Result<()> {
    run("issuer", |ns| async move {
        let _cert_manager = start_cert_manager(&ns).await?;
        let mut manifest = example("etcd-cert-manager.yaml", "Etcd")?;
        ns.start_etcd(&manifest).await?;
        ns.wait_until(NAME, "have certificates", has_valid_certificates)
            .await?;
        let pods = ns.pod_uids(NAME).await?;
        let writer = ns.start_writer_at(Endpoint::TlsService(NAME)).await?;
        let applied = names::etcd_tls_secret(NAME);
        let old = value(&ns.api::<Secret>().get(&applied).await?, keys::PEER_CERT).cloned();

        let issued = names::issued_peer_secret(NAME);
        ns.api::<Secret>()
            .delete(&issued, &DeleteParams::default())
            .await?;
        ns.wait_until(&issued, "be issued anew", |secret: &Secret| {
            value(secret, "tls.crt").is_some()
        })
        .await?;
        // Secrets aren't watched.
        ns.request_operation(NAME, "reconcile").await?;
        ns.wait_until(&applied, "have the new certificate", move |secret: &Secret| {
            value(secret, keys::PEER_CERT) != old.as_ref()
        })
        .await?;
        ns.wait_until(NAME, "have followed", has_valid_certificates)
            .await?;

        manifest["spec"]["etcd"] = json!({"clientUrlTls": {"managed": {}}, "peerUrlTls": {"managed": {}}});
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_until(NAME, "have certificates of Druid", has_valid_certificates)
            .await?;
        ns.wait_until_ready(NAME).await?;
        writer.stop_and_check().await?;
        ensure!(ns.pod_uids(NAME).await? == pods, "pods were replaced");
        let labels = ListParams::default().labels(&format!("{}={NAME}", api::labels::PART_OF));
        let left = api_of(&ns, "Certificate", "certificates")
            .list(&labels)
            .await?
            .items;
        ensure!(left.is_empty(), "{left:?}");
        ns.check_cluster(NAME, 3).await
    })
    .await
}
