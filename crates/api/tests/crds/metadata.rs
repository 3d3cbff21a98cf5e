//! Metadata keys and their values are stored, and read by the programs of other releases.

#![expect(clippy::unwrap_used, reason = "everything here is a test")]

use api::{AppliedState, MemberOrders, OrderChange, RecoveryOrder, labels::ALL_KEYS};
use k8s_openapi::api::{apps::v1::StatefulSet, coordination::v1::Lease};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn annotated<K: DeserializeOwned>(annotations: &Value) -> K {
    serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
}

#[test]
fn keys_keep_their_spelling() {
    let mut names: Vec<_> = ALL_KEYS
        .iter()
        .flat_map(|(_, keys)| *keys)
        .map(|key| key.name)
        .collect();
    names.sort_unstable();
    let pinned: Vec<_> = include_str!("metadata-keys.txt").lines().collect();
    assert_eq!(
        names, pinned,
        "add new keys to metadata-keys.txt, and change none"
    );
}

#[test]
fn orders_keep_their_spelling() {
    let recovery = json!({
        "task": "t", "uid": "u", "phase": "Stopping", "members": ["m-0"], "restoringMember": "m-0", "source": "Backup",
        "sourceClusterID": "", "minRevision": 1, "highestRevision": 2,
    });
    let addresses = r#"{"1":{"ip":"10.0.0.1","since":"2026-01-01T12:00:00Z"}}"#;
    let stored: Lease = annotated(&json!({
        "druid.gardener.cloud/pod-addresses": addresses,
        "druid.gardener.cloud/create-as-learner": "",
        "druid.gardener.cloud/leaves-cluster": "",
        "druid.gardener.cloud/recovery": recovery.to_string(),
        "druid.gardener.cloud/wanted-config-hash": "c0",
        "druid.gardener.cloud/wanted-members": "3",
        "druid.gardener.cloud/pod-replaced-at": "2026-01-01T12:00:00.5Z",
        "druid.gardener.cloud/volume-lost-since": "2026-01-02T12:00:00Z",
    }));
    let orders = MemberOrders {
        joins_as_learner: true,
        leaves: true,
        recovery: RecoveryOrder::Given(serde_json::from_value(recovery).unwrap()),
        config_hash: Some("c0".to_owned()),
        members: Some(3),
        addresses: serde_json::from_str(addresses).unwrap(),
        pod_replaced_at: "2026-01-01T12:00:00.5Z".parse().ok(),
        volume_lost_since: "2026-01-02T12:00:00Z".parse().ok(),
    };
    assert_eq!(MemberOrders::of(&stored), orders);
    let mut written = Lease::default();
    MemberOrders::edit(&mut written, |all| *all = orders);
    assert_eq!(written, stored);
    assert_eq!(
        OrderChange::Promoted.patch(),
        json!({"metadata": {"annotations": {"druid.gardener.cloud/create-as-learner": null}}})
    );
}

#[test]
fn an_edit_keeps_an_unreadable_recovery_and_foreign_annotations() {
    let stored: Lease = annotated(&json!({"druid.gardener.cloud/recovery": "{", "team": "shop"}));
    assert_eq!(
        MemberOrders::of(&stored).recovery,
        RecoveryOrder::Unreadable("{".to_owned())
    );
    let mut edited = stored.clone();
    for leaves in [true, false] {
        MemberOrders::edit(&mut edited, |orders| orders.leaves = leaves);
    }
    assert_eq!(edited, stored);
}

#[test]
fn the_applied_state_keeps_its_spelling() {
    let stored: StatefulSet = annotated(&json!({
        "druid.gardener.cloud/applied-generation": "7",
        "druid.gardener.cloud/applied-spec-hash": "5e",
        "druid.gardener.cloud/template-hash": "7e",
        "druid.gardener.cloud/initial-cluster": "m-0=http://m-0:2380",
        "druid.gardener.cloud/awaited-etcd-image": "etcd:3.6",
        "druid.gardener.cloud/update-pending": "",
        "druid.gardener.cloud/withheld": "",
        "druid.gardener.cloud/pod-defaults": r#"{"spread":true}"#,
        "druid.gardener.cloud/applied-storage": r#"{"capacity":1}"#,
    }));
    let state = AppliedState {
        generation: Some(7),
        spec_hash: Some("5e".to_owned()),
        template_hash: Some("7e".to_owned()),
        initial_cluster: Some("m-0=http://m-0:2380".to_owned()),
        awaited_etcd_image: Some("etcd:3.6".to_owned()),
        update_pending: true,
        is_withheld: true,
        pod_defaults: Some(json!({"spread": true})),
        storage: Some(json!({"capacity": 1})),
    };
    assert_eq!(AppliedState::of(&stored), state);
    let mut written = StatefulSet::default();
    AppliedState::edit(&mut written, |all| *all = state);
    assert_eq!(written, stored);
}
