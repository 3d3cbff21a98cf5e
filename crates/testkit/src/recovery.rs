//! The annotation with which the etcd-controller leads stewards through a recovery.

use serde_json::json;

pub const MEMBERS: [&str; 2] = ["t1-0", "t1-1"];

/// The annotation that has `t1-0` recover from its own data, with `t1-1`.
pub fn recovery(cluster: u64, phase: &str) -> String {
    json!({
        "task": "t", "uid": "u", "phase": phase, "members": MEMBERS, "restoringMember": "t1-0",
        "source": "Survivor", "sourceClusterID": format!("{cluster:x}"), "minRevision": 16, "highestRevision": 16,
    })
    .to_string()
}
