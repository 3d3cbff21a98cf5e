use jiff::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::selector::tests::selector;

const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:";
const NAMESPACE: &str = "/namespaces/shop";

/// Searches a log of the minute, the key and the step of each change, oldest first. Revisions count from 1, and there is a
/// snapshot before each change. Returns the cutoffs of `keys`.
fn cutoffs<const N: usize>(
    line: &str,
    log: &[(i64, &str, &str)],
    keys: [&str; N],
) -> Option<[Option<i64>; N]> {
    let mut search = Search::new(selector(line), None);
    for (at, (minute, key, step)) in log.iter().enumerate().rev() {
        let time = Timestamp::from_second(minute * 60).unwrap();
        if search.is_complete(time) {
            break;
        }
        let value = match *step {
            "put" => Some(json!({"metadata": {}}).to_string()),
            "mark" => Some(json!({"metadata": {"deletionTimestamp": time}}).to_string()),
            "encrypted" => Some(ENCRYPTED.to_owned()),
            _ => None,
        };
        search.add(Change {
            key: key.as_bytes(),
            value: value.as_deref().map(str::as_bytes),
            revision: i64::try_from(at).unwrap() + 1,
            is_creation: at == 0,
            time,
        });
    }
    let found = search.finish().ok()?;
    Some(keys.map(|key| found.of(key.as_bytes())))
}

#[test]
fn a_namespace_comes_back_as_it_was_when_its_deletion_began() {
    let log = [
        (0, "/secrets/shop/unwanted", "delete"),
        (1, NAMESPACE, "mark"),
        (1, "/secrets/shop/db", "delete"),
        (1, NAMESPACE, "mark"),
        (2, NAMESPACE, "delete"),
        // A first attempt has been killed.
        (3, NAMESPACE, "put"),
        (4, "/secrets/shop/new", "delete"),
    ];
    let keys = [
        NAMESPACE,
        "/secrets/shop/db",
        "/secrets/shop/unwanted",
        "/secrets/shop/new",
        "/secrets/other/db",
    ];
    // The unwanted Secret doesn't exist before revision 2.
    assert_eq!(
        cutoffs("-n shop", &log, keys),
        Some([Some(2), Some(2), Some(2), Some(7), None])
    );
    // The other Secrets are read because the named one may own them.
    assert_eq!(
        cutoffs("-n shop secret/unwanted", &log, keys),
        Some([None, Some(3), Some(1), Some(7), None])
    );
}

#[test]
fn only_the_last_deletions_count_unless_an_object_is_named() {
    let keys = [
        "/secrets/shop/old",
        "/secrets/shop/a",
        "/secrets/shop/b",
        "/pods/shop/later",
    ];
    let log = [
        (0, keys[0], "delete"),
        (60, keys[1], "delete"),
        (65, keys[2], "delete"),
        (200, keys[3], "delete"),
    ];
    assert_eq!(
        cutoffs("-n shop", &log, keys),
        Some([None, Some(2), Some(3), None])
    );
    assert_eq!(
        cutoffs("-A secrets old b", &log, keys),
        Some([Some(1), None, Some(3), None])
    );
}

#[test]
fn the_deletion_of_an_encrypted_namespace_begins_before_it_is_emptied() {
    let log = [
        (0, NAMESPACE, "encrypted"),
        (5, NAMESPACE, "encrypted"),
        (5, "/serviceaccounts/shop/default", "delete"),
        (5, NAMESPACE, "encrypted"),
        (90, NAMESPACE, "encrypted"),
        (90, NAMESPACE, "delete"),
    ];
    assert_eq!(cutoffs("-n shop", &log, [NAMESPACE]), Some([Some(2)]));
    assert_eq!(cutoffs("-n shop", &log[3..], [NAMESPACE]), None);
    // While pods stop, Kubernetes writes the status before it deletes the other objects.
    assert_eq!(
        cutoffs("-n shop", &[&log[..2], &log[1..]].concat(), [NAMESPACE]),
        None
    );
}

type Objects<'a> = &'a [(&'a str, Value)];

/// An object whose UID is `uid`, and whose controller is the object of this `apiVersion/kind/name`, with its name as its UID.
fn object(uid: &str, owner: &str, spec: &Value) -> Value {
    let owners = owner.rsplit_once('/').and_then(|(rest, name)| {
        let (api_version, kind) = rest.rsplit_once('/')?;
        Some(json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true}))
    });
    json!({"metadata": {"uid": uid, "ownerReferences": Vec::from_iter(owners)}, "spec": spec})
}

fn plain(uid: &str) -> Value {
    object(uid, "", &json!({}))
}

fn owned(uid: &str, owner: &str) -> Value {
    object(uid, owner, &json!({}))
}

fn plan(line: &str, stored: Objects<'_>, live: Objects<'_>, overwrites: bool) -> Result<Plan, Obstacle> {
    let (selector, mut cluster) = (selector(line), Cluster::default());
    let bytes = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut candidates = Candidates::new(selector.clone());
    for (key, value) in stored.iter().chain(stored) {
        candidates.offer(key.as_bytes(), bytes(value).as_bytes())?;
    }
    let related = candidates.related(&cluster);
    for (key, value) in live {
        let id = selector.registry().id(key.as_bytes()).unwrap();
        if related.contains(&id) || (candidates.have_addresses() && key.starts_with("/services/")) {
            cluster.add(id, bytes(value).as_bytes());
        }
    }
    candidates.plan(&cluster, overwrites)
}

/// The names in the order of their writes, with `|` between waves.
fn order(plan: &Plan) -> String {
    let mut places: Vec<_> = plan.places.iter().collect();
    places.sort_by_key(|(_, place)| place.position);
    let waves = places.chunk_by(|(_, one), (_, other)| one.wave == other.wave);
    let name = |(key, _): &(&Vec<u8>, _)| {
        String::from_utf8_lossy(key)
            .rsplit('/')
            .next()
            .unwrap()
            .to_owned()
    };
    let waves: Vec<_> = waves
        .map(|wave| wave.iter().map(name).collect::<Vec<_>>().join(" "))
        .collect();
    waves.join(" | ")
}

#[test]
fn containers_come_first_and_owners_with_their_dependents() {
    let stored = [
        (
            "/apiextensions.k8s.io/customresourcedefinitions/dbs.example.com",
            plain("crd"),
        ),
        (
            "/apiextensions.k8s.io/customresourcedefinitions/unused.example.com",
            plain("unused"),
        ),
        (
            "/configmaps/shop/password",
            owned("password", "example.com/v1/DB/db"),
        ),
        ("/deployments/shop/web", owned("web", "example.com/v1/DB/db")),
        ("/example.com/dbs/shop/db", plain("db")),
        (NAMESPACE, plain("shop")),
        ("/pods/shop/bare", plain("bare")),
        ("/pods/shop/web-2-a", owned("pod", "apps/v1/ReplicaSet/web-2")),
        (
            "/replicasets/shop/web-1",
            object("web-1", "apps/v1/Deployment/web", &json!({"replicas": 0})),
        ),
        (
            "/replicasets/shop/web-2",
            owned("web-2", "apps/v1/Deployment/web"),
        ),
        ("/secrets/shop/sealed", json!(ENCRYPTED)),
        ("/serviceaccounts/shop/default", plain("default")),
        ("/services/endpoints/shop/manual", plain("endpoints")),
        ("/services/endpoints/shop/selected", plain("endpoints")),
        ("/services/specs/shop/manual", plain("manual")),
        (
            "/services/specs/shop/selected",
            object("selected", "", &json!({"selector": {"app": "web"}})),
        ),
    ];
    let plan = plan("-n shop", &stored, &[], false).unwrap();
    assert_eq!(
        order(&plan),
        "dbs.example.com shop default | bare manual manual selected db password web | web-1 | sealed"
    );
    assert_eq!(plan.problems, [""; 0]);
    assert!(
        plan.warnings[0].ends_with("Pod 1, ReplicaSet 1, Endpoints 1"),
        "{:?}",
        plan.warnings
    );
    assert!(plan.warnings[1].ends_with("Secret 1"), "{:?}", plan.warnings);
}

#[test]
fn what_cannot_come_back_as_it_was_is_named() {
    let service = |uid, ip, port| {
        object(
            uid,
            "",
            &json!({"clusterIPs": [ip], "ports": [{"nodePort": port}]}),
        )
    };
    let stored = [
        ("/configmaps/shop/child", owned("child", "apps/v1/Deployment/web")),
        (
            "/configmaps/shop/grandchild",
            owned("grandchild", "v1/ConfigMap/child"),
        ),
        ("/deployments/shop/web", plain("web")),
        ("/example.com/dbs/shop/db", plain("db")),
        (
            "/persistentvolumeclaims/shop/data",
            object("data", "", &json!({"volumeName": "pv-1"})),
        ),
        ("/services/specs/shop/a", service("a", "10.0.0.1", 30001)),
        ("/services/specs/shop/b", service("b", "10.0.0.2", 30002)),
    ];
    let live = [
        ("/deployments/shop/web", plain("again")),
        (NAMESPACE, plain("shop")),
        ("/services/specs/other/c", service("c", "10.0.0.1", 30002)),
    ];
    let plan = plan("-n shop", &stored, &live, false).unwrap();
    assert_eq!(order(&plan), "web data");
    let expected = [
        "PersistentVolumeClaim shop/data is restored without its data: PersistentVolume pv-1 was deleted",
        "ConfigMap shop/child is left out: its owner Deployment web is missing",
        "ConfigMap shop/grandchild is left out: its owner ConfigMap child is missing",
        "Deployment shop/web has been created again, and is left alone",
        "dbs.example.com shop/db is left out: its CustomResourceDefinition is missing",
        "Service shop/a is left out: Service other/c now uses its address 10.0.0.1",
        "Service shop/b is left out: Service other/c now uses its node port 30002",
    ];
    assert_eq!(plan.problems.len(), expected.len(), "{:?}", plan.problems);
    for (problem, expected) in plan.problems.iter().zip(expected) {
        assert!(problem.starts_with(expected), "{problem}");
    }
}

#[test]
fn nothing_is_written_into_a_namespace_that_does_not_last() {
    let stored = [(NAMESPACE, plain("shop")), ("/secrets/shop/db", plain("db"))];
    let terminating = [(
        NAMESPACE,
        json!({"metadata": {"uid": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    )];
    let obstacle = |line, live, overwrites| plan(line, &stored, live, overwrites).err();
    let shop = || "shop".to_owned();
    assert_eq!(
        obstacle("-n shop secrets", &[], true),
        Some(Obstacle::NoNamespace(shop()))
    );
    assert_eq!(
        obstacle("-n shop secrets", &terminating, true),
        Some(Obstacle::TerminatingNamespace(shop()))
    );
    assert_eq!(
        obstacle("-n shop", &terminating, false),
        Some(Obstacle::TerminatingNamespace(shop()))
    );
    assert_eq!(obstacle("-n shop", &terminating, true), None);
}

#[test]
fn a_definition_that_is_not_selected_is_never_overwritten() {
    let definition = (
        "/apiextensions.k8s.io/customresourcedefinitions/dbs.example.com",
        plain("crd"),
    );
    let stored = [definition.clone(), ("/example.com/dbs/db", plain("db"))];
    assert_eq!(
        order(&plan("dbs/db", &stored, &[definition], true).unwrap()),
        "db"
    );
}

#[test]
fn an_owner_brings_its_dependents_and_a_misspelled_name_is_reported() {
    let stored = [
        ("/configmaps/shop/other", plain("other")),
        (
            "/persistentvolumeclaims/shop/data",
            owned("data", "apps/v1/StatefulSet/db"),
        ),
        ("/statefulsets/shop/db", plain("db")),
    ];
    let plan = plan(
        "-n shop sts/db svc/bd",
        &stored,
        &[(NAMESPACE, plain("shop"))],
        false,
    )
    .unwrap();
    assert_eq!(order(&plan), "db data");
    assert_eq!(plan.problems, ["svc/bd isn't among the objects to restore"]);
}

#[test]
fn a_claim_that_was_created_again_is_never_overwritten() {
    let claim = |uid| {
        (
            "/persistentvolumeclaims/shop/data",
            object(uid, "", &json!({"volumeName": uid})),
        )
    };
    let plan = plan(
        "-n shop pvc",
        &[claim("old")],
        &[(NAMESPACE, plain("shop")), claim("new")],
        true,
    )
    .unwrap();
    assert_eq!(order(&plan), "");
    assert!(
        plan.problems[0].contains("could delete a volume"),
        "{:?}",
        plan.problems
    );
}

#[test]
fn a_namespace_that_cannot_come_back_says_why() {
    let stored = [
        (NAMESPACE, owned("shop", "v1/Node/gone")),
        ("/secrets/shop/db", plain("db")),
    ];
    let obstacle = plan("-n shop", &stored, &[], false).unwrap_err();
    assert!(
        matches!(&obstacle, Obstacle::BlockedNamespace { cause, .. } if cause.contains("Node gone")),
        "{obstacle:?}"
    );
}

#[test]
fn owners_may_form_a_cycle() {
    let stored = [
        ("/configmaps/shop/a", owned("a", "v1/ConfigMap/b")),
        ("/configmaps/shop/b", owned("b", "v1/ConfigMap/a")),
        (NAMESPACE, plain("shop")),
    ];
    assert_eq!(
        order(&plan("-n shop", &stored, &[], false).unwrap()),
        "shop | a b"
    );
}

#[test]
fn a_gap_stops_a_deletion_that_may_have_begun_in_it() {
    let mut search = Search::new(selector("-n shop"), None);
    search.add(Change {
        key: b"/secrets/shop/db",
        value: None,
        revision: 9,
        is_creation: false,
        time: Timestamp::UNIX_EPOCH,
    });
    assert!(matches!(search.finish_at_gap(8), Err(Obstacle::Gap(8))));
    let without_deletions = Search::new(selector("-n shop"), None).finish_at_gap(8);
    assert!(without_deletions.unwrap().revisions().is_empty());
}
