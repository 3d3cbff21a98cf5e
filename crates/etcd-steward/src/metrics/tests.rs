use std::time::Duration;

use etcd_storage::compression::Compression;
use jiff::Timestamp;
use reason_codes::Reason;
use snapstore::{SnapshotKind, SnapshotName, retention::RetentionSummary};

use super::*;

/// Dashboards and alerts for etcd-backup-restore use these names and labels.
#[test]
fn keeps_the_names_of_etcd_backup_restore() {
    let registry = Registry::default();
    let metrics = Metrics::new(&registry);
    let second = Duration::from_secs(1);
    let name = SnapshotName::full(7, Timestamp::UNIX_EPOCH, Compression::Gzip);
    metrics.backups.snapshot_stored(&name);
    metrics.backups.snapshot_ended(SnapshotKind::Delta, false, second);
    metrics.backups.snapshot_failed(Reason::Timeout);
    metrics.backups.collected(&RetentionSummary {
        fulls: 2,
        ..RetentionSummary::default()
    });
    metrics.validated(true, second);
    metrics.restored(true, second);
    metrics.defragmented("http://a:1", true, second);
    metrics.backups.set_owner(true);
    metrics.backups.set_uncovered(1, Some(Timestamp::UNIX_EPOCH));
    metrics.backups.verified(SnapshotKind::Full, true, second);
    metrics.backups.secondary_synced(true, second);
    for change in [
        MembershipChange::AddLearner,
        MembershipChange::Promote,
        MembershipChange::Remove,
    ] {
        metrics.membership_changed(change, true, second);
    }
    process_basics::metrics::reference::check("the steward", &registry);
    let text = registry.encode().unwrap();
    for line in [
        "etcdbr_snapshot_gc_total{kind=\"Full\",succeeded=\"true\"} 2",
        "etcdbr_snapshot_latest_revision{kind=\"Full\"} 7",
        "etcdbr_snapshot_latest_timestamp{kind=\"Full\"} 0",
        "etcdbr_snapshot_latest_timestamp{kind=\"Incr\"} 0",
        "etcdbr_snapshot_required{kind=\"Incr\"} 1",
        "etcdbr_snapshot_required{kind=\"Full\"} 0",
        "etcdbr_snapshotter_failure{error=\"\"} 0",
        "etcdbr_defragmentation_duration_seconds_count{endpoint=\"\",succeeded=\"false\"} 0",
        "etcdbr_snapshot_duration_seconds_count{kind=\"Incr\",succeeded=\"false\"} 1",
        "etcdbr_validation_duration_seconds_count{succeeded=\"true\"} 1",
        "etcdbr_restoration_duration_seconds_count{restore=\"single_node\",succeeded=\"true\"} 1",
        "etcdbr_defragmentation_duration_seconds_count{endpoint=\"http://a:1\",succeeded=\"true\"} 1",
        "etcdbr_snapstore_latest_deltas_total 0",
        "etcdbr_snapstore_latest_deltas_revisions_total 0",
        "etcdbr_snapshotter_failure{error=\"Timeout\"} 1",
        "etcdbr_validation_duration_seconds_count{succeeded=\"false\"} 0",
        "etcdbr_cluster_size 0",
        "etcdbr_is_learner 0",
        "etcdbr_is_learner_count_total{succeeded=\"true\"} 1",
        "etcdbr_add_learner_duration_seconds_count{succeeded=\"true\"} 1",
        "etcdbr_member_remove_duration_seconds_count{succeeded=\"true\"} 1",
        "etcdbr_member_promote_duration_seconds_count{succeeded=\"true\"} 1",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing in\n{text}"
        );
    }
    for name in [
        "etcdbr_build_info{component=\"etcd-steward\",",
        "etcdbr_network_transmitted_bytes ",
        "etcdbr_network_received_bytes ",
        "\nprocess_cpu_seconds_total ",
        "\nprocess_resident_memory_bytes ",
    ] {
        assert!(text.contains(name), "{name} is missing");
    }
}
