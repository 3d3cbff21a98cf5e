//! A tool replaces the labels or the annotations of an Etcd.

use api::takeover::{OPERATOR_LABEL, taken_over};

use super::{
    takeover::{after, cluster, condition, label},
    *,
};

fn without(kind: &str) -> Value {
    json!({"metadata": {kind: null}})
}

fn stored(server: &Server) -> Etcd {
    server.get("main").unwrap()
}

#[tokio::test]
async fn an_annotation_comes_back_unless_it_alone_was_removed() {
    for key in [
        annotation::ALLOW_UNHEALTHY_POD_EVICTION,
        annotation::ALLOW_UPGRADE,
        annotation::DISABLE_PROTECTION,
        annotation::IGNORE_FOREIGN_VOTERS,
        annotation::SKIP_SNAPSHOT,
        annotation::SUSPEND_SPEC_RECONCILE,
        annotation::USE_DEFAULT_VERSION,
    ] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 1));
        after(&server, &json!({})).await;
        let set = |value: Value| json!({"metadata": {"annotations": {key: value}}});
        after(&server, &set(json!("true"))).await;
        after(&server, &without("annotations")).await;
        assert_eq!(stored(&server).annotations()[key], "true");
        after(&server, &set(Value::Null)).await;
        after(&server, &without("annotations")).await;
        assert!(stored(&server).annotations().is_empty(), "{key}");
    }
}

#[tokio::test]
async fn the_class_comes_back_until_it_is_empty() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    for (class, restored) in [("canary", Some("canary")), ("", None)] {
        after(&server, &json!({"metadata": {"labels": {labels::CLASS: class}}})).await;
        after(&server, &without("labels")).await;
        assert_eq!(
            stored(&server).labels().get(labels::CLASS).map(String::as_str),
            restored
        );
    }
}

#[tokio::test]
async fn a_takeover_and_a_hand_back_outlive_the_label() {
    let server = cluster("etcd-wrapper:v0.8.0", 0);
    let suspended = |value| json!({"metadata": {"annotations": {annotation::SUSPEND_SPEC_RECONCILE: value}}});
    for (operator, image) in [
        ("druid", Config::default().takeover_image),
        ("etcd-druid", "etcd-wrapper:v0.8.0".to_owned()),
    ] {
        // The label is lost before the move can begin.
        server.patch::<Etcd>("main", &suspended(json!("")));
        after(&server, &label(operator)).await;
        server.patch::<Etcd>("main", &suspended(Value::Null));
        for _ in 0..4 {
            after(&server, &without("labels")).await;
        }
        assert_eq!(after(&server, &without("labels")).await, image);
        assert_eq!(stored(&server).labels()[OPERATOR_LABEL], operator);
    }
}

#[tokio::test]
async fn a_reserved_cluster_that_loses_its_label_stays_with_etcd_druid() {
    let server = cluster("etcd-wrapper:v0.8.0", 1);
    after(&server, &label("etcd-druid")).await;
    after(&server, &without("labels")).await;
    assert_eq!(condition(&server).reason, taken_over::POSSIBLE);
    assert_eq!(stored(&server).retained_label(OPERATOR_LABEL), Some(""));
}
