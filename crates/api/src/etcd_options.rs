//! The options of etcd: those that `spec.etcd.extraOptions` can set, and those that it can't.

mod table;

pub use self::table::OPTIONS;

/// What values an option takes. The configuration file has durations in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    Duration,
    Integer,
    /// Separated by commas.
    List,
    Text,
}

/// An option of etcd 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdOption {
    pub name: &'static str,
    pub kind: Kind,
    /// The first minor version that knows it, of those that Druid supports.
    pub since: u32,
    /// The last minor version that knows it; `None` if the newest one does.
    pub until: Option<u32>,
}

impl EtcdOption {
    /// Whether etcd 3 has the option in this minor version.
    pub fn is_known_to(&self, minor: u32) -> bool {
        minor >= self.since && self.until.is_none_or(|until| minor <= until)
    }
}

/// The option of this name, if `spec.etcd.extraOptions` can set it.
pub fn find(name: &str) -> Option<&'static EtcdOption> {
    OPTIONS.iter().find(|option| option.name == name)
}

/// The path of the field that sets this option, if it has one of its own.
pub fn field_of(option: &str) -> Option<&'static str> {
    WITH_FIELD
        .iter()
        .find(|(name, _)| *name == option)
        .map(|(_, field)| *field)
}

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
