//! Options of etcd that name files or hosts, or that would stop the backups.

use std::path::Path;

use api::{steward::path::ETCD_TLS, v1alpha1::EtcdConfig};
use operator::policy::Review;

use super::hosts::review_address;

/// The largest change that a delta snapshot holds: `MAX_EVENT_SIZE` in the crate etcd-storage.
const MAX_REQUEST_BYTES: u64 = 64 << 20;

pub(super) fn review(review: &mut Review<'_>, config: &EtcdConfig, cluster_domain: &str) {
    for (name, value) in &config.extra_options {
        let field = format!("spec.etcd.extraOptions.{name}");
        match name.trim_start_matches("experimental-") {
            "log-outputs" if !value.split(',').all(is_standard_stream) => {
                review.refuse(&field, "only stdout and stderr are allowed");
            }
            "auth-token" if value.split(',').any(|setting| names_foreign_key(setting, config)) => {
                review.refuse(
                    &field,
                    format!("only the keys in {ETCD_TLS} and in spec.etcd.volumeMounts are allowed"),
                );
            }
            "max-request-bytes" if value.parse::<u64>().is_ok_and(|bytes| bytes > MAX_REQUEST_BYTES) => {
                review.refuse(
                    &field,
                    format!("a delta snapshot holds no write of more than {MAX_REQUEST_BYTES} bytes"),
                );
            }
            "distributed-tracing-address" => review_address(review, &field, value, cluster_domain),
            _ => {}
        }
    }
}

fn is_standard_stream(output: &str) -> bool {
    matches!(output.trim(), "default" | "stdout" | "stderr")
}

fn names_foreign_key(setting: &str, config: &EtcdConfig) -> bool {
    match setting.split_once('=') {
        Some(("priv-key" | "pub-key", file)) => {
            let mounts = config.volume_mounts.iter().map(|mount| mount.mount_path.as_str());
            let mut folders = mounts.chain([ETCD_TLS]).map(Path::new);
            let path = Path::new(file);
            !file.is_empty() && !folders.any(|folder| path == folder || path.parent() == Some(folder))
        }
        _ => false,
    }
}
