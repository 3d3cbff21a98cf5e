//! The pods of several members tell cluster-autoscaler that Druid's volumes on the node are no reason to keep it. All
//! pods whose node it keeps tell Karpenter to do the same.

use k8s_openapi::api::core::v1::Pod;

use super::{
    scaling::{replicas, report_members, step, want},
    *,
};

const KEY: &str = annotation::SAFE_TO_EVICT_LOCAL_VOLUMES;
const DRUIDS: Option<&str> = Some("druid-bin,druid-temp");

/// An Etcd with these fields of the spec, whose pods are ready.
async fn running(members: u32, spec: &Value) -> Arc<Server> {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", members));
    server.patch::<Etcd>("main", &json!({"spec": spec}));
    step(&server, &Arc::default()).await;
    (0..members).for_each(|ordinal| create_pod(&server, ordinal));
    report_pods(&server, members, members);
    server
}

fn template(server: &Server) -> Value {
    json!(server.get::<StatefulSet>("main"))["spec"]["template"].take()
}

fn create_pod(server: &Server, ordinal: u32) {
    let mut pod = template(server);
    pod["metadata"]["name"] = json!(format!("main-{ordinal}"));
    pod["metadata"]["namespace"] = json!("ns");
    server.put::<Pod>(pod);
}

fn report_pods(server: &Server, pods: u32, ready: u32) {
    let status = json!({"replicas": pods, "updatedReplicas": pods, "readyReplicas": ready});
    server.patch::<StatefulSet>("main", &json!({"status": status}));
}

fn permit(server: &Server, ordinal: u32) -> Option<String> {
    let pod: Pod = server.get(&format!("main-{ordinal}")).unwrap();
    pod.annotations().get(KEY).cloned()
}

fn for_karpenter(server: &Server) -> Option<String> {
    let pod: Pod = server.get("main-0").unwrap();
    pod.annotations().get(annotation::DO_NOT_DISRUPT).cloned()
}

/// Takes three members down to one, and calls `check` after each reconcile.
async fn scale_in(server: &Arc<Server>, check: impl Fn()) {
    let stewards = Arc::default();
    report_members(server);
    want(server, 1, |_| ());
    for _ in 0..12 {
        step(server, &stewards).await;
        check();
        let pods = u32::try_from(replicas(server)).unwrap();
        (pods..3).for_each(|ordinal| server.remove::<Pod>(&format!("main-{ordinal}")));
        report_pods(server, pods, pods);
    }
    assert!(server.get::<PodDisruptionBudget>("main").is_none());
}

#[tokio::test]
async fn only_druids_own_volumes_of_several_members_are_listed() {
    let local = json!({"backup": {"store": {"provider": "Local", "container": "bkp", "prefix": "p"}}});
    let own_volume = json!({"volumes": [{"name": "cache", "emptyDir": {}}]});
    let scratch_claim = json!({"backup": {"scratchVolume": {"storageClass": "fast"}}});
    for (members, spec, expected) in [
        (3, json!({}), DRUIDS),
        (5, json!({}), DRUIDS),
        (1, json!({}), None),
        (3, local, DRUIDS),
        (3, own_volume, DRUIDS),
        (3, scratch_claim, Some("druid-bin")),
        (
            3,
            json!({"annotations": {annotation::SAFE_TO_EVICT: "false"}}),
            None,
        ),
        (3, json!({"annotations": {KEY: "cache"}}), Some("cache")),
    ] {
        let server = running(members, &spec).await;
        let before = template(&server);
        step(&server, &Arc::default()).await;
        for ordinal in 0..members {
            assert_eq!(permit(&server, ordinal).as_deref(), expected, "{spec}");
        }
        assert_eq!(template(&server), before, "pods would be replaced");
    }
}

#[tokio::test]
async fn karpenter_spares_the_pods_that_cluster_autoscaler_spares() {
    let local = json!({"backup": {"store": {"provider": "Local", "container": "bkp", "prefix": "p"}}});
    let cache = json!([{"name": "cache", "emptyDir": {}}]);
    let listed = json!({"volumes": cache, "annotations": {KEY: "druid-bin,druid-temp,cache"}});
    let annotated = |key: &str, value: &str| json!({"annotations": {key: value}});
    for (members, spec, expected) in [
        (1, json!({}), Some("true")),
        (3, json!({}), None),
        (3, local, Some("true")),
        (3, json!({"volumes": cache}), Some("true")),
        (3, listed, None),
        (3, annotated(annotation::SAFE_TO_EVICT, "false"), Some("true")),
        (1, annotated(annotation::SAFE_TO_EVICT, "true"), None),
        (1, annotated(annotation::DO_NOT_DISRUPT, "false"), Some("false")),
        (3, annotated(annotation::DO_NOT_DISRUPT, "true"), Some("true")),
    ] {
        let server = running(members, &spec).await;
        let before = template(&server);
        step(&server, &Arc::default()).await;
        assert_eq!(for_karpenter(&server).as_deref(), expected, "{members} {spec}");
        assert_eq!(template(&server), before, "pods would be replaced");
    }
}

#[tokio::test]
async fn karpenter_spares_a_member_for_as_long_as_it_has_no_budget() {
    let server = running(3, &json!({})).await;
    let spared = json!({annotation::DO_NOT_DISRUPT: "true", annotation::SPARED: "true"});
    server.patch::<Pod>("main-0", &json!({"metadata": {"annotations": spared}}));
    step(&server, &Arc::default()).await;
    assert_eq!(for_karpenter(&server), None, "it was the only member once");
    let has_budget = || server.get::<PodDisruptionBudget>("main").is_some();
    scale_in(&server, || {
        assert!(has_budget() || for_karpenter(&server).is_some());
    })
    .await;
}

/// Otherwise, a volume that is added to the template would keep the nodes again.
#[tokio::test]
async fn no_other_volume_of_a_plain_pod_is_on_the_nodes_disk() {
    let pod = template(&*running(3, &json!({})).await);
    let volumes = pod["spec"]["volumes"].as_array().unwrap().iter();
    let on_disk = volumes.filter(|volume| {
        volume["hostPath"].is_object()
            || (volume["emptyDir"].is_object() && volume["emptyDir"]["medium"] != "Memory")
    });
    let names: Vec<_> = on_disk.filter_map(|volume| volume["name"].as_str()).collect();
    assert_eq!(Some(names.join(",").as_str()), DRUIDS);
}

#[tokio::test]
async fn the_last_member_is_never_annotated_without_a_budget() {
    let server = running(3, &json!({})).await;
    step(&server, &Arc::default()).await;
    assert_eq!(permit(&server, 0).as_deref(), DRUIDS);
    let has_budget = || server.get::<PodDisruptionBudget>("main").is_some();
    scale_in(&server, || assert!(has_budget() || permit(&server, 0).is_none())).await;
}

#[tokio::test]
async fn the_annotation_of_a_user_outlasts_a_scale_in() {
    let of_spec = running(3, &json!({"annotations": {KEY: DRUIDS}})).await;
    scale_in(&of_spec, || assert_eq!(permit(&of_spec, 0).as_deref(), DRUIDS)).await;

    let of_pod = running(3, &json!({})).await;
    of_pod.patch::<Pod>("main-0", &json!({"metadata": {"annotations": {KEY: "cache"}}}));
    step(&of_pod, &Arc::default()).await;
    scale_in(&of_pod, || {
        assert_eq!(permit(&of_pod, 0).as_deref(), Some("cache"));
    })
    .await;
}

#[tokio::test]
async fn a_new_pod_is_annotated_also_while_the_spec_is_suspended() {
    let server = running(3, &json!({})).await;
    let annotations = json!({annotation::SUSPEND_SPEC_RECONCILE: ""});
    server.patch::<Etcd>("main", &json!({"metadata": {"annotations": annotations}}));
    report_pods(&server, 3, 2);
    step(&server, &Arc::default()).await;
    assert_eq!(permit(&server, 1), None, "the budget allows no eviction yet");
    report_pods(&server, 3, 3);
    step(&server, &Arc::default()).await;
    assert_eq!(permit(&server, 1).as_deref(), DRUIDS);
}

#[tokio::test]
async fn pods_are_read_again_only_after_the_stateful_set_has_changed() {
    let server = running(3, &json!({})).await;
    let mut controller = controller(&server, Config::default(), Arc::default()).await;
    let mut requests_for_pods = async || {
        controller.caches = caches::of(&server);
        server.clear_requests();
        let etcd = Arc::new(server.get("main").unwrap());
        controller.reconcile(etcd).await.unwrap();
        let requests = server.requests();
        requests
            .iter()
            .filter(|request| request.path.contains("/pods/"))
            .count()
    };
    assert!(requests_for_pods().await > 0);
    assert_eq!(requests_for_pods().await, 0);
    create_pod(&server, 1);
    let mut set = json!(server.get::<StatefulSet>("main"));
    set["metadata"]["resourceVersion"] = json!("of the new pod");
    server.put::<StatefulSet>(set);
    requests_for_pods().await;
    assert_eq!(permit(&server, 1).as_deref(), DRUIDS);
}
