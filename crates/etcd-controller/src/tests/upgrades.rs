//! Clusters that an earlier release has created, from the objects that `e2e/releases/record.sh` has recorded.

use std::{fs, path::Path};

use api::steward::FILE;

use super::*;

const RELEASES: [&str; 7] = [
    "304eeaf", "539ee5f", "180aea7d", "b0ab6148", "6343aefc", "c5d66569", "5029aa7d",
];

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
        let schedules = || {
            server
                .get::<Etcd>("main")
                .unwrap()
                .status
                .unwrap()
                .default_schedules
        };
        let (before, schedules_before) = (files(), schedules());
        reconcile(&server, "main", Config::default()).await.unwrap();
        assert_eq!(files(), before, "{release}");
        assert!(is_pending(&server), "{release}");
        assert_eq!(schedules(), schedules_before, "{release}");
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
    assert!(setups::file_of_new_pods(&server, "etcd-main-0.yaml").contains("freelist-type: array"));
    assert!(file(&server, FILE).contains("17s"));
}

#[tokio::test]
async fn a_pinned_image_needs_no_launcher() {
    let server = recorded("5029aa7d");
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
    let is_outdated = |release| {
        let member: EtcdMember = recorded(release).get("main-0").unwrap();
        member.status.unwrap().is_from_outdated_steward()
    };
    assert_eq!(
        RELEASES.map(is_outdated),
        [true, true, true, true, true, true, false]
    );
}
