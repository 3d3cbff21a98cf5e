//! Hibernation, and to which pods the client Service leads.

use api::backup_access::Mismatch;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service, ServiceSpec};
use reason_codes::Reason;
use steward_proto::v1::OperationState;

use super::{
    rollouts::{cluster, roll},
    scaling::{last_operation, replicas, report_members, step, want},
    *,
};
use crate::side_controllers::backup_secrets::read_status;

/// Three members with pods of this revision, which are to hibernate.
async fn hibernating(revision: &str) -> Arc<Server> {
    let server = cluster([(revision, true); 3]).await;
    report_members(&server);
    let store = json!({"provider": "S3", "container": "new", "prefix": "p"});
    want(&server, 0, |etcd| {
        etcd["spec"]["backup"] = json!({"store": store, "deltaSnapshotPeriod": "0s"});
    });
    server
}

fn service(server: &Server) -> ServiceSpec {
    server.get::<Service>("main-client").unwrap().spec.unwrap()
}

/// One reconcile, with snapshots in this state. Returns whether clients are led to the members, the number of held
/// etcds, and that of the pods.
async fn advance(
    server: &Arc<Server>,
    stewards: &Arc<FakeStewards>,
    state: OperationState,
) -> (bool, usize, i32) {
    *stewards.snapshot_state.lock() = state;
    step(server, stewards).await;
    let has_clients = service(server).selector == Some(labels::of_member_pods("main"));
    (has_clients, stewards.holds.held.lock().len(), replicas(server))
}

#[tokio::test]
async fn an_etcd_hibernates_after_a_final_snapshot_and_wakes_up_with_all_members() {
    let (server, stewards) = (hibernating("new").await, Arc::default());
    for (snapshot, expected, state) in [
        (OperationState::Running, (true, 0, 3), "Processing"),
        (OperationState::Succeeded, (false, 0, 3), "Processing"),
        (OperationState::Running, (false, 3, 3), "Processing"),
        (OperationState::Failed, (true, 0, 3), "Error"),
        (OperationState::Succeeded, (false, 0, 3), "Processing"),
        (OperationState::Succeeded, (false, 3, 0), "Processing"),
        (OperationState::Succeeded, (false, 3, 0), "Succeeded"),
    ] {
        assert_eq!(advance(&server, &stewards, snapshot).await, expected);
        assert_eq!(last_operation(&server).0, state);
    }
    let last = stewards.snapshots.lock().pop().unwrap();
    assert!(
        last.r#final && last.request_id.starts_with("hibernation-1-9-"),
        "{last:?}"
    );
    assert!((0..3).all(|ordinal| server.get::<EtcdMember>(&format!("main-{ordinal}")).is_some()));

    // One of three members would never have a quorum.
    want(&server, 1, |_| ());
    assert_eq!(
        advance(&server, &stewards, OperationState::Running).await,
        (true, 0, 3)
    );
    assert_eq!(*stewards.removed.lock(), [""; 0]);
}

#[tokio::test]
async fn a_member_without_the_store_stops_first_and_another_one_stores_the_final_snapshot() {
    let (server, stewards) = (hibernating("new").await, Arc::<FakeStewards>::default());
    for (without_store, expected) in [
        (vec!["main-0", "main-1", "main-2"], (true, 0, 3)),
        (vec!["main-1", "main-2"], (false, 0, 3)),
        (vec!["main-1", "main-2"], (false, 2, 3)),
        (vec!["main-1", "main-2"], (false, 3, 0)),
    ] {
        *stewards.holds.without_store.lock() = without_store;
        assert_eq!(
            advance(&server, &stewards, OperationState::Succeeded).await,
            expected
        );
    }
    let last = stewards.calls.lock().pop().unwrap();
    assert!(last.starts_with("main-0: create hibernation-0-8-"), "{last}");
}

/// Each reconcile has a controller of its own, as after a restart.
#[tokio::test]
async fn members_serve_again_if_the_final_snapshot_takes_too_long() {
    let (server, stewards) = (hibernating("new").await, Arc::<FakeStewards>::default());
    advance(&server, &stewards, OperationState::Succeeded).await;
    for (seconds, expected) in [(0, (false, 3, 3)), (300, (false, 3, 3)), (301, (true, 0, 3))] {
        *stewards.holds.held_seconds.lock() = seconds;
        assert_eq!(
            advance(&server, &stewards, OperationState::Running).await,
            expected
        );
    }
    let (_, description) = last_operation(&server);
    assert!(description.contains("within 300 seconds"), "{description}");

    *stewards.holds.held_seconds.lock() = 0;
    let request = json!({"annotations": {annotation::OPERATION_LEGACY: "reconcile"}});
    server.patch::<Etcd>("main", &json!({"metadata": request}));
    for _ in 0..3 {
        assert_eq!(
            advance(&server, &stewards, OperationState::Succeeded).await,
            (true, 0, 3)
        );
        let status = server.get::<Etcd>("main").unwrap().status.unwrap();
        assert_eq!(status.last_errors[0].code, "FinalSnapshotTimedOut");
    }

    for (wanted, expected) in [(3, (true, 0, 3)), (0, (false, 0, 3))] {
        want(&server, wanted, |_| ());
        assert_eq!(
            advance(&server, &stewards, OperationState::Succeeded).await,
            expected
        );
    }
}

/// Reconciles once after each of `pauses`, with one controller. Returns whether clients are led to the members then.
async fn serves_after(server: &Arc<Server>, controller: &mut EtcdController, pauses: &[u64]) -> bool {
    for seconds in pauses {
        tokio::time::advance(std::time::Duration::from_secs(*seconds)).await;
        controller.caches = caches::of(server);
        let etcd: Etcd = server.get("main").unwrap();
        controller.reconcile(Arc::new(etcd)).await.unwrap();
    }
    service(server).selector == Some(labels::of_member_pods("main"))
}

#[tokio::test(start_paused = true)]
async fn a_failed_stop_is_repeated_after_a_pause_and_one_that_timed_out_after_an_edit() {
    let (server, stewards) = (hibernating("new").await, Arc::<FakeStewards>::default());
    let mut controller = controller(&server, Config::default(), Arc::clone(&stewards)).await;
    let snapshots = |state| *stewards.snapshot_state.lock() = state;
    snapshots(OperationState::Succeeded);
    assert!(!serves_after(&server, &mut controller, &[0]).await);
    snapshots(OperationState::Failed);
    assert!(serves_after(&server, &mut controller, &[100]).await);
    snapshots(OperationState::Succeeded);
    assert!(serves_after(&server, &mut controller, &[190]).await);
    assert!(!serves_after(&server, &mut controller, &[20]).await);

    snapshots(OperationState::Running);
    *stewards.holds.held_seconds.lock() = 301;
    assert!(serves_after(&server, &mut controller, &[0, 301]).await);
    snapshots(OperationState::Succeeded);
    assert!(serves_after(&server, &mut controller, &[7200]).await);
    want(&server, 0, |_| ());
    assert!(!serves_after(&server, &mut controller, &[0]).await);
}

#[tokio::test]
async fn a_hibernation_is_taken_back_during_the_final_snapshot() {
    let (server, stewards) = (hibernating("new").await, Arc::default());
    advance(&server, &stewards, OperationState::Succeeded).await;
    assert_eq!(
        advance(&server, &stewards, OperationState::Running).await,
        (false, 3, 3)
    );
    want(&server, 3, |_| ());
    assert_eq!(
        advance(&server, &stewards, OperationState::Running).await,
        (true, 0, 3)
    );
}

/// One edit has the Etcd hibernate, and names another store. Some of the members may need new pods to have it, so those
/// don't wait for the snapshot.
#[tokio::test]
async fn the_final_snapshot_is_taken_in_the_store_that_the_spec_names() {
    let server = hibernating("old").await;
    let outdated = Arc::new(FakeStewards {
        refusal: Some(Reason::OtherStore.as_str()),
        ..FakeStewards::default()
    });
    let replaced = [roll(&server, &outdated).await, roll(&server, &outdated).await];
    assert_eq!(replaced.concat(), ["main-1"]);
    assert_eq!(replicas(&server), 3);
    let (state, description) = last_operation(&server);
    assert_eq!(state, "Processing");
    assert!(description.contains("use the backup store"), "{description}");

    let updated = Arc::default();
    for _ in 0..2 {
        advance(&server, &updated, OperationState::Succeeded).await;
    }
    assert_eq!(replicas(&server), 0);
    assert_eq!(updated.snapshots.lock()[1].store, "S3: new/p");
}

#[tokio::test]
async fn an_etcd_whose_store_can_not_be_used_keeps_its_clients() {
    let server = hibernating("new").await;
    let stewards = Arc::new(FakeStewards {
        refusal: Some("CredentialsUnavailable"),
        ..FakeStewards::default()
    });
    for _ in 0..2 {
        assert_eq!(
            advance(&server, &stewards, OperationState::Succeeded).await,
            (true, 0, 3)
        );
    }
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    assert_eq!(status.last_errors[0].code, "FinalSnapshotFailed");
}

fn put_key(server: &Server, number: u8) {
    let data = json!({"k": k8s_openapi::ByteString(vec![b'0' + number; 32])});
    server.put::<Secret>(json!({"metadata": {"name": "keys", "namespace": "ns"}, "data": data}));
}

/// Writes `status.backupSecrets` as it was read so many minutes ago.
async fn publish_secrets(server: &Arc<Server>) -> Etcd {
    let (etcd, time) = (server.get("main").unwrap(), Timestamp::now());
    let secrets = read_status(&server.client(), &etcd, time).await.unwrap();
    for secrets in [Value::Null, json!(secrets)] {
        server.patch::<Etcd>("main", &json!({"status": {"backupSecrets": secrets}}));
    }
    server.get("main").unwrap()
}

#[tokio::test]
async fn a_hibernated_etcd_notices_that_the_secret_of_its_store_is_gone() {
    let server = hibernating("new").await;
    // Nothing in this Secret is compared.
    let store = json!({"secretRef": {"name": "keys"}, "endpointOverride": "https://s3.example.com"});
    server.patch::<Etcd>("main", &json!({"spec": {"backup": {"store": store}}}));
    for expected in [Err(Mismatch::SecretMissing("keys".to_owned())), Ok(())] {
        let access = publish_secrets(&server).await.backup_access().unwrap();
        assert_eq!(access.opens(&access.any_chain()), expected);
        put_key(&server, 1);
    }
}

#[tokio::test]
async fn a_key_that_is_replaced_during_the_final_snapshot_needs_another_one() {
    let (server, stewards) = (hibernating("new").await, Arc::default());
    want(&server, 0, |etcd| {
        etcd["spec"]["backup"]["signing"] = json!({"secretRef": {"name": "keys"}});
    });
    for (key, snapshot) in [
        (1, OperationState::Succeeded),
        (1, OperationState::Running),
        (2, OperationState::Running),
    ] {
        put_key(&server, key);
        advance(&server, &stewards, snapshot).await;
    }
    let requests = stewards.snapshots.lock();
    let [_, first, second] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert!(first.r#final && second.r#final);
    assert_ne!(first.secrets, second.secrets);
    assert_ne!(first.request_id, second.request_id);
}

/// Somebody has deleted the StatefulSet without its pods, or it is about to be created again for larger volumes.
#[tokio::test]
async fn members_without_a_stateful_set_hibernate_after_a_final_snapshot_too() {
    let (server, stewards) = (hibernating("new").await, Arc::default());
    server.remove::<StatefulSet>("main");
    for pods in [3, 0, 0] {
        assert_eq!(
            advance(&server, &stewards, OperationState::Succeeded).await.2,
            pods
        );
    }
    // An Etcd that hibernates stays without pods.
    server.remove::<StatefulSet>("main");
    step(&server, &stewards).await;
    let snapshots = stewards.snapshots.lock();
    let finals = snapshots.iter().filter(|request| request.r#final).count();
    assert_eq!((replicas(&server), finals), (0, 1));
}

#[tokio::test]
async fn clients_reach_an_etcd_whose_steward_is_down() {
    let (single, stewards) = (Server::new(), Arc::default());
    single.put::<Etcd>(etcd("main", 1));
    step(&single, &stewards).await;
    assert_eq!(service(&single).publish_not_ready_addresses, Some(true));

    for (etcd_serves, expected) in [(true, Some(true)), (false, None)] {
        let server = cluster([("new", etcd_serves); 3]).await;
        report_members(&server);
        crash_stewards(&server);
        step(&server, &stewards).await;
        assert_eq!(service(&server).publish_not_ready_addresses, expected);
    }
}

fn crash_stewards(server: &Server) {
    for name in ["main-0", "main-1", "main-2"] {
        let mut pod = serde_json::to_value(server.get::<Pod>(name).unwrap()).unwrap();
        pod["status"]["initContainerStatuses"][0]["state"] =
            json!({"waiting": {"reason": "CrashLoopBackOff"}});
        server.put::<Pod>(pod);
    }
}

#[tokio::test]
async fn the_client_service_follows_the_stewards_while_the_spec_is_not_applied() {
    let suspended = |value| json!({"metadata": {"annotations": {annotation::SUSPEND_SPEC_RECONCILE: value}}});
    let invalid = |value| json!({"spec": {"etcd": {"extraOptions": {"heartbeat-interval": value}}}});
    for (obstacle, removal) in [
        (suspended(Some("")), suspended(None)),
        (invalid(Some("500")), invalid(None)),
    ] {
        let server = cluster([("new", true); 3]).await;
        report_members(&server);
        crash_stewards(&server);
        for (edit, ready, expected) in [
            (&obstacle, 0, Some(true)),
            (&obstacle, 1, None),
            (&obstacle, 0, Some(true)),
            (&removal, 1, None),
        ] {
            server.patch::<Etcd>("main", edit);
            server.patch::<StatefulSet>("main", &json!({"status": {"readyReplicas": ready}}));
            let _ = reconcile(&server, "main", Config::default()).await;
            assert_eq!(service(&server).publish_not_ready_addresses, expected, "{edit}");
        }
    }
}

#[tokio::test]
async fn an_etcd_wakes_up_without_the_secrets_that_its_backups_had() {
    let (server, stewards) = (hibernating("new").await, Arc::default());
    let name_secret = |replicas, name: &str| {
        want(&server, replicas, |etcd| {
            etcd["spec"]["backup"]["store"]["secretRef"] = json!({"name": name});
            etcd["spec"]["backup"]["signing"] = json!({"secretRef": {"name": name}});
        });
    };
    server.put::<Secret>(json!({"kind": "Secret", "metadata": {"name": "store", "namespace": "ns"}}));
    name_secret(0, "store");
    for _ in 0..2 {
        advance(&server, &stewards, OperationState::Succeeded).await;
    }
    server.remove::<Secret>("store");

    name_secret(3, "mistyped");
    assert_eq!(refused(&server, "main").await.0, "SecretNotFound");
    assert_eq!(replicas(&server), 0);
    name_secret(3, "store");
    assert_eq!(
        advance(&server, &stewards, OperationState::Succeeded).await,
        (true, 0, 3)
    );
    assert_eq!(refused(&server, "main").await.0, "SecretNotFound");
    assert_eq!(replicas(&server), 3);
}
