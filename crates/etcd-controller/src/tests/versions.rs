//! Changes of etcd's minor version: what is done before new pods get the new image.

use api::etcd_version::TESTED_RELEASES;
use k8s_openapi::api::core::v1::Pod;
use steward_proto::v1::OperationState;

use super::{
    rollouts::{cluster, roll},
    volumes::size_of_new_volumes,
    *,
};
use crate::Images;

const STORE: &str = r#"{"store": {"provider": "S3", "container": "bkp", "prefix": "p"}}"#;

/// A cluster with backups whose three members run a version of etcd.
async fn running(version: &str) -> Arc<Server> {
    let server = cluster([("new", true), ("new", true), ("new", true)]).await;
    edit(&server, |etcd| {
        etcd["spec"]["etcd"]["image"] = json!(format!("etcd:{version}"));
        etcd["spec"]["backup"] = serde_json::from_str(STORE).unwrap();
    });
    reconcile(&server, "main", Config::default()).await.unwrap();
    for ordinal in 0..3 {
        let mut pod = serde_json::to_value(server.get::<Pod>(&format!("main-{ordinal}")).unwrap()).unwrap();
        pod["spec"] = json!({"containers": [{"name": "etcd", "image": format!("etcd:{version}")}]});
        server.put::<Pod>(pod);
        report(&server, ordinal, &json!({"etcdVersion": version}));
    }
    assert_eq!(image(&server), format!("etcd:{version}"));
    server
}

/// A member reports its versions.
fn report(server: &Server, ordinal: u32, versions: &Value) {
    let name = format!("main-{ordinal}");
    let mut member = serde_json::to_value(server.get::<EtcdMember>(&name).unwrap()).unwrap();
    member["status"] = versions.clone();
    member["status"]["clusterID"] = json!("c1");
    server.put::<EtcdMember>(member);
}

fn edit(server: &Server, change: impl FnOnce(&mut Value)) {
    let mut etcd = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    let generation = etcd["metadata"]["generation"].as_i64().unwrap();
    etcd["metadata"]["generation"] = json!(generation + 1);
    change(&mut etcd);
    server.put::<Etcd>(etcd);
}

fn want(server: &Server, version: &str) {
    edit(server, |etcd| {
        etcd["spec"]["etcd"]["image"] = json!(format!("etcd:{version}"));
    });
}

/// The image that new pods get.
fn image(server: &Server) -> String {
    let set: StatefulSet = server.get("main").unwrap();
    let pod = set.spec.unwrap().template.spec.unwrap();
    pod.containers[0].image.clone().unwrap()
}

/// State and description of the last operation, and the version that the members change to.
fn progress(server: &Server) -> (String, String, Option<String>) {
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    let last = status.last_operation.unwrap();
    (
        last.state.as_str().to_owned(),
        last.description,
        status.target_version,
    )
}

/// Each reconcile has a controller of its own, as after a restart.
#[tokio::test]
async fn a_snapshot_is_stored_before_the_members_change() {
    let (server, stewards) = (running("3.5.30").await, Arc::<FakeStewards>::default());
    edit(&server, |etcd| {
        etcd["spec"]["etcd"]["image"] = json!("etcd:3.6.16");
        etcd["spec"]["annotations"] = json!({"other": "change"});
        etcd["spec"]["storageCapacity"] = json!("99Gi");
    });
    *stewards.snapshot_state.lock() = OperationState::Running;
    for _ in 0..2 {
        assert_eq!(roll(&server, &stewards).await, [""; 0]);
        assert_eq!(image(&server), "etcd:3.5.30");
        let (state, description, target) = progress(&server);
        assert_eq!(state, "Processing");
        assert!(
            description.contains("a full snapshot is being taken"),
            "{description}"
        );
        assert_eq!(target.as_deref(), Some("3.6.16"));
    }

    // All other changes are applied: they may be what the backups need. The StatefulSet is created again for the larger
    // volumes.
    *stewards.snapshot_state.lock() = OperationState::Failed;
    roll(&server, &stewards).await;
    assert_eq!(size_of_new_volumes(&server).as_deref(), Some("99Gi"));
    assert_eq!(image(&server), "etcd:3.5.30");
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    assert_eq!(status.last_errors[0].code, "SnapshotBeforeUpdateFailed");
    let set: StatefulSet = server.get("main").unwrap();
    let template = set.spec.unwrap().template.metadata.unwrap();
    assert!(template.annotations.unwrap().contains_key("other"));

    *stewards.snapshot_state.lock() = OperationState::Succeeded;
    roll(&server, &stewards).await;
    let requests = stewards.snapshots.lock().clone();
    assert!(
        requests
            .iter()
            .all(|request| request.request_id == requests[0].request_id && !request.r#final),
        "{requests:?}"
    );
    assert_eq!(image(&server), "etcd:3.6.16");
    roll(&server, &stewards).await;
    assert_eq!(stewards.snapshots.lock().len(), requests.len());
    let (state, _, target) = progress(&server);
    assert_eq!((state.as_str(), target.as_deref()), ("Succeeded", Some("3.6.16")));
    for ordinal in 0..3 {
        report(&server, ordinal, &json!({"etcdVersion": "3.6.16"}));
    }
    roll(&server, &stewards).await;
    assert_eq!(progress(&server).2, None);
}

#[tokio::test]
async fn members_with_v2_data_stay_on_3_5_until_it_is_gone() {
    let (server, stewards) = (running("3.5.30").await, Arc::<FakeStewards>::default());
    *stewards.snapshot_state.lock() = OperationState::Succeeded;
    stewards.with_v2_data.lock().push("main-2");
    want(&server, "3.6.16");
    assert_eq!(roll(&server, &stewards).await, [""; 0]);
    assert_eq!(image(&server), "etcd:3.5.30");
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    let error = &status.last_errors[0];
    assert_eq!(error.code, "V2DataFound");
    assert!(error.description.contains("v2 data in pod main-2"), "{error:?}");

    stewards.with_v2_data.lock().clear();
    roll(&server, &stewards).await;
    assert_eq!(image(&server), "etcd:3.6.16");
}

#[tokio::test]
async fn no_snapshot_is_taken_without_a_store_or_if_the_user_skips_it() {
    let changes: [fn(&mut Value); 2] = [
        |etcd| etcd["spec"]["backup"] = json!({}),
        |etcd| etcd["metadata"]["annotations"] = json!({annotation::SKIP_SNAPSHOT: ""}),
    ];
    for change in changes {
        let (server, stewards) = (running("3.5.30").await, Arc::<FakeStewards>::default());
        edit(&server, change);
        want(&server, "3.6.16");
        roll(&server, &stewards).await;
        assert_eq!(image(&server), "etcd:3.6.16");
        assert_eq!(stewards.snapshots.lock().len(), 0);
    }
}

#[tokio::test]
async fn members_go_back_after_their_data_is_converted() {
    let (server, stewards) = (running("3.6.16").await, Arc::<FakeStewards>::default());
    *stewards.snapshot_state.lock() = OperationState::Succeeded;
    *stewards.unconverted.lock() = vec!["main-1".to_owned()];
    want(&server, "3.5.30");
    roll(&server, &stewards).await;
    assert_eq!(image(&server), "etcd:3.6.16");
    assert!(progress(&server).1.contains("is converting the data of main-1"));

    // The user changes his mind, and the members report the downgrade.
    want(&server, "3.6.16");
    let converted = json!({"etcdVersion": "3.6.16", "storageVersion": "3.5.0", "downgradeTarget": "3.5.0"});
    report(&server, 0, &converted);
    roll(&server, &stewards).await;
    assert_eq!(*stewards.downgrades.lock(), ["3.5", "cancel"]);
    assert_eq!(progress(&server).0, "Succeeded");

    want(&server, "3.5.30");
    stewards.unconverted.lock().clear();
    roll(&server, &stewards).await;
    assert_eq!(image(&server), "etcd:3.5.30");
    roll(&server, &stewards).await;
    assert_eq!(*stewards.downgrades.lock(), ["3.5", "cancel", "3.5"]);
}

/// The snapshot before a downgrade may need new pods, and no record has the image that the members serve with.
#[tokio::test]
async fn a_downgrade_is_prepared_with_the_image_of_a_ready_pod() {
    for (applied, of_last_pod, expected) in [
        ("misspelled:3.6.16", "etcd:3.6.16", "etcd:3.6.16"),
        ("mirror/etcd:3.6.16", "mirror/etcd:3.6.16", "mirror/etcd:3.6.16"),
        ("etcd:no-version", "etcd:3.6.16", "etcd:3.6.16"),
    ] {
        let (server, stewards) = (running("3.6.16").await, Arc::<FakeStewards>::default());
        edit(&server, |etcd| etcd["spec"]["etcd"]["image"] = json!(applied));
        roll(&server, &stewards).await;
        let containers = json!([{"name": "etcd", "image": of_last_pod}]);
        server.patch::<Pod>("main-2", &json!({"spec": {"containers": containers}}));
        let unused = json!({"readyReplicas": 3, "updatedReplicas": 0, "updateRevision": "newer"});
        server.patch::<StatefulSet>("main", &json!({"status": unused}));
        let no_record = json!({"annotations": {annotation::LAST_SERVED: null}});
        server.patch::<ConfigMap>("main-config", &json!({"metadata": no_record}));

        *stewards.snapshot_state.lock() = OperationState::Running;
        want(&server, "3.5.30");
        for _ in 0..2 {
            roll(&server, &stewards).await;
        }
        assert_eq!(image(&server), expected, "after {applied}");
    }
}

/// etcd gives up a downgrade when a member joins, even if that leaves again.
#[tokio::test]
async fn pods_are_replaced_only_while_the_data_is_converted() {
    let (server, stewards) = (running("3.6.16").await, Arc::<FakeStewards>::default());
    edit(&server, |etcd| etcd["spec"]["backup"] = json!({}));
    want(&server, "3.5.30");
    roll(&server, &stewards).await;
    assert_eq!(image(&server), "etcd:3.5.30");
    let mut set = serde_json::to_value(server.get::<StatefulSet>("main").unwrap()).unwrap();
    set["status"] = json!({"replicas": 3, "updatedReplicas": 0, "updateRevision": "newer"});
    server.put::<StatefulSet>(set);
    *stewards.unconverted.lock() = vec!["main-1".to_owned()];
    roll(&server, &stewards).await;
    preflight::report(&server, &json!({"terminated": {"exitCode": 0}}));
    assert_eq!(roll(&server, &stewards).await, [""; 0]);
    stewards.unconverted.lock().clear();
    assert_eq!(roll(&server, &stewards).await.len(), 1);
}

#[tokio::test]
async fn a_version_that_the_members_cannot_change_to_is_refused() {
    let server = running("3.5.16").await;
    for version in ["3.6.16", "3.7.0", "3.4.30"] {
        want(&server, version);
        let (reason, error) = refused(&server, "main").await;
        assert_eq!(reason, "InvalidSpec");
        assert!(error.contains("main-0 runs etcd 3.5.16"), "{error}");
        assert_eq!(
            (image(&server).as_str(), progress(&server).2),
            ("etcd:3.5.16", None)
        );
    }
}

/// etcd 3.7 can't read all log entries of 3.5.
#[tokio::test]
async fn raft_snapshots_are_stored_before_etcd_3_7() {
    let (server, stewards) = (running("3.6.16").await, Arc::<FakeStewards>::default());
    edit(&server, |etcd| etcd["spec"]["backup"] = json!({}));
    want(&server, "3.7.0");
    *stewards.unconverted.lock() = vec!["main-1".to_owned()];
    let mut controller = controller(&server, Config::default(), Arc::clone(&stewards)).await;
    for (calls, expected) in [(1, "etcd:3.6.16"), (3, "etcd:3.6.16"), (3, "etcd:3.7.0")] {
        controller.caches = caches::of(&server);
        let etcd: Etcd = server.get("main").unwrap();
        controller.reconcile(Arc::new(etcd)).await.unwrap();
        let downgrades = stewards.downgrades.lock().clone();
        assert_eq!(downgrades, ["3.5", "3.5", "cancel"][..calls]);
        assert_eq!(image(&server), expected);
        stewards.unconverted.lock().clear();
    }
}

/// Druid is updated while the snapshot before the change fails. Its own template comes with the new version of etcd.
#[tokio::test]
async fn a_requested_version_does_not_wait_with_an_update_of_druid() {
    let (server, stewards) = (running("3.5.30").await, Arc::<FakeStewards>::default());
    let updated = || Config {
        images: Images {
            steward: "steward:next".to_owned(),
            ..Images::default()
        },
        ..Config::default()
    };
    want(&server, "3.6.16");
    for (config, snapshot, expected) in [
        (Config::default(), OperationState::Failed, ("etcd:3.5.30", false)),
        (updated(), OperationState::Failed, ("etcd:3.5.30", true)),
        (updated(), OperationState::Succeeded, ("etcd:3.6.16", false)),
    ] {
        *stewards.snapshot_state.lock() = snapshot;
        let etcd: Etcd = server.get("main").unwrap();
        reconcile_with(&server, etcd, config, Arc::clone(&stewards))
            .await
            .unwrap();
        let set: StatefulSet = server.get("main").unwrap();
        let is_pending = set.annotations().contains_key(annotation::UPDATE_PENDING);
        assert_eq!((image(&server).as_str(), is_pending), expected);
    }
}

/// Druid with another default image.
fn with_default(version: &str) -> Config {
    Config {
        images: Images {
            etcd: format!("etcd:{version}"),
            ..Images::default()
        },
        ..Config::default()
    }
}

/// A change of the spec requests the default image of its time, although that takes several steps.
#[tokio::test]
async fn only_the_default_image_that_was_requested_is_prepared_further() {
    for (later, expected) in [("3.6.16", "etcd:3.6.16"), ("3.6.17", "etcd:3.5.30")] {
        let (server, stewards) = (running("3.5.30").await, Arc::<FakeStewards>::default());
        edit(&server, |etcd| {
            etcd["spec"]["etcd"].as_object_mut().unwrap().remove("image");
        });
        for (default, snapshot, expected) in [
            ("3.6.16", OperationState::Running, "etcd:3.5.30"),
            ("3.6.16", OperationState::Running, "etcd:3.5.30"),
            (later, OperationState::Succeeded, expected),
        ] {
            *stewards.snapshot_state.lock() = snapshot;
            let etcd: Etcd = server.get("main").unwrap();
            reconcile_with(&server, etcd, with_default(default), Arc::clone(&stewards))
                .await
                .unwrap();
            assert_eq!(image(&server), expected, "{later} {snapshot:?}");
        }
    }
}

/// A new version of Druid has another default image.
#[tokio::test]
async fn a_new_default_image_waits_until_it_is_due_and_possible() {
    let server = running("3.5.30").await;
    edit(&server, |etcd| {
        etcd["spec"]["backup"] = json!({});
        etcd["spec"]["etcd"].as_object_mut().unwrap().remove("image");
    });
    reconcile(&server, "main", with_default("3.5.30")).await.unwrap();
    reconcile(&server, "main", with_default("3.6.16")).await.unwrap();
    assert_eq!(image(&server), "etcd:3.5.30");
    edit(&server, |etcd| {
        etcd["spec"]["annotations"] = json!({"a": "change"});
    });
    reconcile(&server, "main", with_default("3.8.0")).await.unwrap();
    assert_eq!(image(&server), "etcd:3.5.30");
    edit(&server, |etcd| {
        etcd["spec"]["annotations"] = json!({"another": "change"});
    });
    reconcile(&server, "main", with_default("3.6.16")).await.unwrap();
    assert_eq!(image(&server), "etcd:3.6.16");
}

#[tokio::test]
async fn an_untested_version_is_applied_with_a_warning() {
    let (server, next) = (Server::new(), TESTED_RELEASES.end().next_release());
    let mut manifest = etcd("main", 3);
    manifest["spec"]["etcd"]["image"] = json!(format!("etcd:{next}.0"));
    server.put::<Etcd>(manifest);
    reconcile(&server, "main", Config::default()).await.unwrap();
    let requests = server.requests();
    let warning = requests
        .iter()
        .find(|request| request.body["reason"] == "UnwiseSetting");
    let note = warning.unwrap().body["note"].as_str().unwrap();
    assert!(note.starts_with(&format!("etcd {next} is newer")), "{note}");
    assert_eq!(image(&server), format!("etcd:{next}.0"));
}
