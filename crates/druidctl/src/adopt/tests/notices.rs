//! What clients will notice of an adoption.

use serde_json::json;

use super::{World, push};
use crate::adopt::credentials::Token;

#[test]
fn each_change_for_clients_is_said_only_if_it_comes() {
    type Change = fn(&mut World);
    let changes: [(Change, &str); 7] = [
        (
            |world| {
                world.set_variable("ETCD_AUTH_TOKEN", "simple");
                world.cluster.token = Some(Token::Simple);
            },
            "simple tokens only in a member's memory",
        ),
        (
            |world| world.write(&json!({"etcd": {"authentication": true}})),
            "invalidates all JWTs",
        ),
        (
            |world| {
                push(
                    &mut world.services[0]["spec"]["ports"],
                    json!({"port": 9090, "targetPort": "metrics"}),
                );
            },
            "Port 9090 of Service old",
        ),
        (
            |world| {
                let spec = json!({"selector": {"statefulset.kubernetes.io/pod-name": "old-0"}, "ports": [{"port": 2379}]});
                world
                    .services
                    .push(json!({"metadata": {"name": "first"}, "spec": spec}));
            },
            "won't be pointed at the new members",
        ),
        (
            |world| {
                world.cluster.members[0]
                    .client_urls
                    .push("http://etcd.example.com:2379".to_owned());
            },
            "don't advertise",
        ),
        (
            |world| world.write(&json!({"etcd": {"enableGRPCGateway": false}})),
            "option enable-grpc-gateway",
        ),
        (
            |world| {
                let apart =
                    json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]});
                world.pod()["affinity"] = json!({"podAntiAffinity": apart});
            },
            "3 different values of the label zone",
        ),
    ];
    for (change, text) in changes {
        let mut world = World::new(1);
        assert_eq!(world.notices(text), Vec::<String>::new());
        change(&mut world);
        assert_eq!(world.notices(text).len(), 1, "{text}: {:?}", world.notices(""));
    }
}
