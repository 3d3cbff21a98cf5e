//! Makes the snapshots of a task go to the store of today's spec, under today's keys. This controller may not read Secrets, so the
//! etcd-controller reads them when the task has begun, and says so in `status.backupSecrets` of the Etcd.

use std::time::Duration;

use api::{
    backup_access::BackupAccess,
    v1alpha1::{BackupSecrets, Etcd, EtcdOpsTask},
};
use jiff::{SignedDuration, Timestamp};
use steward_proto::v1::CreateSnapshotRequest;

use crate::{
    status::lifecycle,
    task::{Execution, TaskProgress},
};

/// The longest wait of a task after which the cluster goes on. Such tasks work while the etcd-controller is down.
const MAX_WAIT: SignedDuration = SignedDuration::from_secs(10);
const RECHECK: Duration = Duration::from_secs(1);

/// `Some` while the task has to wait until the Secrets are read. `is_last`: its snapshot may become the only copy of the data.
pub(crate) fn await_secrets(
    task: &EtcdOpsTask,
    etcd: &Etcd,
    is_last: bool,
    progress: &mut TaskProgress,
) -> Option<Execution> {
    let now = Timestamp::now();
    let has_secrets = etcd.spec.backup.has_keys() || etcd.backup_secrets().is_some();
    let may_wait = is_last || now.duration_since(lifecycle::started_at(task, now)) < MAX_WAIT;
    (has_secrets && may_wait && read_for(task, etcd).is_none()).then(|| {
        "waits until the etcd-controller has read the Secrets of the backups"
            .clone_into(&mut progress.message);
        Execution::Waiting(RECHECK)
    })
}

/// A request that stewards refuse until the Etcd's store and Secrets have reached their pods.
pub(crate) fn snapshot_request(task: &EtcdOpsTask, etcd: &Etcd) -> CreateSnapshotRequest {
    let without_secrets = etcd
        .spec
        .backup
        .compared_secrets()
        .next()
        .is_none()
        .then(BackupSecrets::default);
    let secrets = read_for(task, etcd).or(without_secrets.as_ref());
    CreateSnapshotRequest {
        store: BackupAccess::of(etcd)
            .map(|access| access.store)
            .unwrap_or_default(),
        secrets: secrets.map(BackupSecrets::fingerprint).unwrap_or_default(),
        ..CreateSnapshotRequest::default()
    }
}

fn read_for<'a>(task: &EtcdOpsTask, etcd: &'a Etcd) -> Option<&'a BackupSecrets> {
    let uid = task.metadata.uid.as_ref()?;
    etcd.backup_secrets()
        .filter(|secrets| secrets.read_for_tasks.contains(uid))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_last_snapshot_waits_for_an_etcd_controller_that_is_down() {
        let task: EtcdOpsTask = from_value(json!({
            "metadata": {"uid": "own"}, "spec": {"config": {}}, "status": {"startedAt": "2020-01-01T00:00:00Z"},
        }))
        .unwrap();
        for (secret, read_for, is_read) in [
            ("keys", "own", true),
            ("keys", "other", false),
            ("earlier", "own", false),
        ] {
            let backup = json!({"store": {"provider": "Local", "prefix": "p"}, "encryption": {"secretRef": {"name": "keys"}}});
            let etcd: Etcd = from_value(json!({
                "metadata": {}, "spec": {"replicas": 1, "backup": backup},
                "status": {"backupSecrets": {"names": [secret], "readForTasks": [read_for]}},
            }))
            .unwrap();
            let waits =
                |is_last| await_secrets(&task, &etcd, is_last, &mut TaskProgress::default()).is_some();
            assert_eq!((waits(true), waits(false)), (!is_read, false));
            let request = snapshot_request(&task, &etcd);
            assert_eq!(
                (request.store.as_str(), request.secrets.is_empty()),
                ("Local: default.bkp/p", !is_read)
            );
        }
    }
}
