//! The ConfigMap: a configuration file for each member's etcd, in etcd's own format, and one for the
//! stewards.

use std::collections::BTreeMap;

use api::{
    labels::{annotation, component},
    names, port,
    steward::{ClusterConfig, ClusterMember, FILE, StewardConfig, etcd_config_hash, etcd_file, path, tls},
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ObjectMeta;
use serde_json::{Map, Value, json};

use super::meta;
use crate::model::{
    cluster::{Layout, PeerTls, ValidatedCluster},
    error::EncodeError,
};

/// The ConfigMap of a cluster in which no change is under way.
pub fn config_map(cluster: &ValidatedCluster) -> Result<ConfigMap, EncodeError> {
    planned_config_map(cluster, &Layout::settled(cluster))
}

/// The ConfigMap for the members that the layout runs.
pub(super) fn planned_config_map(
    cluster: &ValidatedCluster,
    layout: &Layout,
) -> Result<ConfigMap, EncodeError> {
    let mut data = BTreeMap::new();
    data.insert(
        FILE.to_owned(),
        EncodeError::yaml(FILE, &steward(cluster, layout))?,
    );
    for ordinal in 0..layout.replicas {
        let file = etcd_file(&cluster.member_name(ordinal));
        let text = EncodeError::yaml(&file, &etcd(cluster, layout, ordinal))?;
        data.insert(file, text);
    }
    let sources = cluster.certificate_sources.clone();
    Ok(ConfigMap {
        metadata: ObjectMeta {
            annotations: Some([(annotation::CERTIFICATE_SOURCES.to_owned(), sources)].into()),
            ..meta(cluster, component::CONFIG_MAP, names::config_map)
        },
        data: Some(data),
        ..ConfigMap::default()
    })
}

/// Hash of a member's configuration. The member reports the same hash of the configuration that its etcd runs
/// with.
pub fn hash(cluster: &ValidatedCluster, layout: &Layout, ordinal: u32) -> String {
    let config = etcd(cluster, layout, ordinal);
    config.as_object().map_or_default(etcd_config_hash)
}

fn steward(cluster: &ValidatedCluster, layout: &Layout) -> StewardConfig {
    let options = cluster.steward.clone();
    StewardConfig {
        cluster: ClusterConfig {
            name: cluster.name.clone(),
            namespace: cluster.namespace.clone(),
            uid: cluster.uid.clone(),
            token: cluster.uid.clone(),
            members: (0..layout.replicas)
                .map(|ordinal| member(cluster, ordinal))
                .collect(),
            client_tls: cluster.tls.client,
            peer_tls: serves_peers_with_tls(cluster),
            mixed_peer_schemes: cluster.tls.peer != PeerTls::Off,
        },
        backup: options.backup,
        defragmentation_restart: options.defragmentation_restart,
        defragmentation_timeout: options.defragmentation_timeout,
        comparison_period: None,
        heartbeat: options.heartbeat,
        learner_timeout: None,
        restart_alone_after: None,
        alarm_poll_interval: None,
        reports_in_leases: layout.member_objects.are_leases(),
        // Reports in Leases imply them, and the key would only restart the stewards.
        snapshot_leases: options.snapshot_leases && !layout.member_objects.are_leases(),
        anonymous_snapshots: options.anonymous_snapshots,
        stays_locked_out: options.stays_locked_out,
        authentication: options.authentication,
    }
}

fn serves_peers_with_tls(cluster: &ValidatedCluster) -> bool {
    cluster.tls.peer == PeerTls::On
}

fn scheme(tls: bool) -> &'static str {
    if tls { "https" } else { "http" }
}

pub(crate) fn member(cluster: &ValidatedCluster, ordinal: u32) -> ClusterMember {
    let host = names::pod_host(&cluster.name, &cluster.namespace, ordinal);
    let name = cluster.member_name(ordinal);
    let (peers, clients) = (scheme(serves_peers_with_tls(cluster)), scheme(cluster.tls.client));
    let own = format!("{host}:{}", cluster.ports.peer);
    let peer_urls = cluster
        .etcd
        .additional_peer_urls
        .advertised_by(&name, peers, &own);
    ClusterMember {
        pod: names::pod(&cluster.name, ordinal),
        client_urls: vec![format!("{clients}://{host}:{}", cluster.ports.client)],
        steward_url: format!("https://{host}:{}", cluster.ports.steward),
        peer_urls,
        name,
    }
}

/// What a member tells its clients. Druid's own programs use only the address of its pod.
pub(crate) fn advertised_client_urls(cluster: &ValidatedCluster, ordinal: u32) -> Vec<String> {
    let host = names::pod_host(&cluster.name, &cluster.namespace, ordinal);
    cluster.etcd.additional_client_urls.advertised_by(
        &cluster.member_name(ordinal),
        scheme(cluster.tls.client),
        &format!("{host}:{}", cluster.ports.client),
    )
}

/// The first `replicas` members with their peer URLs, in the form of etcd's option. A new cluster gets its ID from
/// them.
pub(crate) fn initial_cluster(cluster: &ValidatedCluster, replicas: u32) -> String {
    initial_cluster_of((0..replicas).map(|ordinal| member(cluster, ordinal)))
}

pub(crate) fn initial_cluster_of(members: impl IntoIterator<Item = ClusterMember>) -> String {
    let urls = members.into_iter().flat_map(|member| {
        member
            .peer_urls
            .into_iter()
            .map(move |url| format!("{}={url}", member.name))
    });
    urls.collect::<Vec<_>>().join(",")
}

/// etcd's configuration file. The steward adds the options that are only known when etcd starts.
pub(crate) fn etcd(cluster: &ValidatedCluster, layout: &Layout, ordinal: u32) -> Value {
    let options = &cluster.etcd;
    let this = member(cluster, ordinal);
    let mut config = json!({
        "name": this.name,
        "data-dir": path::DATA_DIR,
        "metrics": options.metrics.as_str(),
        "snapshot-count": options.snapshot_count,
        "enable-grpc-gateway": options.enable_grpc_gateway.unwrap_or(false),
        "quota-backend-bytes": options.quota,
        "auto-compaction-mode": options.auto_compaction_mode.as_str(),
        "auto-compaction-retention": options.auto_compaction_retention,
        "initial-cluster-token": cluster.uid,
        "initial-cluster": initial_cluster(cluster, layout.replicas),
        "initial-advertise-peer-urls": this.peer_urls.join(","),
        "advertise-client-urls": advertised_client_urls(cluster, ordinal).join(","),
        "listen-peer-urls": format!("{}://0.0.0.0:{}", scheme(serves_peers_with_tls(cluster)), cluster.ports.peer),
        "listen-client-urls": format!("{}://0.0.0.0:{}", scheme(cluster.tls.client), cluster.ports.client),
        "listen-metrics-urls": format!("http://0.0.0.0:{}", port::ETCD_METRICS),
    });
    if let Value::Object(config) = &mut config {
        add_tls(cluster, config);
        if let Some(freelist_type) = &options.freelist_type {
            config.insert(
                "backend-bbolt-freelist-type".to_owned(),
                Value::from(freelist_type.as_str()),
            );
        }
        if options.serves_profiles {
            config.insert("enable-pprof".to_owned(), Value::from(true));
        }
        config.extend(options.extra.clone());
    }
    config
}

fn add_tls(cluster: &ValidatedCluster, config: &mut Map<String, Value>) {
    let file = |key: &str| format!("{}/{key}", path::ETCD_TLS);
    let section = |certificate, key, ca| {
        json!({
            "cert-file": file(certificate),
            "key-file": file(key),
            "trusted-ca-file": file(ca),
            "client-cert-auth": true,
            "auto-tls": false,
        })
    };
    if cluster.tls.client {
        let section = section(tls::CLIENT_SERVER_CERT, tls::CLIENT_SERVER_KEY, tls::CLIENT_CA);
        config.insert("client-transport-security".to_owned(), section);
    }
    if cluster.tls.peer != PeerTls::Off {
        let mut section = section(tls::PEER_CERT, tls::PEER_KEY, tls::PEER_CA);
        if cluster.tls.skip_peer_san_verification {
            section["skip-client-san-verification"] = Value::from(true);
        }
        config.insert("peer-transport-security".to_owned(), section);
    }
}
