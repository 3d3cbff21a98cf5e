//! What becomes of the settings of the old pods.

use api::labels;
use serde_json::{Value, json};

use super::{NEW, World, push, typed};
use crate::adopt::{facts::Fate, obstacles::of_start};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

fn with_fate(world: &World, fate: Fate) -> Vec<String> {
    let settings = world.facts().settings.into_iter();
    settings
        .filter(|one| one.fate == fate)
        .map(|one| one.name)
        .collect()
}

fn spec(world: &World) -> Value {
    world.facts().manifest["spec"].take()
}

#[test]
fn a_plain_stateful_set_loses_only_its_labels_and_the_deletion_of_claims() {
    let expected = [
        "label app.kubernetes.io/component",
        "label app.kubernetes.io/instance",
        "label app.kubernetes.io/name",
        "persistentVolumeClaimRetentionPolicy",
    ];
    assert_eq!(with_fate(&World::new(3), Fate::Dropped), expected);
}

/// The change must drop this setting and no other, and a notice must name it without any value.
fn assert_drops(name: &str, change: impl FnOnce(&mut World)) {
    let mut world = World::new(3);
    let before = with_fate(&world, Fate::Dropped);
    change(&mut world);
    let mut dropped = with_fate(&world, Fate::Dropped);
    dropped.retain(|one| !before.contains(one));
    assert_eq!(dropped, [name]);
    assert!(!world.notices(name).is_empty(), "{name}");
    assert_eq!(world.notices("secret@"), Vec::<String>::new());
}

#[test]
fn a_field_that_isnt_carried_over_is_named() {
    assert_drops("ofTomorrow", |world| world.set["spec"]["ofTomorrow"] = json!(1));
    for (key, value, name) in [
        ("ofTomorrow", json!(1), "ofTomorrow"),
        ("runtimeClassName", json!("gvisor"), "runtimeClassName"),
        ("hostNetwork", json!(true), "hostNetwork"),
        ("serviceAccountName", json!("etcd"), "serviceAccountName etcd"),
        (
            "securityContext",
            json!({"runAsUser": 1}),
            "securityContext.runAsUser",
        ),
        ("initContainers", json!([{"name": "tune"}]), "init container tune"),
    ] {
        assert_drops(name, |world| world.pod()[key] = value);
    }
    let (sidecar, volume) = (
        json!({"name": "exporter"}),
        json!({"name": "logs", "hostPath": {"path": "/logs"}}),
    );
    for (list, item, name) in [
        ("containers", sidecar, "container exporter"),
        ("volumes", volume, "volume logs"),
    ] {
        assert_drops(name, |world| push(&mut world.pod()[list], item));
    }
    for (key, value, name) in [
        ("ofTomorrow", json!(1), "ofTomorrow"),
        (
            "ports",
            json!([{"containerPort": 2379, "hostPort": 2379}]),
            "hostPort 2379",
        ),
        (
            "args",
            json!(["-peer-cert-allowed-cn", "etcd"]),
            "option peer-cert-allowed-cn",
        ),
        (
            "args",
            json!(["--config-file=/data/made.yaml"]),
            "option config-file",
        ),
        ("command", json!(["/start.sh"]), "command"),
    ] {
        assert_drops(name, |world| world.container()[key] = value);
    }
}

#[test]
fn a_variable_that_isnt_carried_over_is_named() {
    for (variable, value, name) in [
        ("HTTPS_PROXY", "http://user:secret@proxy", "variable HTTPS_PROXY"),
        ("ETCD_OF_TOMORROW", "1", "option of-tomorrow"),
        ("ETCD_ENABLE_V2", "true", "option enable-v2"),
        ("ETCD_MAX_LEARNERS", "2", "option max-learners"),
        (
            "ETCD_LISTEN_CLIENT_URLS",
            "http://0.0.0.0:2379,http://0.0.0.0:4001",
            "http://0.0.0.0:4001 in option listen-client-urls",
        ),
    ] {
        assert_drops(name, |world| world.set_variable(variable, value));
    }
}

#[test]
fn the_new_pods_are_placed_as_the_old_ones() {
    let mut world = World::new(3);
    let rule = |labels: Value| json!({"topologyKey": "zone", "labelSelector": {"matchLabels": labels}});
    let (own, others) = (rule(json!({labels::NAME: "etcd"})), rule(json!({"app": "kafka"})));
    let term = |key: &str| json!({"key": key, "operator": "Exists"});
    let terms = json!([{"matchExpressions": [term("a")]}, {"matchExpressions": [term("b")]}]);
    let mut spread = own.clone();
    json_patch::merge(
        &mut spread,
        &json!({"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}),
    );
    let placement = json!({
        "nodeSelector": {"disk": "ssd"}, "tolerations": [term("etcd")], "priorityClassName": "high",
        "topologySpreadConstraints": [spread], "imagePullSecrets": [{"name": "login"}],
        "affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}, "podAntiAffinity": {REQUIRED: [own, others]}},
    });
    json_patch::merge(world.pod(), &placement);

    let (spec, members) = (spec(&world), rule(json!(labels::of_member_pods(NEW))));
    let (constraints, ssd) = (
        &spec["schedulingConstraints"],
        json!({"key": "disk", "operator": "In", "values": ["ssd"]}),
    );
    let terms = json!([{"matchExpressions": [term("a"), ssd]}, {"matchExpressions": [term("b"), ssd]}]);
    let affinity = json!({"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": terms}}, "podAntiAffinity": {REQUIRED: [members, others]}});
    assert_eq!(constraints["affinity"], affinity);
    assert_eq!(
        constraints["topologySpreadConstraints"][0]["labelSelector"],
        members["labelSelector"]
    );
    assert_eq!(constraints["tolerations"], placement["tolerations"]);
    for field in ["priorityClassName", "imagePullSecrets"] {
        assert_eq!(spec[field], placement[field]);
    }

    world.write(&json!({"schedulingConstraints": {"tolerations": [term("other")]}}));
    assert_eq!(with_fate(&world, Fate::Replaced), ["tolerations"]);
    assert_eq!(
        world
            .notices("overrides these settings of the old pods: tolerations")
            .len(),
        1
    );
}

#[test]
fn pull_secrets_also_come_from_the_service_account() {
    let mut facts = World::new(3).facts();
    let secrets = json!([{"name": "login"}, {"name": "default-dockercfg-x7"}]);
    facts.source.service_account = Some(typed(&json!({"metadata": {}, "imagePullSecrets": secrets})));
    let facts = super::assemble(
        facts.wishes,
        facts.source,
        facts.objects,
        facts.cluster,
        NEW,
        None,
    )
    .unwrap();
    assert_eq!(
        facts.manifest["spec"]["imagePullSecrets"],
        json!([{"name": "login"}])
    );
}

#[test]
fn no_service_takes_a_new_pod_for_an_old_one() {
    let mut world = World::new(3);
    let metadata = json!({
        "labels": {"team": "shop", "tier": "db"},
        "annotations": {"checksum/config": "1", "prometheus.io/port": "9090", "example.com/owner": "ann"},
    });
    json_patch::merge(&mut world.set["spec"]["template"]["metadata"], &metadata);
    world.services[0]["spec"]["selector"] = json!({"tier": "db"});
    let spec = spec(&world);
    assert_eq!(spec["labels"], json!({"team": "shop"}));
    assert_eq!(
        spec["annotations"],
        json!({"prometheus.io/port": "2381", "example.com/owner": "ann"})
    );
}

#[test]
fn options_and_variables_are_carried_over_from_wherever_they_are() {
    let mut world = World::new(3);
    world.set_variable("ETCD_CORS", "https://shop.example");
    world.set_variable("ETCD_METRICS", "extensive");
    world.set_variable("GOMAXPROCS", "2");
    world.container()["command"] = json!(["sh", "-c", "export ETCD_MAX_WALS=9\nexec etcd --pre-vote=0"]);
    let etcd = spec(&world)["etcd"].take();
    for (option, value) in [
        ("cors", "https://shop.example"),
        ("max-wals", "9"),
        ("pre-vote", "false"),
    ] {
        assert_eq!(etcd["extraOptions"][option], value);
    }
    assert_eq!(etcd["metrics"], "extensive");
    assert_eq!(etcd["env"], json!([{"name": "GOMAXPROCS", "value": "2"}]));

    let of_pod = json!({"fieldRef": {"fieldPath": "metadata.annotations['ops']"}});
    push(
        &mut world.container()["env"],
        json!({"name": "ETCD_MAX_TXN_OPS", "valueFrom": of_pod}),
    );
    assert!(
        of_start(&world.facts())[0]
            .message
            .contains("is computed by a script")
    );
}

#[test]
fn the_class_and_size_are_those_of_the_volume_with_the_data() {
    let mut world = World::new(3);
    let claim = |name: &str, size: &str| json!({"metadata": {"name": name}, "spec": {"storageClassName": name, "resources": {"requests": {"storage": size}}}});
    world.set["spec"]["volumeClaimTemplates"] = json!([claim("wal", "1Gi"), claim("data", "9Gi")]);
    let spec = spec(&world);
    assert_eq!(
        (&spec["storageClass"], &spec["storageCapacity"]),
        (&json!("data"), &json!("9Gi"))
    );
    assert_eq!(world.notices("volumeClaimTemplate wal").len(), 1);
}

#[test]
fn the_keys_of_tokens_stay_beside_the_volumes_of_the_file() {
    let mut world = World::new(3);
    let mount = json!({"name": "ca", "mountPath": "/mnt/ca"});
    world.write(&json!({"volumes": [{"name": "ca", "emptyDir": {}}], "etcd": {"volumeMounts": [mount]}}));
    let spec = spec(&world);
    assert_eq!(spec["volumes"][1]["name"], "token-keys");
    assert_eq!(spec["etcd"]["volumeMounts"][1]["mountPath"], "/mnt/token-keys");
}

#[test]
fn an_account_that_may_not_be_read_is_named() {
    let mut facts = World::new(3).facts();
    facts.source.is_account_hidden = true;
    let facts = super::assemble(
        facts.wishes,
        facts.source,
        facts.objects,
        facts.cluster,
        NEW,
        None,
    )
    .unwrap();
    let notices = crate::adopt::notices::all(&facts).join("\n");
    assert!(
        notices.contains("imagePullSecrets of the ServiceAccount"),
        "{notices}"
    );
}
