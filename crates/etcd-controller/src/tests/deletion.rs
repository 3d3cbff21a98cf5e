//! The deletion of an Etcd.

use operator::apply::Applier;

use super::*;

#[tokio::test]
async fn an_etcd_is_deleted_with_six_requests() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 3));
    reconcile(&server, "main", Config::default()).await.unwrap();
    let mut manifest = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    manifest["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    server.put::<Etcd>(manifest);
    let mut methods = Vec::new();
    for _ in 0..3 {
        reconcile(&server, "main", Config::default()).await.unwrap();
        methods.extend(server.requests().into_iter().map(|request| request.method));
    }
    // Is the StatefulSet its own? Report, delete it; are there other pods? Delete the members, remove the finalizer.
    assert_eq!(methods, ["GET", "PATCH", "DELETE", "GET", "DELETE", "PATCH"]);
    assert_eq!(server.get::<Etcd>("main").unwrap().finalizers().len(), 0);
}

/// Server-side apply removes fields that aren't repeated.
#[tokio::test]
async fn deletion_keeps_other_fields_of_the_status() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    reconcile(&server, "main", Config::default()).await.unwrap();
    let mut manifest = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    let before = manifest["status"].clone();
    manifest["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    server.put::<Etcd>(manifest);
    reconcile(&server, "main", Config::default()).await.unwrap();
    let request = server
        .requests()
        .into_iter()
        .find(|request| request.path.ends_with("/status"));
    let status = request.unwrap().body["status"].clone();
    assert_eq!(status["lastOperation"]["type"], "Delete");
    for field in ["observedGeneration", "selector", "etcd"] {
        assert!(!status[field].is_null(), "{field}");
        assert_eq!(status[field], before[field], "{field}");
    }
    let member =
        json!({"apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember", "name": "main-0"});
    assert_eq!(status["memberRefs"], json!([member]));
    assert!(server.get::<StatefulSet>("main").is_none());
}

/// `kubectl delete --cascade=orphan`
#[tokio::test]
async fn a_deletion_that_orphans_keeps_all_children() {
    for is_released in [false, true] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 1));
        reconcile(&server, "main", Config::default()).await.unwrap();
        let mut manifest = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
        manifest["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        if is_released {
            let mut set = serde_json::to_value(server.get::<StatefulSet>("main").unwrap()).unwrap();
            set["metadata"]["ownerReferences"] = json!([]);
            server.put::<StatefulSet>(set);
        } else {
            let finalizers = manifest["metadata"]["finalizers"].as_array_mut().unwrap();
            finalizers.push(json!("orphan"));
        }
        server.put::<Etcd>(manifest);
        reconcile(&server, "main", Config::default()).await.unwrap();
        assert_eq!(written(&server), [""; 0]);
        let finalizers = server.get::<Etcd>("main").unwrap().finalizers().to_vec();
        assert!(!finalizers.contains(&labels::finalizer::DRUID.to_owned()));
    }
}

#[tokio::test]
async fn a_stale_etcd_does_not_adopt_the_children_that_its_deletion_has_released() {
    for is_gone in [false, true] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 1));
        reconcile(&server, "main", Config::default()).await.unwrap();
        let stale: Etcd = server.get("main").unwrap();

        server.patch::<StatefulSet>("main", &json!({"metadata": {"ownerReferences": []}}));
        if is_gone {
            server.remove::<Etcd>("main");
        } else {
            server.patch::<Etcd>(
                "main",
                &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            );
        }
        let result = reconcile_as(&server, stale, Config::default()).await;

        let set: StatefulSet = server.get("main").unwrap();
        assert_eq!(set.owner_references(), [], "{result:?}");
        assert!(result.is_err());
    }
}

/// The StatefulSet is deleted and created again to change its volumes, and its pods run without an owner meanwhile.
#[tokio::test]
async fn a_deletion_that_orphans_keeps_the_members_while_their_stateful_set_is_missing() {
    for (is_orphaned, members_left) in [(true, 1), (false, 0)] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 1));
        reconcile(&server, "main", Config::default()).await.unwrap();
        server.remove::<StatefulSet>("main");
        let stale = controller(&server, Config::default(), Arc::default()).await;

        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        server.patch::<Etcd>("main", &deleted);
        if is_orphaned {
            let released = json!({"metadata": {"ownerReferences": []}});
            server.patch::<ConfigMap>(&api::names::config_map("main"), &released);
        }
        stale
            .reconcile(Arc::new(server.get("main").unwrap()))
            .await
            .unwrap();

        assert_eq!(server.list::<EtcdMember>().len(), members_left);
    }
}

/// The cache lacks the last version of the child, which may or may not have lost its owner.
#[tokio::test]
async fn an_update_from_a_stale_cache_does_not_adopt_a_released_child() {
    for is_released in [false, true] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 1));
        reconcile(&server, "main", Config::default()).await.unwrap();
        let mut wanted: StatefulSet = server.get("main").unwrap();
        wanted.labels_mut().insert("edited".to_owned(), String::new());
        let mut cached: StatefulSet = server.get("main").unwrap();
        let mut stored = cached.clone();
        cached.metadata.resource_version = Some("7".to_owned());
        stored.metadata.resource_version = Some("8".to_owned());
        if is_released {
            stored.owner_references_mut().clear();
            server.remove::<Etcd>("main");
        }
        server.put::<StatefulSet>(json!(stored));

        let result = Applier::new(server.client(), "test")
            .apply(&wanted, Some(&cached))
            .await;

        let set: StatefulSet = server.get("main").unwrap();
        assert_eq!(set.owner_references(), stored.owner_references());
        assert_eq!(set.labels().contains_key("edited"), !is_released, "{result:?}");
    }
}
