//! `spec.etcd`: how etcd runs.

use std::collections::BTreeMap;

use backup_basics::tolerant::null_as_default;
use k8s_openapi::{
    api::core::v1::{EnvVar, ResourceRequirements, VolumeMount},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{
    AdditionalAdvertisePeerUrls, AdditionalAdvertisedUrls, BootstrapWithExistingClusterSpec,
    ExternallyManagedMembers, PeerTlsConfig, TlsConfig, rules,
};
use crate::{
    duration::GoDuration,
    open_enum::open_enum,
    schedule::CronSchedule,
    schema::{annotations, env, image, labels, options, quantity, resources, volume_mounts},
    v1alpha1::SecretReference,
};

/// How etcd runs.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = rules::CLIENT_URLS.have_scheme(),
    validation = rules::PEER_URLS.have_scheme(),
    validation = rules::EARLIER_PEER_URLS.have_scheme(),
    validation = rules::peer_urls_have_one_field(),
    validation = rules::existing_peers_have_scheme(),
    validation = rules::existing_clients_have_scheme(),
    validation = rules::existing_cluster_knows_the_ca(),
    validation = rules::external_clients_have_tls(),
    validation = rules::authentication_guards_the_peer_port()
)]
pub struct EtcdConfig {
    /// Size of the database at which etcd stops taking writes. Default: half of `storageCapacity` less 256Mi, at
    /// most 8Gi. `status.defaultQuota` has that value.
    /// A value below the size of the database isn't applied.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub quota: Option<Quantity>,
    /// Raft entries that etcd keeps in memory before it writes a Raft snapshot; 0 means etcd's own default.
    /// Default: 10000.
    #[schemars(range(min = 0))]
    pub snapshot_count: Option<i64>,
    /// Serves etcd's JSON gateway. Default: true with `clientUrlTls`, because etcd otherwise aborts the requests that are under
    /// way when it stops.
    #[serde(rename = "enableGRPCGateway")]
    pub enable_grpc_gateway: Option<bool>,
    /// When members are defragmented, one after the other, the leader last, if that reclaims space. Default:
    /// every third day, at the time in `status.defaultSchedules`, or else `0 0 */3 * *`.
    pub defragmentation_schedule: Option<CronSchedule>,
    /// Members are also defragmented between the scheduled times, at most once an hour, when one of them would
    /// reclaim this much. 0 is never. Default: a quarter of `quota`; never with one or two members, whose clients
    /// would have to wait. Needs the feature gate `EtcdMember`.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub defragmentation_threshold: Option<Quantity>,
    /// Whether a member with a large database restarts its etcd before it is defragmented, so that its clients move to
    /// the others instead of waiting. Default: true, but false with `clientUrlTls` and `enableGRPCGateway: false`, where
    /// a restart fails the requests that are under way.
    pub defragmentation_restart: Option<bool>,
    /// How long the defragmentation of one member may take before it is reported as slow. It isn't
    /// interrupted. Default: 1m, and 1s for each 8Mi of its database.
    pub etcd_defrag_timeout: Option<GoDuration>,
    /// Port for peers. Default: 2380.
    #[schemars(range(min = 1, max = 65535))]
    pub server_port: Option<i32>,
    /// Port for clients. Default: 2379.
    #[schemars(range(min = 1, max = 65535))]
    pub client_port: Option<i32>,
    /// Port of the launcher, for probes. Default: 9095.
    #[schemars(range(min = 1, max = 65535))]
    pub wrapper_port: Option<i32>,
    /// Image with an `etcd` binary. Default: the operator's.
    #[schemars(schema_with = "image")]
    #[serde(default)]
    pub image: Option<String>,
    /// Switches etcd's authentication on or off. While it is on, each client needs a user, such as an EtcdUser, and Druid
    /// logs in as a user of its own. `true` needs `peerUrlTls`, and also ends a lock-out.
    /// Default: Druid leaves authentication as it is.
    pub authentication: Option<bool>,
    /// Secret with the name and the password of a user with the role `root` (keys `username`, `password`), needed by Druid
    /// if somebody else has switched authentication on. The stewards keep the login that has worked until etcd accepts
    /// the new one.
    pub auth_secret_ref: Option<SecretReference>,
    /// Which metrics etcd exposes: `basic` or `extensive` (adds histograms per RPC). Default: `basic`.
    pub metrics: Option<MetricsLevel>,
    /// Resources of the etcd container. Default: requests of 50m CPU and 128Mi memory, and only the limits that a
    /// ResourceQuota requires.
    #[schemars(schema_with = "resources")]
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// Certificates of the client port. Unset serves plain HTTP.
    pub client_url_tls: Option<TlsConfig>,
    /// Certificates of the peer port. Unset serves plain HTTP.
    pub peer_url_tls: Option<PeerTlsConfig>,
    /// Further URLs under which clients and peers reach a member, for example through a load balancer.
    #[serde(rename = "additionalAdvertisedURLs")]
    pub additional_advertised_urls: Option<AdditionalAdvertisedUrls>,
    /// The earlier form of `additionalAdvertisedURLs.peerURLs.members`.
    #[serde(
        rename = "additionalAdvertisePeerURLs",
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(
        length(max = 10),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["memberName"])
    )]
    pub additional_advertise_peer_urls: Vec<AdditionalAdvertisePeerUrls>,
    /// How often a member renews its Lease. The Lease is valid for four times as long, but at most for an hour or 1.25
    /// periods, whichever is longer. A member that dies counts as dead only when its Lease expires. Default: 10s.
    #[x_kube(validation = rules::at_least_a_second("more frequent heartbeats would overload the API server"))]
    pub heartbeat_duration: Option<GoDuration>,
    /// Type, labels, annotations and routing of the client Service.
    pub client_service: Option<ClientServiceConfig>,
    /// How etcd's database keeps its list of free pages: `array` or `map`. Default: `array`, since `map`
    /// makes databases larger.
    pub backend_bbolt_freelist_type: Option<FreelistType>,
    /// Further options of etcd, by their names in its configuration file, like `max-txn-ops: "512"`. Durations are
    /// written like `5m`, lists with commas. Options that the image's version of etcd doesn't know are refused, and
    /// those that Druid sets itself. So are values with which etcd wouldn't start. Druid can't check paths in
    /// `auth-token` and `log-outputs`, nor whether `sign-method` and `cipher-suites` suit your keys: try those on a
    /// spare Etcd.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "options")]
    pub extra_options: BTreeMap<String, String>,
    /// Joins a running cluster instead of forming a new one. Only when the Etcd is created; may be removed
    /// later.
    pub bootstrap_with_existing_cluster: Option<BootstrapWithExistingClusterSpec>,
    /// Members that something else runs, such as static pods. Druid leaves such an Etcd alone.
    pub externally_managed_members: Option<ExternallyManagedMembers>,
    /// Further environment variables of etcd, like `GOMEMLIMIT`. Options of etcd belong in `extraOptions`: it ignores
    /// `ETCD_*` variables beside its configuration file.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "env")]
    pub env: Vec<EnvVar>,
    /// Where etcd's container mounts `spec.volumes`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "volume_mounts")]
    pub volume_mounts: Vec<VolumeMount>,
}

/// The client Service.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientServiceConfig {
    /// `ClusterIP`, or for clients outside of Kubernetes `NodePort` or `LoadBalancer`. These two need `clientUrlTls`, and the
    /// Service then has only etcd's port for clients. Default: `ClusterIP`.
    #[serde(rename = "type")]
    pub type_: Option<ServiceType>,
    /// Annotations of the Service.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// Labels of the Service. Druid's own take precedence.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Which endpoints are preferred: `PreferSameZone`, `PreferSameNode` or `PreferClose`. Default: none.
    pub traffic_distribution: Option<TrafficDistribution>,
    /// Whether the Service has addresses of IPv4 and IPv6: `SingleStack`, `PreferDualStack` or `RequireDualStack`.
    /// Default: a new Service has one address, and an existing one keeps what it has.
    pub ip_family_policy: Option<IpFamilyPolicy>,
}

impl ClientServiceConfig {
    /// The type of the Service, if that makes it reachable from outside of the Kubernetes cluster.
    pub fn external_type(&self) -> Option<&ServiceType> {
        self.type_
            .as_ref()
            .filter(|type_| **type_ != ServiceType::ClusterIp)
    }
}

open_enum! {
    /// From where a Service can be reached.
    pub enum ServiceType {
        /// From within the Kubernetes cluster.
        ClusterIp = "ClusterIP",
        /// Also at a port of each node.
        NodePort,
        /// Also through a load balancer of the platform.
        LoadBalancer,
    }
}

open_enum! {
    /// Which families of IP addresses a Service has.
    pub enum IpFamilyPolicy {
        /// The first family of the Kubernetes cluster.
        SingleStack,
        /// Both, if the Kubernetes cluster has both.
        PreferDualStack,
        /// Both IP families are required.
        RequireDualStack,
    }
}

open_enum! {
    /// Which metrics etcd exposes.
    pub enum MetricsLevel {
        /// Without histograms per RPC.
        Basic = "basic",
        /// With histograms per RPC.
        Extensive = "extensive",
    }
}

open_enum! {
    /// How etcd's database keeps its list of free pages.
    pub enum FreelistType {
        /// A sorted array.
        Array = "array",
        /// A hash map by size.
        Map = "map",
    }
}

open_enum! {
    /// Which endpoints of a Service are preferred.
    pub enum TrafficDistribution {
        /// Prefer members in the client's zone.
        PreferSameZone,
        /// Prefer members on the client's node.
        PreferSameNode,
        /// Older name of `PreferSameZone`.
        PreferClose,
    }
}
