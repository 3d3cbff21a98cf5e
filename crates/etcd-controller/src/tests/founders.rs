//! The spec changes before the members have formed their cluster. All of them have to start with the same list of members
//! and peer URLs.

use k8s_openapi::api::core::v1::Pod;

use super::*;

type Change = fn(&mut Value);

/// An Etcd whose members have started, and don't serve yet.
async fn forming(change: Change) -> Arc<Server> {
    let server = Server::new();
    put_certificates(&server, "b2xk");
    server.put::<Etcd>(etcd("main", 3));
    edit(&server, change);
    step(&server).await;
    run_pods(&server);
    server
}

fn edit(server: &Server, change: impl FnOnce(&mut Value)) {
    let mut etcd = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    let generation = etcd["metadata"]["generation"].as_i64().unwrap();
    etcd["metadata"]["generation"] = json!(generation + 1);
    change(&mut etcd["spec"]);
    server.put::<Etcd>(etcd);
}

async fn step(server: &Arc<Server>) {
    reconcile(server, "main", Config::default()).await.unwrap();
}

fn replicas(server: &Server) -> i32 {
    let set: StatefulSet = server.get("main").unwrap();
    set.spec.unwrap().replicas.unwrap()
}

/// The list with which a pod would start now. None without members.
fn initial_cluster(server: &Server) -> Option<String> {
    let config: ConfigMap = server.get("main-config").unwrap();
    let text = config.data?.remove("etcd-main-0.yaml")?;
    let options: Value = serde_saphyr::from_str(&text).unwrap();
    Some(options["initial-cluster"].as_str().unwrap().to_owned())
}

/// Pods start and end as the StatefulSet wants it. Those that run must never see another list than they have started with.
fn run_pods(server: &Server) {
    let list = initial_cluster(server);
    for ordinal in 0..5 {
        let name = format!("main-{ordinal}");
        if ordinal >= replicas(server) {
            server.remove::<Pod>(&name);
        } else if let Some(pod) = server.get::<Pod>(&name) {
            assert!(list.is_none() || list.as_ref() == pod.annotations().get("started-with"));
        } else {
            let metadata = json!({"name": name, "namespace": "ns", "annotations": {"started-with": list}});
            server.put::<Pod>(json!({"metadata": metadata}));
        }
    }
}

/// How many members are to run, and whether they are those that the spec wants.
fn state(server: &Server) -> (i32, bool) {
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    let state = status.last_operation.unwrap().state;
    assert!(matches!(state.as_str(), "Succeeded" | "Processing"), "{state}");
    (replicas(server), state.as_str() == "Succeeded")
}

const NOTHING: Change = |_| ();
const USE_TLS: Change = |spec| spec["etcd"]["peerUrlTls"] = tls();

#[tokio::test]
async fn members_start_over_only_if_their_list_changes() {
    let clear: Change = |spec| spec["etcd"] = json!({});
    let set_quota: Change = |spec| spec["etcd"]["quota"] = json!("4Gi");
    let change_template: Change = |spec| spec["annotations"] = json!({"a": "b"});
    let change_ca: Change = |spec| spec["etcd"]["peerUrlTls"]["tlsCASecretRef"]["name"] = json!("server");
    let scale_out: Change = |spec| spec["replicas"] = json!(5);
    let add_url: Change = |spec| {
        let urls = json!([{"memberName": "main-1", "urls": ["http://10.0.0.1:2380"]}]);
        spec["etcd"]["additionalAdvertisePeerURLs"] = urls;
    };
    for (what, before, after, starts_over) in [
        ("an option of etcd", NOTHING, set_quota, false),
        ("the pod template", NOTHING, change_template, false),
        ("certificates", USE_TLS, change_ca, false),
        ("more members", NOTHING, scale_out, false),
        ("TLS", NOTHING, USE_TLS, true),
        ("no TLS", USE_TLS, clear, true),
        ("one more URL", NOTHING, add_url, true),
        ("one URL less", add_url, clear, true),
    ] {
        let server = forming(before).await;
        let list = initial_cluster(&server);
        edit(&server, after);
        step(&server).await;
        if !starts_over {
            assert_eq!((replicas(&server), initial_cluster(&server)), (3, list), "{what}");
            continue;
        }
        // Until the pods are gone, nothing else happens.
        for _ in 0..2 {
            assert_eq!(
                (state(&server), initial_cluster(&server)),
                ((0, false), None),
                "{what}"
            );
            step(&server).await;
        }
        run_pods(&server);
        step(&server).await;
        assert_eq!(state(&server), (3, true), "{what}");
        assert_ne!(initial_cluster(&server), list, "{what}");
    }
}

/// Two clusters would form if some pods of the old list still ran.
#[tokio::test]
async fn members_wait_for_all_earlier_pods_before_they_form_a_cluster() {
    for wanted in [1, 3, 5] {
        let server = forming(NOTHING).await;
        edit(&server, |spec| spec["replicas"] = json!(0));
        step(&server).await;
        edit(&server, |spec| spec["replicas"] = json!(wanted));
        step(&server).await;
        assert_eq!(state(&server), (0, false));
        run_pods(&server);
        step(&server).await;
        assert_eq!(state(&server), (wanted, true));
        let list = initial_cluster(&server).unwrap();
        assert_eq!(i32::try_from(list.split(',').count()), Ok(wanted), "{list}");
    }
}

#[tokio::test]
async fn members_without_their_stateful_set_start_over_if_their_list_changes() {
    let scale_out: Change = |spec| spec["replicas"] = json!(5);
    let scale_in: Change = |spec| spec["replicas"] = json!(1);
    for (change, expected) in [(NOTHING, 3), (USE_TLS, 0), (scale_out, 0), (scale_in, 0)] {
        let server = forming(NOTHING).await;
        server.remove::<StatefulSet>("main");
        edit(&server, change);
        step(&server).await;
        assert_eq!(replicas(&server), expected);
        run_pods(&server);
        step(&server).await;
        assert!(state(&server).1);
    }
}

#[tokio::test]
async fn fewer_members_are_refused_and_can_be_taken_back() {
    let server = forming(NOTHING).await;
    let list = initial_cluster(&server);
    edit(&server, |spec| {
        spec["replicas"] = json!(1);
        USE_TLS(spec);
    });
    let (reason, error) = refused(&server, "main").await;
    assert_eq!(reason, "InvalidSpec");
    assert!(error.contains("set replicas to 0, and then to 1"), "{error}");
    edit(&server, |spec| {
        spec["replicas"] = json!(3);
        spec["etcd"] = json!({});
    });
    step(&server).await;
    assert_eq!((replicas(&server), initial_cluster(&server)), (3, list));
}

/// Their cluster has formed, although none has recorded it yet, and the caches are outdated.
#[tokio::test]
async fn members_that_serve_keep_running() {
    let hibernate: Change = |spec| spec["replicas"] = json!(0);
    for change in [USE_TLS, hibernate] {
        let server = forming(NOTHING).await;
        let list = initial_cluster(&server);
        edit(&server, change);
        let controller = controller(&server, Config::default(), Arc::default()).await;
        let mut set = serde_json::to_value(server.get::<StatefulSet>("main").unwrap()).unwrap();
        set["status"] = json!({"replicas": 3, "updatedReplicas": 3, "readyReplicas": 2});
        server.put::<StatefulSet>(set);
        let etcd: Etcd = server.get("main").unwrap();
        controller.reconcile(Arc::new(etcd)).await.unwrap();
        // As any other cluster, it switches TLS in steps, and hibernates after a final snapshot.
        assert_eq!((state(&server), initial_cluster(&server)), ((3, false), list));
    }
}

#[tokio::test]
async fn members_start_over_after_a_crash_at_any_write() {
    for writes in 0.. {
        let server = forming(NOTHING).await;
        edit(&server, USE_TLS);
        let has_crashed = reconcile_through_crash(&server, &Arc::default(), writes, run_pods).await;
        let list = initial_cluster(&server).unwrap();
        assert!(list.contains("main-2=https://"), "{list}");
        assert_eq!(state(&server), (3, true), "{writes} writes before the crash");
        if !has_crashed {
            assert!(writes > 3, "only {writes} writes");
            break;
        }
    }
}

#[tokio::test]
async fn members_that_the_cache_lacks_keep_running() {
    let server = forming(|spec| spec["replicas"] = json!(0)).await;
    edit(&server, |spec| spec["replicas"] = json!(3));
    let outdated = controller(&server, Config::default(), Arc::default()).await;
    step(&server).await;
    run_pods(&server);
    outdated
        .reconcile(Arc::new(server.get("main").unwrap()))
        .await
        .unwrap();
    assert_eq!(state(&server), (3, true));
}
