//! What an Etcd adds to its members' pods, and to what they advertise.

use operator::platform::Platform;

use super::*;
use crate::model::{cluster::PodDefaults, error::ValidateError};

#[test]
fn each_container_gets_its_own_variables_and_mounts() {
    let container = |name: &str, value| json!({"env": [{"name": name, "value": value}], "volumeMounts": [{"name": "more", "mountPath": format!("/{name}")}]});
    let (of_etcd, mut of_backup) = (container("GOGC", "50"), container("HTTPS_PROXY", "http://own"));
    of_backup["store"] = json!({"provider": "S3", "container": "bkp", "prefix": "p"});
    let volume = json!({"name": "more", "emptyDir": {}});
    let change = json!({"spec": {"volumes": [volume], "etcd": of_etcd, "backup": of_backup}});
    let platform = Platform {
        store_proxy: Some("http://of-platform".to_owned()),
        ..Platform::default()
    };
    let cluster = validate(&etcd(1, &change), &secrets(), &Images::default()).unwrap();
    let cluster = cluster.on_platform(&platform, PodDefaults::default());
    let pod = json!(pod::spec(&cluster, &Layout::settled(&cluster)));
    assert!(pod["volumes"].as_array().unwrap().contains(&volume));
    for (built, wanted) in [
        (&pod["containers"][0], of_etcd),
        (&pod["initContainers"][1], of_backup),
    ] {
        let mut env = built["env"].as_array().unwrap().clone();
        env.retain(|variable| variable["name"] == "GOGC" || variable["name"] == "HTTPS_PROXY");
        assert_eq!(json!(env), wanted["env"]);
        assert_eq!(
            built["volumeMounts"].as_array().unwrap().last(),
            Some(&wanted["volumeMounts"][0])
        );
    }
    // Stewards restart when their file changes.
    assert!(cluster.steward.backup.env.is_empty() && cluster.steward.backup.volume_mounts.is_empty());
}

#[test]
fn nothing_that_druid_puts_into_the_pod_can_be_added_again() {
    let keys = json!({"secretRef": {"name": "ca"}});
    let store = json!({"provider": "S3", "container": "bkp", "prefix": "p", "secretRef": {"name": "ca"}});
    let base = json!({"spec": {"backup": {"store": store, "signing": keys, "encryption": keys}}});
    let pod = built_pod(1, &base);
    let volumes = pod.volumes.iter().flatten();
    let mut additions: Vec<_> = volumes.map(|volume| json!({"volumes": [volume]})).collect();
    for container in pod.init_containers.iter().flatten().chain(&pod.containers) {
        let (env, mounts) = (
            container.env.iter().flatten(),
            container.volume_mounts.iter().flatten(),
        );
        additions.extend(env.map(|variable| json!({"backup": {"env": [variable]}})));
        additions.extend(mounts.map(|mount| json!({"etcd": {"volumeMounts": [mount]}})));
    }
    for addition in additions {
        let mut change = base.clone();
        merge(&mut change["spec"], &addition);
        let refused = validate(&etcd(1, &change), &secrets(), &Images::default());
        assert!(matches!(refused, Err(ValidateError::Addition(_))), "{addition}");
    }
}

#[test]
fn stewards_keep_the_address_of_a_member_that_advertises_only_others() {
    let only = |url| json!({"overrideDefaultURL": true, "members": [{"name": "orders-0", "urls": [url]}]});
    let urls = json!({"clientURLs": only("http://lb:1"), "peerURLs": only("http://lb:2")});
    let objects = built(1, &json!({"spec": {"etcd": {"additionalAdvertisedURLs": urls}}}));
    let options = file(&objects, "etcd-orders-0.yaml");
    assert_eq!(options["advertise-client-urls"], "http://lb:1");
    assert_eq!(options["initial-cluster"], "orders-0=http://lb:2");
    let config: StewardConfig = serde_json::from_value(file(&objects, "steward.yaml")).unwrap();
    assert_eq!(
        config.cluster.members[0].client_urls,
        ["http://orders-0.orders-peer.shop.svc:2379"]
    );
}
