//! Clusters that an earlier release has created, from the objects that `e2e/releases/record.sh` has recorded.

use std::{fs, path::Path};

use api::{capability::Capability, steward::FILE};

use super::{
    rollouts::{cluster, roll},
    *,
};

const RELEASES: [&str; 5] = ["304eeaf", "539ee5f", "180aea7d", "b0ab6148", "6343aefc"];

/// The Etcd `main` with three members and TLS, as a release has left it.
fn recorded(release: &str) -> Arc<Server> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../e2e/releases");
    let server = Server::new();
    put_certificates(&server, "b2xk");
    server.put::<Secret>(json!({"kind": "Secret", "metadata": {"name": "backup", "namespace": "ns"}}));
    for line in fs::read_to_string(releases.join(release).join("objects.jsonl"))
        .unwrap()
        .lines()
    {
        let object: Value = serde_json::from_str(line).unwrap();
        match object["kind"].as_str().unwrap() {
            "Etcd" => server.put::<Etcd>(object),
            "ConfigMap" => server.put::<ConfigMap>(object),
            "StatefulSet" => server.put::<StatefulSet>(object),
            _ => server.put::<EtcdMember>(object),
        }
    }
    server
}

fn put_spec(server: &Server, change: impl FnOnce(&mut Value)) {
    let mut etcd = json!(server.get::<Etcd>("main").unwrap());
    etcd["metadata"]["generation"] = json!(etcd["metadata"]["generation"].as_i64().unwrap() + 1);
    change(&mut etcd["spec"]);
    server.put::<Etcd>(etcd);
}

async fn edit(server: &Arc<Server>, change: impl FnOnce(&mut Value)) {
    put_spec(server, change);
    reconcile(server, "main", Config::default()).await.unwrap();
}

fn file(server: &Server, name: &str) -> String {
    server.get::<ConfigMap>("main-config").unwrap().data.unwrap()[name].clone()
}

fn is_pending(server: &Server) -> bool {
    crate::model::pending_update::is_marked(&server.get("main").unwrap())
}

/// Stewards start again when their file changes, and restart etcd when its options do.
#[tokio::test]
async fn an_update_of_druid_restarts_nothing() {
    for release in RELEASES {
        let server = recorded(release);
        let files = || [FILE, "etcd-main-0.yaml"].map(|name| file(&server, name));
        let before = files();
        reconcile(&server, "main", Config::default()).await.unwrap();
        assert_eq!(files(), before, "{release}");
        assert!(is_pending(&server), "{release}");
        let status = server.get::<Etcd>("main").unwrap().status.unwrap();
        assert_eq!(status.default_schedules, None, "{release}");
        let member: EtcdMember = server.get("main-0").unwrap();
        let running = member.status.clone().unwrap().observed_config_hash.unwrap();
        assert!(member.wants_config(&running), "{release}");

        let window = json!({"timeWindow": {"begin": "220000+0000", "end": "230000+0000"}});
        edit(&server, |spec| spec["maintenance"] = window).await;
        assert!(is_pending(&server), "{release}: a window is no request");
        edit(&server, |spec| spec["labels"] = json!({"a": "b"})).await;
        assert!(!is_pending(&server), "{release}");
        assert_eq!(files(), before, "{release}");
    }
}

#[tokio::test]
async fn edits_reach_the_files_of_an_earlier_release() {
    let server = recorded("304eeaf");
    edit(&server, |spec| {
        spec["etcd"]["backendBboltFreelistType"] = json!("array");
        spec["etcd"]["heartbeatDuration"] = json!("17s");
    })
    .await;
    assert!(file(&server, "etcd-main-0.yaml").contains("freelist-type: array"));
    assert!(file(&server, FILE).contains("17s"));
}

#[tokio::test]
async fn stewards_get_settings_that_every_release_parses() {
    let server = recorded("539ee5f");
    edit(&server, |spec| {
        spec["etcd"]["defragmentationSchedule"] = json!("0 23-1 * * *");
        spec["backup"]["fullSnapshotSchedule"] = json!("0 4 * * sat-sun");
        spec["backup"]["store"]["prefix"] = json!("/slashed");
    })
    .await;
    let text = setups::file_of_new_pods(&server, FILE);
    assert!(text.contains("prefix: slashed"), "{text}");
    assert!(
        text.contains("0 23,0,1 * * *") && text.contains("0 4 * * 6,0"),
        "{text}"
    );
}

#[tokio::test]
async fn a_pinned_image_needs_no_launcher() {
    let server = recorded("304eeaf");
    edit(&server, |spec| spec["backup"]["image"] = json!("steward:old")).await;
    let pod = server
        .get::<StatefulSet>("main")
        .unwrap()
        .spec
        .unwrap()
        .template
        .spec
        .unwrap();
    let images = pod
        .init_containers
        .into_iter()
        .flatten()
        .filter_map(|container| container.image);
    assert_eq!(
        images.collect::<Vec<_>>(),
        [&Config::default().images.steward, "steward:old"]
    );
}

#[tokio::test]
async fn releases_are_told_apart_by_their_reports() {
    let lacks = |release| {
        let member: EtcdMember = recorded(release).get("main-0").unwrap();
        member.status.unwrap().lacks(Capability::ScaleIn)
    };
    assert_eq!(RELEASES.map(lacks), [true, false, false, false, false]);
}

#[tokio::test]
async fn changes_that_a_pinned_steward_cannot_follow_are_not_begun() {
    let changes: [fn(&mut Value); 2] = [
        |spec| spec["replicas"] = json!(1),
        |spec| spec["etcd"]["peerUrlTls"] = Value::Null,
    ];
    for change in changes {
        let server = recorded("304eeaf");
        edit(&server, |spec| spec["backup"]["image"] = json!("steward:old")).await;
        let before = file(&server, "etcd-main-2.yaml");
        edit(&server, change).await;
        let errors = server.get::<Etcd>("main").unwrap().status.unwrap().last_errors;
        assert_eq!(errors[0].code, "StewardOutdated");
        assert_eq!(file(&server, "etcd-main-2.yaml"), before);
        let last: EtcdMember = server.get("main-2").unwrap();
        assert!(!last.annotations().contains_key(annotation::LEAVES_CLUSTER));
    }
}

#[tokio::test]
async fn encryption_is_refused_while_an_old_steward_is_pinned() {
    // The stewards of later releases can encrypt.
    for release in &RELEASES[..2] {
        let server = recorded(release);
        let encrypts = || {
            let set = json!(server.get::<StatefulSet>("main").unwrap());
            set.to_string().contains(operator::store::ENCRYPTION_FLAG)
        };
        edit(&server, |spec| spec["backup"]["image"] = json!("steward:old")).await;
        let before = file(&server, FILE);
        let encryption = json!({"secretRef": {"name": "backup"}});
        put_spec(&server, |spec| spec["backup"]["encryption"] = encryption);
        let (reason, message) = refused(&server, "main").await;
        assert_eq!(reason, "StewardOutdated", "{release}: {message}");
        assert!(!encrypts(), "{release}");
        assert_eq!(file(&server, FILE), before, "{release}");

        edit(&server, |spec| spec["backup"]["image"] = Value::Null).await;
        assert!(encrypts(), "{release}");
    }
}

#[tokio::test]
async fn a_leader_is_replaced_although_its_steward_cannot_hand_over() {
    let server = cluster([("old", true), ("new", true), ("new", true)]).await;
    let stewards = Arc::new(FakeStewards {
        refuses_moves: true,
        ..FakeStewards::default()
    });
    assert_eq!(roll(&server, &stewards).await, ["main-0"]);
}

#[tokio::test]
async fn no_pod_is_replaced_while_an_old_steward_may_restart_its_etcd() {
    let (server, stewards) = (cluster([("old", true); 3]).await, Arc::default());
    let mut member = json!(server.get::<EtcdMember>("main-2").unwrap());
    member["status"] =
        json!({"etcdVersion": "3.6.6", "peerTLSEnabled": false, "observedConfigHash": "before"});
    server.put::<EtcdMember>(member.clone());
    assert_eq!(roll(&server, &stewards).await, [""; 0]);
    member["status"]["observedConfigHash"] =
        member["metadata"]["annotations"][annotation::WANTED_CONFIG_HASH].clone();
    server.put::<EtcdMember>(member);
    assert_eq!(roll(&server, &stewards).await, ["main-1"]);
}

#[tokio::test]
async fn old_pods_are_replaced_before_a_final_snapshot() {
    // The stewards of later releases can stop their etcd.
    for release in &RELEASES[..2] {
        let server = recorded(release);
        reconcile(&server, "main", Config::default()).await.unwrap();
        let mut set = json!(server.get::<StatefulSet>("main").unwrap());
        set["status"] = json!({
            "replicas": 3, "readyReplicas": 3, "updatedReplicas": 0, "observedGeneration": set["metadata"]["generation"],
        });
        server.put::<StatefulSet>(set);
        edit(&server, |spec| spec["replicas"] = json!(0)).await;
        let status = server.get::<Etcd>("main").unwrap().status.unwrap();
        let description = status.last_operation.unwrap().description;
        assert!(description.contains("replaced first"), "{release}: {description}");
        assert!(!is_pending(&server), "{release}");
    }
}
