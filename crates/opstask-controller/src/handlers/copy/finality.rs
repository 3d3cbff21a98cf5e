//! Decides whether a copied final snapshot is really the cluster's last state. Pure.
//!
//! If a cluster goes on after a final snapshot, later snapshots in the store show that, but only if its backups work.
//! So a final snapshot doesn't count while its Etcd runs with failing backups: the copy may lack acknowledged writes.

use api::{
    conditions::BACKUP_READY,
    steward::store_location,
    v1alpha1::{ConditionStatus, Etcd, EtcdCopyBackupsConfig, OnFinalSnapshotTimeout},
};
use kube::ResourceExt as _;
use reason_codes::Reason;

use crate::{task::TaskError, work::job::ERROR_CODE};

/// Whether the final snapshot with which the source ends still counts. Fails if it doesn't, and the task needs one.
pub(super) fn confirm(config: &EtcdCopyBackupsConfig, etcds: &[Etcd]) -> Result<bool, TaskError> {
    let source = store_location(&config.source_store, None);
    let uses_source = |etcd: &&Etcd| {
        let store = etcd.spec.backup.store.as_ref();
        store.is_some_and(|store| store_location(store, None) == source)
    };
    let users = || etcds.iter().filter(uses_source);
    // If several Etcds share a prefix, the backups of all but one fail. So one Etcd that hibernates, or whose backups
    // work, is enough.
    let Some(etcd) = users().next().filter(|_| users().all(runs_without_backups)) else {
        return Ok(true);
    };
    let wait = config.wait_for_final_snapshot.as_ref();
    if wait.is_none_or(|wait| !wait.enabled || wait.on_timeout == Some(OnFinalSnapshotTimeout::Copy)) {
        return Ok(false);
    }
    let message = format!(
        "the snapshot that was copied as the cluster's final state may lack newer writes, because Etcd {} is \
         still running and its condition BackupReady isn't True: hibernate the Etcd, and copy again",
        etcd.name_any()
    );
    Err(TaskError::permanent(ERROR_CODE, Reason::NoFinalSnapshot, message))
}

fn runs_without_backups(etcd: &Etcd) -> bool {
    etcd.spec.replicas > 0
        && etcd.condition(BACKUP_READY).is_some_and(|ready| {
            ready.status != ConditionStatus::True && ready.reason != Reason::CompactionFailed
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_final_snapshot_does_not_count_while_its_etcd_runs_without_backups() {
        let store = |prefix| json!({"provider": "S3", "container": "bkp", "prefix": prefix});
        for (prefix, replicas, status, reason, waits, expected) in [
            ("from", 3, "Unknown", "BackupPending", true, None),
            ("from", 3, "False", "BackupOverdue", true, None),
            ("from", 3, "False", "BackupOverdue", false, Some(false)),
            ("from", 3, "False", "CompactionFailed", true, Some(true)),
            ("from", 3, "True", "BackupSucceeded", true, Some(true)),
            ("from", 0, "False", "NotChecked", true, Some(true)),
            ("to", 3, "Unknown", "BackupPending", true, Some(true)),
        ] {
            let config = json!({
                "sourceStore": store("from"), "targetStore": store("to"), "waitForFinalSnapshot": {"enabled": waits},
            });
            let etcd = json!({
                "metadata": {"name": "main"},
                "spec": {"labels": {}, "etcd": {}, "backup": {"store": store(prefix)}, "replicas": replicas},
                "status": {"conditions": [{"type": "BackupReady", "status": status, "reason": reason, "message": ""}]},
            });
            let confirmed = confirm(&from_value(config).unwrap(), &[from_value(etcd).unwrap()]);
            assert_eq!(confirmed.ok(), expected, "{prefix} {replicas} {reason} {waits}");
        }
    }
}
