//! Options of etcd that `spec.etcd.extraOptions` can't set.

/// Options that have a field of their own in the spec.
pub const WITH_FIELD: [(&str, &str); 12] = [
    ("advertise-client-urls", "spec.etcd.additionalAdvertisedURLs"),
    ("auto-compaction-mode", "spec.sharedConfig.autoCompactionMode"),
    (
        "auto-compaction-retention",
        "spec.sharedConfig.autoCompactionRetention",
    ),
    (
        "backend-bbolt-freelist-type",
        "spec.etcd.backendBboltFreelistType",
    ),
    ("client-transport-security", "spec.etcd.clientUrlTls"),
    ("enable-grpc-gateway", "spec.etcd.enableGRPCGateway"),
    ("enable-pprof", "spec.backup.enableProfiling"),
    (
        "initial-advertise-peer-urls",
        "spec.etcd.additionalAdvertisedURLs",
    ),
    ("metrics", "spec.etcd.metrics"),
    ("peer-transport-security", "spec.etcd.peerUrlTls"),
    ("quota-backend-bytes", "spec.etcd.quota"),
    ("snapshot-count", "spec.etcd.snapshotCount"),
];

/// Options that Druid depends on, or that could lose data.
pub const MANAGED: [&str; 17] = [
    "data-dir",
    "discovery",
    "discovery-proxy",
    "discovery-srv",
    "discovery-srv-name",
    "force-new-cluster",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
    "name",
    "strict-reconfig-check",
    "unsafe-no-fsync",
    "wal-dir",
];
