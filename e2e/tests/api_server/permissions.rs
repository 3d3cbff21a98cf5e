//! What RBAC allows Druid's accounts: the table of docs/reference/permissions.md, and the grants for Jobs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::{Etcd, EtcdCopyBackupsTask, EtcdOpsTask};
use e2e::{
    TestNamespace,
    controllers::CONTROLLERS,
    installation::ControlPlane,
    namespace::{etcd, observed},
};
use futures::future::try_join_all;
use k8s_openapi::api::{authorization::v1::SubjectAccessReview, batch::v1::Job};
use kube::{Api, Client, api::PostParams};
use serde_json::{Value, json};
use testkit::eventually::eventually;

const PAGE: &str = include_str!("../../../docs/reference/permissions.md");
const VERBS: &str =
    "get list watch create update patch delete deletecollection use bind escalate impersonate";

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn what_is_not_listed_is_denied() -> Result<()> {
    let plane = ControlPlane::start().await?;
    plane.install("druid", "profile=default").await?;
    let client = plane.api.client().await?;
    let ns = TestNamespace::create(&client, "team").await?;
    let controllers = plane.start_controllers("druid").await?;
    ns.apply::<Etcd>(&etcd("t1", 1, &json!({}))).await?;
    ns.wait_until("t1", "be reconciled", observed).await?;
    drop(controllers);

    let table = table()?;
    let mut resources = served_resources(&client).await?;
    resources.extend(table.keys().map(|resource| (*resource).to_owned()));
    let accounts = CONTROLLERS.map(|name| format!("druid:{name}"));
    let mut differences = Vec::new();
    for (column, account) in accounts.iter().map(String::as_str).chain(["team:t1"]).enumerate() {
        for resource in &resources {
            let listed = table.get(resource.as_str()).map_or("", |row| row[column]);
            let allowed = verbs(&client, account, resource, "team/t1-0").await?;
            if allowed
                != listed
                    .replace("read", "get,list,watch")
                    .replace("write", "create,patch,delete")
            {
                differences.push(format!(
                    "{account} on {resource}: {allowed:?}, but the page has {listed:?}"
                ));
            }
        }
    }
    ensure!(differences.is_empty(), "{differences:#?}");
    for (account, resource, object) in [
        ("druid:custodian", "secrets", "druid/druid-ca"),
        ("druid:compaction-controller", "secrets", "druid/druid-ca"),
        ("druid:opstask-controller", "secrets", "druid/druid-ca"),
        (
            "druid:opstask-controller",
            "secrets",
            "druid/druid-etcd-controller-client",
        ),
        ("team:t1", "etcdmembers.druid.gardener.cloud", "team/t2-0"),
        ("team:t1", "leases.coordination.k8s.io", "default/t1-0"),
    ] {
        let allowed = verbs(&client, account, resource, object).await?;
        ensure!(allowed.is_empty(), "{account} on {object}: {allowed}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn jobs_get_what_their_etcd_or_copy_names() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let client = plane.api.client().await?;
    let ns = TestNamespace::create(&client, "team").await?;
    plane
        .install(
            "druid",
            "profile=restricted,scope.namespaces={team},policy.localRoots={/backups}",
        )
        .await?;
    let _controllers = plane.start_controllers("druid").await?;
    plane
        .kubectl("-n team create secret generic folder --from-literal=hostPath=/backups/team")
        .await?;
    plane.kubectl("-n team create secret generic keys").await?;
    let wait_for_verbs = async |controller: &str, secret: &str, expected: &str| {
        let (account, secret) = (format!("druid:{controller}"), format!("team/{secret}"));
        eventually(async || {
            let allowed = verbs(&client, &account, "secrets", &secret).await?;
            ensure!(allowed == expected, "{account} on {secret}: {allowed:?}");
            Ok(())
        })
        .await
    };

    let copy = json!({"sourceStore": store("S3", "keys"), "targetStore": store("Local", "folder")});
    let task = |kind: &str, name: &str, spec: Value| json!({"apiVersion": "druid.gardener.cloud/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
    ns.apply::<EtcdOpsTask>(&task(
        "EtcdOpsTask",
        "a",
        json!({"config": {"etcdCopyBackups": copy}}),
    ))
    .await?;
    ns.wait_until("a-worker", "exist", |_: &Job| true).await?;
    wait_for_verbs("opstask-controller", "keys", "use").await?;
    wait_for_verbs("compaction-controller", "folder", "").await?;
    plane.kubectl("-n team delete etcdopstask a --timeout=3m").await?;
    wait_for_verbs("opstask-controller", "folder", "").await?;
    ns.apply::<EtcdCopyBackupsTask>(&task("EtcdCopyBackupsTask", "b", copy))
        .await?;
    ns.wait_until("b-worker", "exist", |_: &Job| true).await?;

    for (backup, expected) in [
        (json!({"store": store("Local", "folder")}), "get,use"),
        (json!({}), ""),
    ] {
        let mut manifest = etcd("t1", 1, &backup);
        manifest["spec"]["etcd"] = json!({"clientUrlTls": {"managed": {}}, "peerUrlTls": {"managed": {}}});
        ns.apply::<Etcd>(&manifest).await?;
        wait_for_verbs("compaction-controller", "folder", expected).await?;
    }
    Ok(())
}

/// Nobody grants them the Secret of a Local store by name.
#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn controllers_without_an_etcd_controller_read_secrets_unless_restricted() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let client = plane.api.client().await?;
    let wait_for_verbs = async |expected: &str| {
        eventually(async || {
            for account in ["druid:compaction-controller", "druid:opstask-controller"] {
                let allowed = verbs(&client, account, "secrets", "team/folder").await?;
                ensure!(allowed == expected, "{account}: {allowed:?}");
            }
            Ok(())
        })
        .await
    };
    plane
        .install("druid", "controllers.etcd-controller.enabled=false")
        .await?;
    wait_for_verbs("get").await?;
    plane.upgrade("druid", "profile=restricted").await?;
    wait_for_verbs("").await
}

fn store(provider: &str, secret: &str) -> Value {
    json!({"provider": provider, "container": "bkp", "prefix": "p", "secretRef": {"name": secret}})
}

/// The cells of each resource, in the order of [`CONTROLLERS`], and then the member's.
fn table() -> Result<BTreeMap<&'static str, Vec<&'static str>>> {
    let (_, text) = PAGE.split_once("<!-- rights -->\n").context("the table")?;
    let mut table = BTreeMap::new();
    for row in text.lines().skip(2).take_while(|line| !line.is_empty()) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        table.extend(
            cells[1]
                .split(", ")
                .map(|resource| (resource, cells[2..].to_vec())),
        );
    }
    Ok(table)
}

/// All that the API server has, as `resource/subresource.group`.
async fn served_resources(client: &Client) -> Result<BTreeSet<String>> {
    let core = client.list_core_api_resources("v1").await?.resources;
    let mut all: BTreeSet<_> = core.into_iter().map(|resource| resource.name).collect();
    for group in client.list_api_groups().await?.groups {
        for version in &group.versions {
            let resources = client
                .list_api_group_resources(&version.group_version)
                .await?
                .resources;
            all.extend(
                resources
                    .iter()
                    .map(|resource| format!("{}.{}", resource.name, group.name)),
            );
        }
    }
    Ok(all)
}

/// What an account may do with the object `namespace/name`, besides what Kubernetes allows all accounts.
async fn verbs(client: &Client, account: &str, resource: &str, object: &str) -> Result<String> {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (namespace, name) = object.split_once('/').context("a namespace")?;
    let reviews = &Api::<SubjectAccessReview>::all(client.clone());
    let allowed = try_join_all(VERBS.split(' ').map(|verb| async move {
        let review = serde_json::from_value(json!({"spec": {
            "user": format!("system:serviceaccount:{account}"),
            "resourceAttributes": {
                "verb": verb, "group": group, "resource": resource, "subresource": subresource,
                "namespace": namespace, "name": name,
            },
        }}))?;
        let status = reviews.create(&PostParams::default(), &review).await?.status;
        anyhow::Ok(status.context("a status")?.allowed.then_some(verb))
    }));
    Ok(allowed.await?.into_iter().flatten().collect::<Vec<_>>().join(","))
}
