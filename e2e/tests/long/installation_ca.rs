//! The CA of an installation is replaced while controllers call stewards. All its Etcds have to follow, so the scenario has
//! its own installation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use api::{
    labels::annotation,
    names,
    steward::{certificates_hash, server_name},
    v1alpha1::{Etcd, EtcdMember},
};
use e2e::{
    TestNamespace,
    authority::request,
    installation::with_second_installation,
    namespace::{etcd, reach_condition, run},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use steward_client::{MembersApi as _, StewardClient, StewardError, Target};
use tokio::time::{sleep, timeout};

const CLASS: &str = "rotating";
/// The kubelets update the files of all pods within a minute or two.
const STEP_TIMEOUT: Duration = Duration::from_mins(3);

/// How many CAs are trusted, and whether the first one signs.
fn state(secret: &Secret) -> Option<(usize, bool)> {
    let text = |key: &str| String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok();
    let (trusted, signing) = (text("ca.crt")?, text("tls.crt")?);
    Some((
        trusted.matches("BEGIN").count(),
        trusted.starts_with(signing.trim()),
    ))
}

async fn wait_for(secrets: &Api<Secret>, expected: (usize, bool)) -> anyhow::Result<()> {
    let has_state = |secret: Option<&Secret>| secret.and_then(state) == Some(expected);
    let reached = reach_condition(secrets, names::DRUID_CA_SECRET, has_state);
    if timeout(STEP_TIMEOUT, reached).await.is_err() {
        let secret = secrets.get(names::DRUID_CA_SECRET).await?;
        let progress = secret.annotations().get(annotation::AUTHORITY_ROTATION);
        anyhow::bail!("the CA doesn't get to {expected:?}: {progress:?}");
    }
    Ok(())
}

/// Calls a steward as the controllers do, until `stop`. Returns the number of calls. Connections stay open, so there is a new
/// client after some calls.
async fn call(ns: TestNamespace, stop: Arc<AtomicBool>) -> anyhow::Result<usize> {
    let pods = ns.pods("t1").await?;
    let pod = pods.first().and_then(e2e::client::pod_address);
    let target = Target {
        address: format!("{}:8080", pod.context("a pod with an address")?),
        server_name: server_name("t1", &ns.name),
        direct: None,
    };
    let secret = names::controller_client_secret("etcd-controller");
    let mut calls = 0;
    while !stop.load(Ordering::Relaxed) {
        let client = StewardClient::new(ns.client.clone(), &ns.name, &secret);
        while let Err(StewardError::NoIdentity(_)) = client.list_members(&target).await {
            sleep(Duration::from_millis(20)).await;
        }
        for _ in 0..10 {
            let members = client.list_members(&target).await;
            members.with_context(|| format!("after {calls} calls"))?;
            calls += 1;
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(calls)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_ca_of_the_installation_is_replaced_under_calls() -> anyhow::Result<()> {
    run("authority", |ns| async move {
        let ns = ns.with_class(CLASS);
        let values = format!("scope.class={CLASS},scope.namespaces={{{}}}", ns.name);
        with_second_installation(&ns, &values, Box::pin(replace_under_calls(&ns))).await?;
        ns.move_to_class::<Etcd>("").await
    })
    .await
}

async fn replace_under_calls(ns: &TestNamespace) -> anyhow::Result<()> {
    ns.apply::<Etcd>(&etcd("t1", 1, &json!({}))).await?;
    ns.wait_until_ready("t1").await?;
    let secrets = ns.api::<Secret>();
    let stop = Arc::new(AtomicBool::new(false));
    let calls = tokio::spawn(call(ns.clone(), Arc::clone(&stop)));

    request(&secrets, annotation::OPERATION_ROTATE_CA).await?;
    wait_for(&secrets, (2, false)).await?;
    wait_for(&secrets, (2, true)).await?;
    request(&secrets, annotation::OPERATION_DROP_OLD_CA).await?;
    wait_for(&secrets, (1, true)).await?;
    let secret = secrets.get(names::DRUID_CA_SECRET).await?;
    let trusted = secret.data.as_ref().and_then(|data| data.get("ca.crt"));
    let hash = certificates_hash([&trusted.context("no ca.crt")?.0]);
    ns.wait_until("t1-0", "load the CA", move |member: &EtcdMember| {
        let status = member.status.as_ref();
        status.is_some_and(|status| status.observed_steward_tls_hash.as_ref() == Some(&hash))
    })
    .await?;
    // Calls over connections that begin after it.
    sleep(Duration::from_secs(5)).await;
    stop.store(true, Ordering::Relaxed);
    let calls = calls.await??;
    eprintln!("{calls} calls, and none failed");
    ensure!(calls > 100, "only {calls} calls");
    Ok(())
}
