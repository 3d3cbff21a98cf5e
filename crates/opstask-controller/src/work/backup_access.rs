//! Makes sure that a task's snapshots go to the store of the current spec, under the current keys.
//!
//! A changed Secret takes a while to reach the pods, so a request names the store and the fingerprint of the Secrets,
//! and a steward refuses it until its pod has both. This controller may not read Secrets. The etcd-controller reads
//! them after the task has begun, and publishes their fingerprints with the task's UID in the Etcd's
//! `status.backupSecrets`. See docs/design/0046-backup-readiness.md.

use std::time::Duration;

use api::v1alpha1::{BackupSecrets, Etcd, EtcdOpsTask};
use jiff::SignedDuration;
use kube::ResourceExt as _;
use process_basics::clock;
use steward_proto::v1::{CreateSnapshotRequest, SnapshotType};

use crate::{
    status::lifecycle,
    task::{Execution, TaskContext, TaskProgress},
};

/// How long an ordinary task waits for the fingerprints. It then goes on without them, so that it works while the
/// etcd-controller is down.
const MAX_WAIT: SignedDuration = SignedDuration::from_secs(10);
const RECHECK: Duration = Duration::from_secs(1);

/// Returns `Some` while the task has to wait for the fingerprints of the Secrets.
///
/// `may_be_only_copy` says that the snapshot may become the only copy of the data, as a final snapshot does. Such a
/// task waits without [`MAX_WAIT`].
pub(crate) fn await_secrets(
    context: &TaskContext,
    etcd: &Etcd,
    may_be_only_copy: bool,
    progress: &mut TaskProgress,
) -> Option<Execution> {
    let (task, now) = (&context.task, clock::now());
    let has_secrets = etcd.spec.backup.has_keys() || etcd.backup_secrets().is_some();
    let may_wait = may_be_only_copy || now.duration_since(lifecycle::started_at(task, now)) < MAX_WAIT;
    if !has_secrets || !may_wait || read_for(task, etcd).is_some() {
        return None;
    }
    "waiting until the etcd-controller has read the Secrets with the store's credentials and the backup keys"
        .clone_into(&mut progress.message);
    Some(Execution::Waiting(RECHECK))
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
        store: etcd.backup_access().map_or_default(|access| access.store),
        secrets: secrets.map_or_default(BackupSecrets::fingerprint),
        ..CreateSnapshotRequest::default()
    }
}

/// The [`snapshot_request`] of one step. Its request ID makes it idempotent: a repetition finds the same operation.
pub(crate) fn step_snapshot_request(
    task: &EtcdOpsTask,
    etcd: &Etcd,
    step: &str,
    type_: SnapshotType,
) -> CreateSnapshotRequest {
    CreateSnapshotRequest {
        r#type: type_.into(),
        request_id: format!("{}-{step}", task.uid().unwrap_or_default()),
        r#async: true,
        ..snapshot_request(task, etcd)
    }
}

/// The fingerprints of the Secrets, if the etcd-controller has read them after this task began.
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
            let context = TaskContext::without_etcd(task.clone());
            let waits = |context: &TaskContext| {
                [true, false].map(|may_be_only_copy| {
                    await_secrets(context, &etcd, may_be_only_copy, &mut TaskProgress::default()).is_some()
                })
            };
            assert_eq!(waits(&context), [!is_read, false]);
            let request = snapshot_request(&task, &etcd);
            assert_eq!(
                (request.store.as_str(), request.secrets.is_empty()),
                ("Local: default.bkp/p", !is_read)
            );
        }
    }
}
