//! Server-side apply on a real API server.

use e2e::namespace::WAIT_TIMEOUT;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use kube::{
    Api, Client, Resource as _, ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams, PostParams},
    runtime::wait::await_condition,
};
use operator::apply::{Applier, ApplyError, Change};
use serde_json::{Value, json};
use tokio::time::timeout;

fn config(namespace: &str, data: &Value) -> serde_json::Result<ConfigMap> {
    serde_json::from_value(json!({"metadata": {"name": "a", "namespace": namespace}, "data": data}))
}

async fn new_namespace() -> anyhow::Result<(Client, String)> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let client = Client::try_default().await?;
    let namespaces = Api::<Namespace>::all(client.clone());
    let namespace = serde_json::from_value(json!({"metadata": {"generateName": "operator-test-"}}))?;
    let namespace = namespaces.create(&PostParams::default(), &namespace).await?;
    Ok((client, namespace.name_any()))
}

async fn delete_namespace(client: Client, name: &str) -> anyhow::Result<()> {
    Api::<Namespace>::all(client)
        .delete(name, &DeleteParams::default())
        .await?;
    Ok(())
}

/// An object that isn't in a cache may exist all the same. It isn't changed, and one request finds that out.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn creates_only_what_does_not_exist() -> anyhow::Result<()> {
    let (client, namespace) = new_namespace().await?;
    let api = Api::<ConfigMap>::namespaced(client.clone(), &namespace);
    let applier = Applier::new(client.clone(), "tests");

    assert!(
        applier
            .create(&config(&namespace, &json!({"a": "1", "b": "1"}))?)
            .await?
    );
    assert!(!applier.create(&config(&namespace, &json!({"a": "2"}))?).await?);
    let created = api.get("a").await?;
    assert_eq!(serde_json::to_value(&created.data)?, json!({"a": "1", "b": "1"}));
    let managers: Vec<_> = created
        .managed_fields()
        .iter()
        .map(|fields| &fields.operation)
        .collect();
    assert_eq!(managers, [&Some("Apply".to_owned())]);
    // It has the same manager as after other applies, which can remove a field.
    let wanted = config(&namespace, &json!({"a": "1"}))?;
    assert_eq!(applier.apply(&wanted, Some(&created)).await?, Change::Updated);
    assert_eq!(serde_json::to_value(api.get("a").await?.data)?, json!({"a": "1"}));

    // The API server gives it an address when it creates it.
    let spec = json!({"ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "a", "namespace": namespace}, "spec": spec});
    let service: Service = serde_json::from_value(service)?;
    assert!(applier.create(&service).await?);
    assert!(!applier.create(&service).await?);
    delete_namespace(client, &namespace).await
}

#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_secret_loses_only_the_data_that_was_read() -> anyhow::Result<()> {
    let (client, namespace) = new_namespace().await?;
    let api = Api::<Secret>::namespaced(client.clone(), &namespace);
    let applier = Applier::new(client.clone(), "tests");
    let secret = |data: Value| {
        serde_json::from_value::<Secret>(
            json!({"metadata": {"name": "a", "namespace": namespace}, "data": data}),
        )
    };
    let edit = async |patch: Value| {
        api.patch("a", &PatchParams::default(), &Patch::Merge(patch))
            .await
    };
    let (first, second) = (
        secret(json!({"a": "MQ==", "b": "MQ=="}))?,
        secret(json!({"a": "Mg=="}))?,
    );

    assert_eq!(applier.apply_secret(&first, None).await?, Change::Created);
    let refused = applier.apply_secret(&second, None).await;
    assert!(
        matches!(refused, Err(ApplyError::SecretChanged(_))),
        "{refused:?}"
    );
    let read = api.get("a").await?;
    assert_eq!(read.data, first.data);

    // Other metadata is no obstacle, and the key `b` belongs to the manager that has created it.
    edit(json!({"metadata": {"labels": {"a": "b"}}})).await?;
    assert_eq!(applier.apply_secret(&second, Some(&read)).await?, Change::Updated);
    let read = api.get("a").await?;
    assert_eq!(read.data, second.data);

    let edited = edit(json!({"data": {"a": "Mw=="}})).await?;
    let refused = applier.apply_secret(&first, Some(&read)).await;
    assert!(
        matches!(refused, Err(ApplyError::SecretChanged(_))),
        "{refused:?}"
    );
    assert_eq!(api.get("a").await?.data, edited.data);

    api.delete("a", &DeleteParams::default()).await?;
    applier.apply_secret(&first, Some(&edited)).await?;
    assert_eq!(api.get("a").await?.data, first.data);
    delete_namespace(client, &namespace).await
}

/// `stale` is the child as a lagging cache has it: without its later versions, and so with its owner.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn a_stale_child_is_updated_until_its_owner_orphans_it() -> anyhow::Result<()> {
    let (client, namespace) = new_namespace().await?;
    let api = Api::<ConfigMap>::namespaced(client.clone(), &namespace);
    let applier = Applier::new(client.clone(), "tests");
    let owner = serde_json::from_value(json!({"metadata": {"name": "owner"}}))?;
    let owner = api.create(&PostParams::default(), &owner).await?;
    let child = |value: &str| {
        let mut child = config(&namespace, &json!({"a": value}))?;
        child
            .owner_references_mut()
            .extend(owner.controller_owner_ref(&()));
        anyhow::Ok(child)
    };
    assert!(applier.create(&child("first")?).await?);
    let stale = api.get("a").await?;

    api.delete("a", &DeleteParams::default()).await?;
    for value in ["after a deletion", "after a conflict"] {
        applier.apply(&child(value)?, Some(&stale)).await?;
        assert_eq!(api.get("a").await?.data, child(value)?.data);
    }

    // Owner and child are of one kind, so the garbage collector sees the child before this deletion.
    api.delete("owner", &DeleteParams::orphan()).await?;
    let is_gone = |owner: Option<&ConfigMap>| owner.is_none();
    timeout(WAIT_TIMEOUT, await_condition(api.clone(), "owner", is_gone)).await??;
    let refused = applier.apply(&child("after the release")?, Some(&stale)).await;
    assert!(
        matches!(refused, Err(ApplyError::OwnerDeleted { .. })),
        "{refused:?}"
    );
    assert_eq!(api.get("a").await?.owner_references(), []);
    delete_namespace(client, &namespace).await
}
