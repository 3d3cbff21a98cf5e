//! CAs and their certificates are replaced while clients write: those of users in one edit, those of Druid on request.

use anyhow::ensure;
use api::{labels::annotation, names, steward::tls as keys, v1alpha1::Etcd};
use e2e::{
    TestNamespace,
    namespace::{etcd, example},
    quiet::run_quietly,
    tls::{has_valid_certificates, tls, value},
    writer::Endpoint,
};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::ResourceExt as _;
use serde_json::json;

/// Creates a cluster with certificates for one port.
async fn start(ns: &TestNamespace, port: &str, field: &str) -> anyhow::Result<()> {
    ns.certificates(port, "t1").await?;
    let mut manifest = etcd("t1", 3, &json!({}));
    manifest["spec"]["etcd"][field] = tls(port);
    ns.apply::<Etcd>(&manifest).await?;
    ns.wait_until_ready("t1").await?;
    Ok(())
}

/// Replaces the Secrets of the port, and waits until the members use nothing else.
async fn replace(ns: &TestNamespace, port: &str, ca: &str, certificate: &str) -> anyhow::Result<()> {
    ns.certificates(port, "t1").await?;
    let wanted = |name: &str, key: &str| {
        let (name, key) = (format!("{port}-{name}"), key.to_owned());
        async move {
            let secret = ns.api::<Secret>().get(&name).await?;
            anyhow::Ok(secret.data.unwrap_or_default().remove(&key))
        }
    };
    // Secrets aren't watched.
    ns.request_operation("t1", "reconcile").await?;
    let has = |key: &str, value: Option<ByteString>| {
        let key = key.to_owned();
        move |secret: &Secret| {
            value.is_some() && secret.data.as_ref().and_then(|data| data.get(&key)) == value.as_ref()
        }
    };
    let applied = names::etcd_tls_secret("t1");
    let new = has(certificate, wanted("server", "tls.crt").await?);
    ns.wait_until(&applied, "have the new certificate", new).await?;
    let new = has(ca, wanted("ca", "ca.crt").await?);
    ns.wait_until(&applied, "have only the new CA", new).await?;
    ns.wait_until("t1", "have rotated", has_valid_certificates)
        .await?;
    ns.wait_until_ready("t1").await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn certificates_of_the_peers_are_replaced_under_load() -> anyhow::Result<()> {
    run_quietly("peer-rotation", |ns| async move {
        start(&ns, "peer", "peerUrlTls").await?;
        let pods = ns.pod_uids("t1").await?;
        let writer = ns.start_writer("t1").await?;
        replace(&ns, "peer", keys::PEER_CA, keys::PEER_CERT).await?;
        writer.stop_and_check().await?;
        ensure!(ns.pod_uids("t1").await? == pods, "pods were replaced");
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// The writer reads its certificates as the stewards do, which are clients too.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn certificates_for_clients_are_replaced_under_load() -> anyhow::Result<()> {
    run_quietly("client-rotation", |ns| async move {
        start(&ns, "client", "clientUrlTls").await?;
        let pods = ns.pod_uids("t1").await?;
        let writer = ns.start_writer_at(Endpoint::TlsService("t1")).await?;
        replace(&ns, "client", keys::CLIENT_CA, keys::CLIENT_SERVER_CERT).await?;
        writer.stop_and_check().await?;
        ensure!(ns.pod_uids("t1").await? == pods, "pods were replaced");
        ns.check_cluster("t1", 3).await
    })
    .await
}

/// The example names no certificate. Its clients use the Secret that is made for them, and read it again for each
/// connection.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn managed_certificates_are_replaced_under_load() -> anyhow::Result<()> {
    const NAME: &str = "etcd-managed-tls";
    run_quietly("managed-tls", |ns| async move {
        ns.apply::<Etcd>(&example("etcd-managed-tls.yaml", "Etcd")?)
            .await?;
        ns.wait_until_ready(NAME).await?;
        ns.wait_until(NAME, "have certificates", has_valid_certificates)
            .await?;
        let pods = ns.pod_uids(NAME).await?;
        let writer = ns.start_writer_at(Endpoint::TlsService(NAME)).await?;
        let (managed, applied) = (names::managed_tls_secret(NAME), names::etcd_tls_secret(NAME));
        let old = ns.api::<Secret>().get(&managed).await?;

        for operation in ["rotate-ca", "drop-old-ca"] {
            ns.request_operation(NAME, operation).await?;
            ns.wait_until(NAME, "have read the request", |etcd: &Etcd| {
                !etcd.annotations().contains_key(annotation::OPERATION)
            })
            .await?;
            let wanted = ns.api::<Secret>().get(&managed).await?;
            // Clients have a week to trust the new CA, unless the old one is dropped.
            let kept: &[&str] = if operation == "rotate-ca" {
                &[keys::CLIENT_SERVER_CERT, keys::CLIENT_SERVER_KEY]
            } else {
                &[]
            };
            for key in keys::OF_ETCD {
                ensure!(
                    (value(&wanted, key) == value(&old, key)) == kept.contains(&key),
                    "{operation}: {key}"
                );
            }
            ns.wait_until(&applied, "have the new certificates", |secret: &Secret| {
                let mut keys = keys::OF_ETCD.iter();
                keys.all(|key| value(secret, key) == value(&wanted, key))
            })
            .await?;
            ns.wait_until(NAME, "have followed", has_valid_certificates)
                .await?;
        }
        ns.wait_until_ready(NAME).await?;
        writer.stop_and_check().await?;
        ensure!(ns.pod_uids(NAME).await? == pods, "pods were replaced");
        ns.check_cluster(NAME, 3).await
    })
    .await
}
