//! The CA of an installation is replaced, and the etcd-controller starts again between the steps. Stewards aren't there, so
//! the test reports what they have loaded.

use anyhow::ensure;
use api::{
    labels::annotation,
    names,
    steward::certificates_hash,
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{TestNamespace, api_server::run, authority::request, namespace::etcd};
use etcd_controller::Config;
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use operator::Context;
use serde_json::json;
use tokio::task::JoinHandle;

/// The Secrets of both sides of a connection.
const SIDES: [&str; 2] = ["t1-steward-tls", "druid-opstask-controller-client"];

fn value(secret: &Secret, key: &str) -> ByteString {
    let data = secret.data.as_ref();
    data.and_then(|data| data.get(key)).cloned().unwrap_or_default()
}

fn trusted(secret: &Secret) -> usize {
    String::from_utf8_lossy(&value(secret, "ca.crt").0)
        .matches("BEGIN")
        .count()
}

/// Reports that all stewards have loaded what is in their Secret now.
async fn load(ns: &TestNamespace) -> anyhow::Result<()> {
    let secret = ns.api::<Secret>().get(SIDES[0]).await?;
    let hash = certificates_hash([value(&secret, "ca.crt").0]);
    let status = Patch::Merge(json!({"status": {"observedStewardTLSHash": hash}}));
    for ordinal in 0..3 {
        let members = ns.api::<EtcdMember>();
        let name = format!("t1-{ordinal}");
        members
            .patch_status(&name, &PatchParams::default(), &status)
            .await?;
    }
    Ok(())
}

/// The etcd-controller, in the test's own process.
struct Controller {
    context: Context,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Controller {
    fn start(ns: &TestNamespace) -> Self {
        let context = Context::new(ns.client.clone(), "etcd-controller", "e2e", ns.name.clone());
        let task = tokio::spawn(etcd_controller::run(context.clone(), Config::default()));
        Self { context, task }
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.context.shutdown.cancel();
        self.task.await?
    }
}

/// Waits until both sides trust so many CAs, and returns their certificates.
async fn sides(
    ns: &TestNamespace,
    count: usize,
    old: Option<&[ByteString]>,
) -> anyhow::Result<Vec<ByteString>> {
    let mut certificates = Vec::new();
    for (side, name) in SIDES.iter().enumerate() {
        let old = old.map(|old| old[side].clone());
        let has_followed = |secret: &Secret| {
            trusted(secret) == count && old.as_ref().is_none_or(|old| value(secret, "tls.crt") != *old)
        };
        let secret = ns.wait_until(name, "follow the CA", has_followed).await?;
        certificates.push(value(&secret, "tls.crt"));
    }
    Ok(certificates)
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn the_ca_of_the_installation_is_replaced_in_steps() -> anyhow::Result<()> {
    run(&[], async |ns| {
        let controller = Controller::start(&ns);
        ns.apply::<Etcd>(&etcd("t1", 3, &json!({}))).await?;
        let secrets: Api<Secret> = ns.api();
        let first = sides(&ns, 1, None).await?;
        ns.wait_until("t1-2", "be created", |_: &EtcdMember| true).await?;
        load(&ns).await?;

        request(&secrets, annotation::OPERATION_ROTATE_CA).await?;
        ensure!(
            sides(&ns, 2, None).await? == first,
            "the stewards don't trust the new CA yet"
        );
        ns.wait_until(names::DRUID_CA_SECRET, "name a member", |secret: &Secret| {
            let progress = secret.metadata.annotations.as_ref();
            let progress = progress.and_then(|all| all.get(annotation::AUTHORITY_ROTATION));
            progress.is_some_and(|progress| progress.contains("/t1-0"))
        })
        .await?;
        controller.stop().await?;
        let controller = Controller::start(&ns);
        load(&ns).await?;
        let second = sides(&ns, 2, Some(&first)).await?;

        request(&secrets, annotation::OPERATION_DROP_OLD_CA).await?;
        load(&ns).await?;
        ensure!(
            sides(&ns, 1, None).await? == second,
            "the certificates have changed again"
        );
        controller.stop().await
    })
    .await
}
