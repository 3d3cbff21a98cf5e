//! Members get new volumes after an edit of the storage class, or to a lower size.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use testkit::fake_api::ReceivedRequest;

use super::{
    rollouts::container,
    scaling::{last_operation, replicas, want},
    volumes::size_of_new_volumes,
    *,
};

/// The only class that gets no volumes.
const BROKEN: &str = "typo";

/// An Etcd on volumes of 8Gi and the class `old`, with stand-ins for Kubernetes and the members.
struct Cluster {
    server: Arc<Server>,
    stewards: Arc<FakeStewards>,
    /// What the members report as the size of their databases.
    db_size: Option<&'static str>,
}

impl Cluster {
    async fn start(members: u32) -> Self {
        let (server, mut manifest) = (Server::new(), etcd("main", members));
        manifest["spec"]["storageClass"] = json!("old");
        manifest["spec"]["storageCapacity"] = json!("8Gi");
        server.put::<Etcd>(manifest);
        let cluster = Self {
            server,
            stewards: Arc::default(),
            db_size: Some("1Gi"),
        };
        cluster.run(3).await;
        cluster
    }

    fn edit(&self, members: u32, field: &str, value: &str) {
        want(&self.server, members, |etcd| etcd["spec"][field] = json!(value));
    }

    /// Reconciles so many times. A crash ends only one of them.
    async fn run(&self, times: usize) {
        for _ in 0..times {
            let etcd: Etcd = self.server.get("main").unwrap();
            let stewards = Arc::clone(&self.stewards);
            if reconcile_with(&self.server, etcd, Config::default(), stewards)
                .await
                .is_err()
            {
                self.server.crash_after(None);
            }
            let has_data = self.claims().iter().any(|claim| !claim.starts_with(BROKEN));
            assert!(has_data || self.removed().is_empty(), "the last copy is gone");
            self.follow();
        }
    }

    /// Creates what the StatefulSet lacks. Each member that has a volume serves at once.
    fn follow(&self) {
        let server = &self.server;
        let Some(set) = server.get::<StatefulSet>("main").map(|set| json!(set)) else {
            return;
        };
        let (wanted, mut ready) = (replicas(server), 0);
        for ordinal in wanted..3 {
            server.remove::<Pod>(&format!("main-{ordinal}"));
        }
        for ordinal in 0..wanted {
            let (name, claim) = (format!("main-{ordinal}"), format!("main-main-{ordinal}"));
            if server.get::<PersistentVolumeClaim>(&claim).is_none() {
                let spec = &set["spec"]["volumeClaimTemplates"][0]["spec"];
                let phase = if spec["storageClassName"] == BROKEN {
                    "Pending"
                } else {
                    "Bound"
                };
                let metadata = json!({"name": claim, "namespace": "ns", "uid": claim, "labels": labels::of_etcd("main")});
                server.put::<PersistentVolumeClaim>(
                    json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}}),
                );
            }
            let serves = json!(server.get::<PersistentVolumeClaim>(&claim))["status"]["phase"] == "Bound";
            let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "main", "uid": set["metadata"]["uid"], "controller": true});
            server.put::<Pod>(json!({
                "metadata": {
                    "name": name, "namespace": "ns", "uid": name, "labels": {labels::POD_REVISION: "r"},
                    "ownerReferences": [owner],
                },
                "spec": set["spec"]["template"]["spec"],
                "status": {
                    "initContainerStatuses": [container("etcd-steward", serves)],
                    "containerStatuses": [container("etcd", serves)],
                    "conditions": [{"type": "Ready", "status": if serves { "True" } else { "False" }}],
                },
            }));
            if serves {
                ready += 1;
                let status = json!({"clusterID": "c1", "role": "Follower", "dbSize": self.db_size});
                let promoted = json!({"annotations": {annotation::CREATE_AS_LEARNER: null}});
                server.patch::<EtcdMember>(&name, &json!({"metadata": promoted, "status": status}));
            }
        }
        let status = json!({"replicas": wanted, "readyReplicas": ready, "updatedReplicas": wanted, "updateRevision": "r"});
        server.patch::<StatefulSet>("main", &json!({"status": status}));
        if let Some(pod) = server.get::<Pod>("main-preflight")
            && !json!(pod).to_string().contains(BROKEN)
        {
            let ended = ["etcd", "etcd-steward"]
                .map(|name| json!({"name": name, "state": {"terminated": {"exitCode": 0}}}));
            server.patch::<Pod>("main-preflight", &json!({"status": {"containerStatuses": ended}}));
        }
    }

    /// Class and size of each claim, and its mark if it has one.
    fn claims(&self) -> Vec<String> {
        let describe = |claim: Value| {
            let spec = &claim["spec"];
            let mark = &claim["metadata"]["annotations"][annotation::REPLACEMENT];
            let parts = [
                &spec["storageClassName"],
                &spec["resources"]["requests"]["storage"],
                mark,
            ];
            parts
                .into_iter()
                .filter_map(Value::as_str)
                .collect::<Vec<_>>()
                .join(" ")
        };
        self.server
            .list::<PersistentVolumeClaim>()
            .into_iter()
            .map(describe)
            .collect()
    }

    fn removed(&self) -> Vec<String> {
        self.stewards.removed.lock().clone()
    }

    fn state(&self) -> String {
        last_operation(&self.server).0
    }
}

#[tokio::test]
async fn members_get_the_new_class_one_by_one_and_the_leader_last() {
    let cluster = Cluster::start(3).await;
    cluster.edit(3, "storageClass", "new");
    cluster.run(2).await;
    assert_eq!(cluster.claims(), ["old 8Gi outdated"; 3]);
    assert_eq!(cluster.state(), "Processing");
    cluster.run(20).await;
    assert_eq!(cluster.claims(), ["new 8Gi"; 3]);
    assert_eq!(cluster.removed(), ["main-1", "main-2", "main-0"]);
    assert_eq!(cluster.state(), "Succeeded");
}

#[tokio::test]
async fn a_spare_member_stands_in_for_an_only_one_although_the_controller_keeps_crashing() {
    let cluster = Cluster::start(1).await;
    cluster.edit(1, "storageCapacity", "2Gi");
    for writes in [1, 1, 1, 1, 2, 3].into_iter().cycle().take(60) {
        cluster.server.crash_after(Some(writes));
        cluster.run(1).await;
    }
    cluster.server.crash_after(None);
    cluster.run(2).await;
    assert_eq!(cluster.claims(), ["old 2Gi"]);
    assert_eq!(cluster.removed(), ["main-0", "main-1"]);
    assert_eq!(
        (replicas(&cluster.server), cluster.state().as_str()),
        (1, "Succeeded")
    );
}

#[tokio::test]
async fn an_enlargement_can_be_taken_back_after_a_crash_at_any_write() {
    let mut sizes_of_set = Vec::new();
    for writes in 1..=12 {
        let cluster = Cluster::start(3).await;
        cluster.edit(3, "storageCapacity", "10Gi");
        cluster.server.crash_after(Some(writes));
        cluster.run(1).await;
        if cluster.claims()[0] == "old 10Gi" {
            sizes_of_set.push(size_of_new_volumes(&cluster.server));
        }
        cluster.server.crash_after(None);
        cluster.edit(3, "storageCapacity", "8Gi");
        cluster.run(22).await;
        assert_eq!(cluster.claims(), ["old 8Gi"; 3], "after {writes} writes");
    }
    // The crashes have met the old StatefulSet, none, and the new one.
    sizes_of_set.dedup();
    assert_eq!(sizes_of_set, [Some("8Gi".into()), None, Some("10Gi".into())]);
}

#[tokio::test]
async fn enlarged_volumes_stay_when_the_size_is_removed_and_then_set_above_the_default() {
    let cluster = Cluster::start(3).await;
    for size in [Some("50Gi"), None, Some("20Gi")] {
        want(&cluster.server, 3, |etcd| {
            etcd["spec"]["storageCapacity"] = json!(size);
        });
        cluster.run(5).await;
        assert_eq!(cluster.claims(), ["old 50Gi"; 3], "{size:?}");
    }
}

#[tokio::test]
async fn a_class_without_volumes_costs_no_member_and_can_be_taken_back_or_corrected() {
    for (members, class) in [(1, "old"), (1, "new"), (3, "old"), (3, "new")] {
        let cluster = Cluster::start(members).await;
        cluster.edit(members, "storageClass", BROKEN);
        cluster.run(8).await;
        assert_eq!(cluster.removed(), [""; 0]);
        assert_ne!(cluster.state(), "Succeeded");
        cluster.edit(members, "storageClass", class);
        cluster.run(24).await;
        assert_eq!(cluster.claims(), vec![format!("{class} 8Gi"); members as usize]);
        assert_eq!(cluster.removed().contains(&"main-0".to_owned()), class == "new");
        assert_eq!(cluster.state(), "Succeeded");
        assert!(cluster.server.get::<Pod>("main-preflight").is_none());
    }
}

#[tokio::test]
async fn volumes_only_shrink_if_the_data_is_known_to_fit() {
    for (db_size, state, text, new_size) in [
        (Some("1600Mi"), "Error", "is 1600Mi, and doesn't fit", "8Gi"),
        (
            None,
            "Processing",
            "when member main-0 has reported the size",
            "2Gi",
        ),
    ] {
        let cluster = Cluster {
            db_size,
            ..Cluster::start(3).await
        };
        cluster.follow();
        cluster.edit(3, "storageCapacity", "2Gi");
        cluster.run(8).await;
        let last = last_operation(&cluster.server);
        assert!(last.0 == state && last.1.contains(text), "{last:?}");
        assert_eq!(size_of_new_volumes(&cluster.server).as_deref(), Some(new_size));
        assert_eq!(cluster.removed(), [""; 0]);
    }
}

#[tokio::test]
async fn a_member_keeps_its_volume_while_the_others_have_no_quorum() {
    let stewards = FakeStewards {
        keeps_members: true,
        ..FakeStewards::default()
    };
    let cluster = Cluster {
        stewards: Arc::new(stewards),
        ..Cluster::start(3).await
    };
    cluster.edit(3, "storageClass", "new");
    cluster.run(8).await;
    assert_eq!(
        cluster.claims(),
        ["old 8Gi outdated", "old 8Gi leaving", "old 8Gi outdated"]
    );
    assert_eq!(cluster.state(), "Error");

    cluster.edit(3, "storageClass", "old");
    cluster.run(3).await;
    assert_eq!(cluster.claims(), ["old 8Gi"; 3]);
    assert!(
        !cluster
            .server
            .get::<EtcdMember>("main-1")
            .unwrap()
            .orders()
            .leaves
    );
}

#[tokio::test]
async fn a_member_loses_its_turn_if_the_data_outgrows_the_new_size() {
    let stewards = FakeStewards {
        keeps_members: true,
        ..FakeStewards::default()
    };
    let mut cluster = Cluster {
        stewards: Arc::new(stewards),
        ..Cluster::start(3).await
    };
    cluster.edit(3, "storageCapacity", "2Gi");
    cluster.run(8).await;
    assert_eq!(cluster.claims()[1], "old 8Gi leaving");

    cluster.db_size = Some("1600Mi");
    cluster.follow();
    cluster.run(2).await;
    assert_eq!(cluster.claims(), ["old 8Gi outdated"; 3]);
    let last = last_operation(&cluster.server);
    assert!(last.1.contains("is 1600Mi, and doesn't fit"), "{last:?}");
}

/// A recovery waits until all members have joined, and the spec waits for the recovery.
#[tokio::test]
async fn a_member_stays_while_the_spec_waits() {
    let cluster = Cluster::start(3).await;
    let leaves = || {
        cluster
            .server
            .get::<EtcdMember>("main-1")
            .unwrap()
            .orders()
            .leaves
    };
    cluster.edit(3, "storageClass", "new");
    cluster.run(4).await;
    assert!(leaves());
    let suspend = |value: Option<&str>| json!({"metadata": {"annotations": {annotation::SUSPEND_SPEC_RECONCILE: value}}});
    cluster.server.patch::<Etcd>("main", &suspend(Some("")));
    cluster.run(2).await;
    assert!(!leaves() && cluster.removed().is_empty());
    assert_eq!(cluster.claims(), ["old 8Gi outdated"; 3]);
    cluster.server.patch::<Etcd>("main", &suspend(None));
    cluster.run(22).await;
    assert_eq!(cluster.claims(), ["new 8Gi"; 3]);
}

#[tokio::test]
async fn an_edit_in_hibernation_takes_effect_afterwards() {
    let cluster = Cluster::start(3).await;
    cluster.edit(0, "storageClass", "old");
    cluster.run(4).await;
    cluster.edit(0, "storageClass", "new");
    cluster.run(4).await;
    assert_eq!(
        (replicas(&cluster.server), cluster.state().as_str()),
        (0, "Succeeded")
    );
    cluster.edit(3, "storageClass", "new");
    cluster.run(24).await;
    assert_eq!(cluster.claims(), ["new 8Gi"; 3]);
}

#[tokio::test]
async fn volumes_stay_unless_druid_has_seen_an_edit_that_names_others() {
    // A StatefulSet of etcd-druid or of an earlier release doesn't say what the spec was.
    let unknown = json!({"metadata": {"annotations": {annotation::APPLIED_STORAGE: null}}});
    for (spec, set, new_size) in [
        (
            json!({"storageClass": "new", "storageCapacity": "2Gi"}),
            unknown,
            "2Gi",
        ),
        (
            json!({"storageClass": null, "storageCapacity": null}),
            json!({}),
            "16Gi",
        ),
    ] {
        let cluster = Cluster::start(3).await;
        cluster.edit(3, "storageCapacity", "25Gi");
        cluster.run(2).await;
        cluster.server.patch::<StatefulSet>("main", &set);
        for edit in [
            json!({"metadata": {"generation": 8}, "spec": spec}),
            json!({"metadata": {"generation": 9}}),
        ] {
            cluster.server.patch::<Etcd>("main", &edit);
            cluster.run(4).await;
        }
        assert_eq!(cluster.claims(), ["old 25Gi"; 3], "{spec}");
        assert_eq!(size_of_new_volumes(&cluster.server).as_deref(), Some(new_size));
        assert_eq!(cluster.state(), "Succeeded");
    }
}

/// Claims that stay after scaling in keep their mark, and are replaced when they are used again.
#[tokio::test]
async fn scaling_halfway_ends_on_the_new_class() {
    for (before, after) in [(1, 3), (3, 1)] {
        for steps in [0, 4, 6] {
            let cluster = Cluster::start(before).await;
            cluster.edit(before, "storageClass", "new");
            cluster.run(steps).await;
            want(&cluster.server, after, |_| ());
            cluster.run(22).await;
            let claims = cluster.claims();
            assert!(
                claims[..after as usize].iter().all(|claim| claim == "new 8Gi"),
                "{steps}: {claims:?}"
            );
            assert_eq!(cluster.state(), "Succeeded", "{before} {steps}");
        }
    }
}

/// The change of version holds the claim template back at first.
#[tokio::test]
async fn members_that_are_added_by_the_same_edit_get_the_new_class_at_once() {
    let cluster = Cluster::start(1).await;
    let version = json!({"status": {"etcdVersion": "3.5.30", "storageVersion": "3.4.0"}});
    want(&cluster.server, 1, |etcd| {
        etcd["spec"]["etcd"]["image"] = json!("etcd:3.5.30");
    });
    cluster.run(2).await;
    cluster.server.patch::<EtcdMember>("main-0", &version);
    want(&cluster.server, 3, |etcd| {
        etcd["spec"]["storageClass"] = json!("new");
        etcd["spec"]["etcd"]["image"] = json!("etcd:3.6.16");
    });
    cluster.run(3).await;
    assert_eq!(cluster.claims(), ["old 8Gi outdated"]);
    cluster
        .server
        .patch::<EtcdMember>("main-0", &json!({"status": {"storageVersion": null}}));
    cluster.run(12).await;
    assert_eq!(cluster.claims(), ["new 8Gi"; 3]);
    assert_eq!(cluster.removed(), ["main-0"]);
}

#[tokio::test]
async fn a_new_class_is_tried_only_until_a_member_has_it() {
    for (members, trials) in [(1, 0), (3, 1)] {
        let cluster = Cluster::start(members).await;
        cluster.edit(members, "storageClass", "new");
        let mut created = 0;
        for _ in 0..24 {
            cluster.run(1).await;
            let is_trial = |request: &ReceivedRequest| {
                request.method == "POST" && request.body["metadata"]["name"] == "main-preflight"
            };
            created += cluster.server.requests().into_iter().filter(is_trial).count();
        }
        assert_eq!(cluster.claims(), vec!["new 8Gi"; members as usize]);
        assert_eq!(created, trials);
    }
}

#[tokio::test]
async fn the_status_has_the_role_of_each_member() {
    let cluster = Cluster::start(1).await;
    cluster.edit(1, "storageClass", "new");
    let mut seen = Vec::new();
    for _ in 0..16 {
        cluster.run(1).await;
        let members = cluster.server.get::<Etcd>("main").unwrap().intended_members();
        let roles: Vec<_> = members.iter().map(|member| member.role.as_str()).collect();
        seen.push(roles.join(" "));
    }
    seen.dedup();
    assert_eq!(
        seen,
        [
            "Regular",
            "Regular Spare",
            "Leaving Spare",
            "Regular Spare",
            "Regular"
        ]
    );
}

#[tokio::test]
async fn an_etcd_that_is_created_again_runs_the_spare_member_that_has_its_data() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    server.put::<PersistentVolumeClaim>(json!({"metadata": {
        "name": "main-main-1", "namespace": "ns", "labels": labels::of_etcd("main"),
        "annotations": {annotation::REPLACEMENT: "spare"},
    }}));
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(replicas(&server), 2);
}

#[tokio::test]
async fn the_spare_member_stays_until_etcd_would_remove_it() {
    let cluster = Cluster::start(1).await;
    cluster.edit(1, "storageClass", "new");
    for _ in 0..12 {
        if cluster.removed().is_empty() {
            cluster.run(1).await;
        }
    }
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": jiff::Timestamp::now() + std::time::Duration::from_mins(1)});
    cluster
        .server
        .patch::<Pod>("main-0", &json!({"status": {"conditions": [ready]}}));
    cluster.run(1).await;
    assert_eq!(
        last_operation(&cluster.server).1,
        "the temporary spare member, which kept the cluster serving while a volume was replaced, is about to leave"
    );
}
