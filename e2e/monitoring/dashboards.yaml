# Tests of the dashboards' queries, for promtool. check.sh records each query in queries.yaml, as `panel` with the labels
# dashboard, title and ref. The dashboard of one Etcd shows ns/a.
#
# The panels turn some values into words:
#
#   age since 1970   "never" or "no backup". These tests begin in 1970, so that age equals eval_time
#   -1, -2, -3       as an age: "hibernated", "no store", "failed"
#   0, 1e10, 2e10    in Would lose now: "nothing", "unknown", "everything"
#   0 to 4           as State: "hibernated", "available", "starting or stopping", "unknown", "unavailable"
#   0 to 4           in Conditions: "ok", "info", "unknown", "warning", "critical"
rule_files: [queries.yaml]
evaluation_interval: 1m
tests:
- name: Etcds with a store and without a backup or a proof are the oldest
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="a"}', values: 3}
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="proven"}', values: 3}
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="without-store"}', values: 3}
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="hibernated"}', values: 0}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="BackupReady"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="proven", type="BackupReady"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="hibernated", type="BackupReady"}', values: 1}
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="proven"}', values: 100}
  - {series: 'etcddruid_etcd_backup_proven_timestamp_seconds{namespace="ns", etcd="proven"}', values: 70}
  promql_expr_test:
  - expr: sum by (title, etcd) (panel{title=~"Oldest .+|Age of .+"})
    eval_time: 2m
    exp_samples:
    - {labels: '{title="Oldest backups", etcd="a"}', value: 120}
    - {labels: '{title="Oldest backups", etcd="proven"}', value: 20}
    - {labels: '{title="Oldest proofs", etcd="a"}', value: 120}
    - {labels: '{title="Oldest proofs", etcd="proven"}', value: 50}
    - {labels: '{title="Age of backups"}', value: 120}
    - {labels: '{title="Age of proof"}', value: 120}

- name: an Etcd has no store, gets a backup and a proof, hibernates, and fails a proof
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="a"}', values: 3 3 0 3}
  - {series: 'etcddruid_etcd_members_ready{namespace="ns", etcd="a"}', values: 3 3 0 3}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="BackupReady"}', values: _ 1}
  # The member's clock is a second ahead, which mustn't read as "hibernated".
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="a"}', values: _ 61}
  - {series: 'etcddruid_etcd_backup_proven_timestamp_seconds{namespace="ns", etcd="a"}', values: _ 50}
  - {series: 'etcddruid_etcd_backup_proof_failed{namespace="ns", etcd="a"}', values: _ 0 0 1}
  promql_expr_test:
  - expr: &ages sum by (title) (panel{title=~"Age of .+"})
    eval_time: 0m
    exp_samples: [{labels: '{title="Age of backups"}', value: -2}, {labels: '{title="Age of proof"}', value: -2}]
  - expr: *ages
    eval_time: 1m
    exp_samples: [{labels: '{title="Age of backups"}', value: 0}, {labels: '{title="Age of proof"}', value: 10}]
  - expr: *ages
    eval_time: 2m
    exp_samples: [{labels: '{title="Age of backups"}', value: -1}, {labels: '{title="Age of proof"}', value: -1}]
  - expr: *ages
    eval_time: 3m
    exp_samples: [{labels: '{title="Age of backups"}', value: 119}, {labels: '{title="Age of proof"}', value: -3}]

- name: only complete backups would lose nothing
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="a", state="NoStore"}', values: _ 1}
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="new", state="NoBackup"}', values: _ 1}
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="damaged", state="Unknown"}', values: 1}
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="busy", state="Trailing"}', values: 1}
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="ahead", state="Trailing"}', values: 1}
  - {series: 'etcddruid_etcd_backup_state{namespace="ns", etcd="idle", state="Complete"}', values: 1}
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="damaged"}', values: 100}
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="busy"}', values: 100}
  # The member's clock is ahead, which mustn't read as "nothing".
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="ahead"}', values: 130}
  - {series: 'etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns", etcd="idle"}', values: 10}
  promql_expr_test:
  - expr: &without sum(panel{title="Without backups"})
    eval_time: 0m
    exp_samples: [{labels: '{}', value: 0}]
  - expr: *without
    eval_time: 2m
    exp_samples: [{labels: '{}', value: 2}]
  - expr: sum by (etcd) (panel{title="Would lose now"})
    eval_time: 2m
    exp_samples:
    - {labels: '{etcd="a"}', value: 20000000000}
    - {labels: '{etcd="new"}', value: 20000000000}
    - {labels: '{etcd="damaged"}', value: 10000000000}
    - {labels: '{etcd="busy"}', value: 20}
    - {labels: '{etcd="ahead"}', value: 1}
    - {labels: '{etcd="idle"}', value: 0}

- name: an update that has failed on one Etcd is halted for the others
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_update_state{namespace="ns", etcd="a", state="Failed"}', values: 1}
  - {series: 'etcddruid_etcd_update_state{namespace="ns", etcd="b", state="Halted"}', values: 1}
  - {series: 'etcddruid_etcd_update_state{namespace="ns", etcd="c", state="Halted"}', values: 1}
  - {series: 'etcddruid_update_halted{pod="active"}', values: 1}
  - {series: 'etcddruid_update_halted{pod="standby"}', values: 0}
  promql_expr_test:
  - expr: sum by (title, state) (panel{title=~"Progress of the update|Update of Druid"})
    eval_time: 0m
    exp_samples:
    - {labels: '{title="Progress of the update", state="Failed"}', value: 1}
    - {labels: '{title="Progress of the update", state="Halted"}', value: 2}
    - {labels: '{title="Update of Druid"}', value: 1}

- name: an Etcd is unavailable after a loss of quorum, but not while it starts or hibernates
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_members{namespace="ns", etcd="a"}', values: 3 3 3 0}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="Ready", status="False", reason="Starting"}', values: 1 stale}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="Ready", status="True", reason="Quorate"}', values: _ 1 stale}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="Ready", status="False", reason="QuorumLost"}', values: _ _ 1 1}
  promql_expr_test:
  - expr: &state sum by (title) (panel{title=~"State|Unavailable"})
    eval_time: 0m
    exp_samples: [{labels: '{title="State"}', value: 2}, {labels: '{title="Unavailable"}', value: 0}]
  - expr: *state
    eval_time: 1m
    exp_samples: [{labels: '{title="State"}', value: 1}, {labels: '{title="Unavailable"}', value: 0}]
  - expr: *state
    eval_time: 2m
    exp_samples: [{labels: '{title="State"}', value: 4}, {labels: '{title="Unavailable"}', value: 1}]
  - expr: *state
    eval_time: 3m
    exp_samples: [{labels: '{title="State"}', value: 0}, {labels: '{title="Unavailable"}', value: 0}]

- name: conditions are ranked by their meaning, not by their status
  interval: 1m
  input_series:
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="ClusterIDMismatch", status="True", reason="MultipleClusterIDsDetected"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="BackupReady", status="False", reason="AccessDenied"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="TLSReady", status="False", reason="CertificateExpiresSoon"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="DataVolumesReady", status="True", reason="VolumeOutgrown"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="Ready", status="Unknown", reason="MemberStatusStale"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="AllMembersUpdated", status="False", reason="UpdatePending"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="ClusterIDMismatch", status="False", reason="NoClusterIDMismatchDetected"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="a", type="NoAlarms", status="True", reason="NoAlarms"}', values: 1}
  - {series: 'etcddruid_etcd_condition{namespace="ns", etcd="other", type="NoAlarms", status="False", reason="NoSpace"}', values: 1}
  promql_expr_test:
  - expr: sum by (reason) (panel{title="Conditions"})
    eval_time: 0m
    exp_samples:
    - {labels: '{reason="MultipleClusterIDsDetected"}', value: 4}
    - {labels: '{reason="AccessDenied"}', value: 4}
    - {labels: '{reason="CertificateExpiresSoon"}', value: 3}
    - {labels: '{reason="VolumeOutgrown"}', value: 3}
    - {labels: '{reason="MemberStatusStale"}', value: 2}
    - {labels: '{reason="UpdatePending"}', value: 1}
    - {labels: '{reason="NoClusterIDMismatchDetected"}', value: 0}
    - {labels: '{reason="NoAlarms"}', value: 0}

- name: reconciles have one series for each program, and one for failures even if there are none
  interval: 1m
  input_series:
  - {series: 'etcddruid_reconciles_total{container="etcd-controller", controller="etcd", outcome="ok"}', values: 0+60x20}
  - {series: 'etcddruid_reconciles_total{container="etcd-controller", controller="etcd-users", outcome="ok"}', values: 0+60x20}
  - {series: 'etcddruid_reconciles_total{container="custodian", controller="custodian", outcome="ApiServer"}', values: _x10 0+60x10}
  promql_expr_test:
  - expr: &reconciles round(sum by (ref, container) (panel{title="Reconciles"}))
    eval_time: 8m
    exp_samples: [{labels: '{ref="A", container="etcd-controller"}', value: 2}, {labels: '{ref="B"}', value: 0}]
  - expr: *reconciles
    eval_time: 20m
    exp_samples:
    - {labels: '{ref="A", container="etcd-controller"}', value: 2}
    - {labels: '{ref="A", container="custodian"}', value: 1}
    - {labels: '{ref="B"}', value: 1}

- name: alerts are counted by severity, and a quota of 0 is ignored
  interval: 1m
  input_series:
  - {series: 'ALERTS{alertname="EtcdMemberDown", alertstate="firing", severity="warning"}', values: 1}
  - {series: 'ALERTS{alertname="EtcdUnavailable", alertstate="pending", severity="critical"}', values: 1}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{namespace="ns", etcd="a", pod="a-0"}', values: 50}
  - {series: 'etcd_server_quota_backend_bytes{namespace="ns", etcd="a", pod="a-0"}', values: 100}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{namespace="ns", etcd="a", pod="a-1"}', values: 50}
  - {series: 'etcd_server_quota_backend_bytes{namespace="ns", etcd="a", pod="a-1"}', values: 0}
  promql_expr_test:
  - expr: sum by (title, ref) (panel{title=~"Alerts firing|Quota used|Fullest quotas"})
    eval_time: 0m
    exp_samples:
    - {labels: '{title="Alerts firing", ref="A"}', value: 0}
    - {labels: '{title="Alerts firing", ref="B"}', value: 1}
    - {labels: '{title="Quota used", ref="A"}', value: 0.5}
    - {labels: '{title="Fullest quotas", ref="A"}', value: 0.5}
