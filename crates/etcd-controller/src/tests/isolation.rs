//! What keeps the clusters of different tenants apart.

use std::time::Duration;

use k8s_openapi::api::networking::v1::NetworkPolicy;

use super::*;
use crate::{NetworkPeers, certificates::druid_ca::replacement::CaReplacement};

#[tokio::test]
async fn the_network_policy_follows_the_configuration() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 3));
    let config = Config {
        network_policy: Some(NetworkPeers::default()),
        ..Config::default()
    };
    reconcile(&server, "main", config).await.unwrap();
    let policy: NetworkPolicy = server.get("main-members").unwrap();
    let rules = policy.spec.unwrap().ingress.unwrap();
    let peers: Vec<_> = rules.into_iter().map(|rule| rule.from.unwrap().len()).collect();
    assert_eq!(peers, [1, 1, 3], "a rule without peers would admit everybody");
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert!(server.get::<NetworkPolicy>("main-members").is_none());
}

#[tokio::test]
async fn no_member_holds_up_the_replacement_of_the_ca_for_long() {
    let server = Server::new();
    for ordinal in 0..2 {
        server.put::<EtcdMember>(member(ordinal, "u2"));
    }
    let mut lease = owned("Lease", "main-1", "u2");
    lease["spec"] = json!({"renewTime": "2999-01-01T00:00:00.000000Z"});
    server.put::<Lease>(lease);
    let EtcdController {
        executor: Executor { druid_ca, .. },
        caches,
        context,
        ..
    } = controller(&server, Config::default(), Arc::default()).await;
    let cas = druid_ca.cas();
    let replacement = CaReplacement {
        druid_ca,
        caches,
        context,
    };
    assert_eq!(replacement.awaited(&cas, Duration::from_mins(59)), ["ns/main-0"]);
    assert_eq!(replacement.awaited(&cas, Duration::from_hours(1)), [""; 0]);
}

#[tokio::test]
async fn a_hand_back_removes_the_network_policy() {
    let server = takeover::cluster("etcd-wrapper:v0.7.0", 0);
    let config = Config {
        network_policy: Some(NetworkPeers::default()),
        ..Config::default()
    };
    for (operator, is_isolated) in [("druid", true), ("etcd-druid", false)] {
        server.patch::<Etcd>("main", &takeover::label(operator));
        for _ in 0..4 {
            reconcile(&server, "main", config.clone()).await.unwrap();
        }
        let policy = server.get::<NetworkPolicy>("main-members");
        assert_eq!(
            policy.is_some(),
            is_isolated,
            "{:?}",
            takeover::condition(&server)
        );
    }
}
