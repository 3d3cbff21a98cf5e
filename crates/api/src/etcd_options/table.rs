//! The options of etcd's configuration file, from the fields of `Config` and `configJSON` in its package
//! `server/embed`. A test compares them with the flags of each version.

use super::{
    EtcdOption,
    Kind::{self, Boolean, Duration, Integer, List, Text},
};

/// All options that can be set, by name.
#[rustfmt::skip]
pub const OPTIONS: &[EtcdOption] = &[
    option("auth-token", Text, 5),
    option("auth-token-ttl", Integer, 5),
    option("backend-batch-interval", Duration, 5),
    option("backend-batch-limit", Integer, 5),
    option("bcrypt-cost", Integer, 5),
    option("bootstrap-defrag-threshold-megabytes", Integer, 6),
    option("cipher-suites", List, 5),
    option("compact-hash-check-time", Duration, 6),
    option("compaction-batch-limit", Integer, 6),
    option("compaction-sleep-interval", Duration, 6),
    option("corrupt-check-time", Duration, 6),
    option("cors", Text, 5),
    option("distributed-tracing-address", Text, 6),
    option("distributed-tracing-instance-id", Text, 6),
    option("distributed-tracing-sampling-rate", Integer, 6),
    option("distributed-tracing-service-name", Text, 6),
    option("downgrade-check-time", Duration, 6),
    option("election-timeout", Integer, 5),
    option("enable-distributed-tracing", Boolean, 6),
    removed("experimental-bootstrap-defrag-threshold-megabytes", Integer, 5, 6),
    removed("experimental-compact-hash-check-enabled", Boolean, 5, 6),
    removed("experimental-compact-hash-check-time", Duration, 5, 6),
    removed("experimental-compaction-batch-limit", Integer, 5, 6),
    removed("experimental-compaction-sleep-interval", Duration, 5, 6),
    removed("experimental-corrupt-check-time", Duration, 5, 6),
    removed("experimental-distributed-tracing-address", Text, 5, 6),
    removed("experimental-distributed-tracing-instance-id", Text, 5, 6),
    removed("experimental-distributed-tracing-sampling-rate", Integer, 5, 6),
    removed("experimental-distributed-tracing-service-name", Text, 5, 6),
    removed("experimental-downgrade-check-time", Duration, 5, 6),
    removed("experimental-enable-distributed-tracing", Boolean, 5, 6),
    removed("experimental-enable-lease-checkpoint", Boolean, 5, 6),
    removed("experimental-enable-lease-checkpoint-persist", Boolean, 5, 6),
    removed("experimental-initial-corrupt-check", Boolean, 5, 6),
    removed("experimental-memory-mlock", Boolean, 5, 6),
    removed("experimental-snapshot-catch-up-entries", Integer, 5, 6),
    removed("experimental-stop-grpc-service-on-defrag", Boolean, 5, 6),
    removed("experimental-txn-mode-write-with-shared-buffer", Boolean, 5, 6),
    removed("experimental-warning-apply-duration", Duration, 5, 6),
    removed("experimental-warning-unary-request-duration", Duration, 6, 6),
    removed("experimental-watch-progress-notify-interval", Duration, 5, 6),
    option("feature-gates", Text, 6),
    option("grpc-keepalive-interval", Duration, 5),
    option("grpc-keepalive-min-time", Duration, 5),
    option("grpc-keepalive-timeout", Duration, 5),
    option("heartbeat-interval", Integer, 5),
    option("host-whitelist", Text, 5),
    option("log-format", Text, 6),
    option("log-level", Text, 5),
    option("log-outputs", List, 5),
    option("logger", Text, 5),
    option("max-concurrent-streams", Integer, 5),
    option("max-learners", Integer, 6),
    option("max-request-bytes", Integer, 5),
    option("max-snapshots", Integer, 5),
    option("max-txn-ops", Integer, 5),
    option("max-wals", Integer, 5),
    option("memory-mlock", Boolean, 6),
    option("pre-vote", Boolean, 5),
    option("snapshot-catchup-entries", Integer, 6),
    option("tls-max-version", Text, 5),
    option("tls-min-version", Text, 5),
    option("warning-apply-duration", Duration, 6),
    option("warning-unary-request-duration", Duration, 6),
    option("watch-progress-notify-interval", Duration, 6),
];

const fn option(name: &'static str, kind: Kind, since: u32) -> EtcdOption {
    EtcdOption {
        name,
        kind,
        since,
        until: None,
    }
}

const fn removed(name: &'static str, kind: Kind, since: u32, until: u32) -> EtcdOption {
    EtcdOption {
        until: Some(until),
        ..option(name, kind, since)
    }
}
