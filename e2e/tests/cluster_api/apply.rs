//! Server-side apply on a real API server.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, PostParams},
};
use operator::apply::{Applier, Change};
use serde_json::{Value, json};

fn config(namespace: &str, data: &Value) -> serde_json::Result<ConfigMap> {
    serde_json::from_value(json!({"metadata": {"name": "a", "namespace": namespace}, "data": data}))
}

/// An object that isn't in a cache may exist all the same. It isn't changed, and one request finds that out.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn creates_only_what_does_not_exist() -> anyhow::Result<()> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let client = Client::try_default().await?;
    let namespaces = Api::<Namespace>::all(client.clone());
    let namespace = serde_json::from_value(json!({"metadata": {"generateName": "operator-test-"}}))?;
    let namespace = namespaces
        .create(&PostParams::default(), &namespace)
        .await?
        .name_any();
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
    namespaces.delete(&namespace, &DeleteParams::default()).await?;
    Ok(())
}
