//! `spec.imagePullSecrets` reaches pods through their ServiceAccount, beside the secrets of the installation and of others.

use super::{scaling::want, *};

fn references(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"name": name})).collect()
}

/// Reconciles the Etcd with these pull secrets until nothing changes. Returns those of the account.
async fn secrets_with(server: &Arc<Server>, of_installation: &[&str], of_spec: &[&str]) -> String {
    want(server, 1, |etcd| {
        etcd["spec"]["imagePullSecrets"] = references(of_spec);
    });
    let mut config = Config::default();
    config.images.pull_secrets = serde_json::from_value(references(of_installation)).unwrap();
    for _ in 0..3 {
        reconcile(server, "main", config.clone()).await.unwrap();
    }
    assert_eq!(written(server), [""; 0]);
    let account: ServiceAccount = server.get("main").unwrap();
    let secrets = account.image_pull_secrets.into_iter().flatten();
    secrets.map(|secret| secret.name).collect::<Vec<_>>().join(" ")
}

fn new_etcd() -> Arc<Server> {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    server
}

#[tokio::test]
async fn the_secrets_of_the_spec_come_and_go_beside_those_of_the_installation() {
    let server = new_etcd();
    for (of_spec, expected) in [
        (&["team"][..], "druid team"),
        (&["other", "druid", "other"], "druid other"),
        (&[], "druid"),
    ] {
        assert_eq!(secrets_with(&server, &["druid"], of_spec).await, expected);
    }
}

#[tokio::test]
async fn the_secrets_of_a_platform_stay() {
    let server = new_etcd();
    assert_eq!(secrets_with(&server, &[], &["team"]).await, "team");
    assert_eq!(secrets_with(&server, &[], &[]).await, "");
    assert_eq!(secrets_with(&server, &[], &["team"]).await, "team");
    let added = json!({"imagePullSecrets": references(&["team", "platform"])});
    server.patch::<ServiceAccount>("main", &added);
    assert_eq!(secrets_with(&server, &[], &[]).await, "platform");
}

#[tokio::test]
async fn a_prepared_account_keeps_what_it_has_brought() {
    for (brought, expected) in [(&["own"][..], "own"), (&[], "")] {
        let server = new_etcd();
        server.put::<ServiceAccount>(json!({
            "metadata": {"name": "main", "namespace": "ns", "annotations": {annotation::PREPARED_ACCOUNT: ""}},
            "imagePullSecrets": references(brought),
        }));
        assert_eq!(secrets_with(&server, &[], &["own", "team"]).await, "own team");
        assert_eq!(secrets_with(&server, &[], &[]).await, expected);
    }
}

/// A pod that can't pull its image never gets the secrets that its account has got since.
#[tokio::test]
async fn only_the_secrets_of_the_spec_change_the_pod_template() {
    let server = new_etcd();
    let template_with = async |of_installation, of_spec| {
        secrets_with(&server, of_installation, of_spec).await;
        json!(server.get::<StatefulSet>("main"))["spec"]["template"].take()
    };
    let plain = template_with(&[], &[]).await;
    assert_eq!(template_with(&["druid"], &[]).await, plain);
    let with_secret = template_with(&["druid"], &["team"]).await;
    assert_ne!(with_secret, plain);
    assert!(
        with_secret["spec"]["imagePullSecrets"].is_null(),
        "a list of the pod would hide that of the account"
    );
}
