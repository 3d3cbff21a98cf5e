//! Parses the settings that the stewards read themselves. All stewards restart when a setting changes. If they couldn't
//! parse it, no pod would be ready, and clients would lose the whole cluster.

use std::error::Error;

use api::{
    duration::GoDuration,
    schedule::CronSchedule,
    v1alpha1::{Etcd, ProofSpec},
};

use crate::model::error::ValidateError;

pub(super) fn check_settings(etcd: &Etcd) -> Result<(), ValidateError> {
    let (config, backup) = (&etcd.spec.etcd, &etcd.spec.backup);
    let defragmentation_schedule = config.defragmentation_schedule.as_ref().map(CronSchedule::parse);
    check(
        "etcd.defragmentationSchedule",
        defragmentation_schedule.transpose(),
    )?;
    let defragmentation_timeout = config.etcd_defrag_timeout.as_ref().map(GoDuration::parse);
    check("etcd.etcdDefragTimeout", defragmentation_timeout.transpose())?;
    check("etcd.heartbeatDuration", config.heartbeat())?;
    check("backup.fullSnapshotSchedule", backup.full_snapshot_schedule())?;
    check(
        "backup.proof.schedule",
        backup
            .proof
            .as_ref()
            .and_then(ProofSpec::parsed_schedule)
            .transpose(),
    )?;
    check("backup.deltaSnapshotPeriod", backup.delta_snapshot_period())?;
    check(
        "backup.deltaSnapshotMemoryLimit",
        backup.delta_snapshot_memory_limit(),
    )?;
    check(
        "backup.deltaSnapshotRetentionPeriod",
        backup.delta_snapshot_retention(),
    )?;
    check(
        "backup.garbageCollectionPeriod",
        backup.garbage_collection_period(),
    )?;
    check("backup.etcdSnapshotTimeout", backup.snapshot_timeout())?;
    check("backup.secondary.syncPeriod", backup.secondary_sync_period())
}

fn check<T, E: Error + Send + Sync + 'static>(
    field: &'static str,
    parsed: Result<T, E>,
) -> Result<(), ValidateError> {
    parsed.map(drop).map_err(|source| ValidateError::Setting {
        field,
        source: Box::new(source),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(etcd: &Value, backup: &Value) -> Option<String> {
        let etcd =
            json!({"metadata": {"name": "main"}, "spec": {"replicas": 3, "etcd": etcd, "backup": backup}});
        let result = check_settings(&serde_json::from_value(etcd).unwrap());
        result.err().map(|error| error.to_string())
    }

    /// The schema can't compare numbers in a text.
    #[test]
    fn settings_that_only_the_schema_accepts_are_refused() {
        assert_eq!(check(&json!({}), &json!({})), None);
        for (etcd, backup, field) in [
            (
                json!({"defragmentationSchedule": "0 0 31/2 2 *"}),
                json!({}),
                "spec.etcd.defragmentationSchedule",
            ),
            (
                json!({"etcdDefragTimeout": "99999999999h"}),
                json!({}),
                "spec.etcd.etcdDefragTimeout",
            ),
            (
                json!({}),
                json!({"fullSnapshotSchedule": "0 0 30-31 2 *"}),
                "spec.backup.fullSnapshotSchedule",
            ),
            (
                json!({}),
                json!({"deltaSnapshotMemoryLimit": "9999999Ei"}),
                "spec.backup.deltaSnapshotMemoryLimit",
            ),
            (
                json!({}),
                json!({"secondary": {"store": {}, "syncPeriod": "99999999999h"}}),
                "spec.backup.secondary.syncPeriod",
            ),
        ] {
            let error = check(&etcd, &backup).unwrap();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
